//! The round trip and the packet loss of the path to a peer, from the statistics of QUIC. Pure.

use std::collections::VecDeque;
use std::time::Duration;

/// Samples with more packets are left out: a transfer fills the queues of the path, and so causes
/// delay and loss itself. The slowest supported path carries 430 packets a second.
const QUIET_PACKETS_MAX: u64 = 100;
/// The round trip is the shortest in this many samples, because a busy host delays single packets.
const ROUND_TRIP_SAMPLES: usize = 5;
/// The loss is that in this many samples.
const LOSS_SAMPLES: usize = 120;
/// Fewer packets say too little about loss.
const LOSS_PACKETS_MIN: u64 = 50;

/// The quality of the path to a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PathQuality {
    pub round_trip: Duration,
    /// The packets that were sent in the last two minutes without large transfers.
    pub sent_packets: u64,
    /// The number of these that were lost.
    pub lost_packets: u64,
}

impl PathQuality {
    /// The share of lost packets in percent; `None` until enough were sent.
    pub fn loss_percent(&self) -> Option<f64> {
        let percent = 100.0 * self.lost_packets as f64 / self.sent_packets as f64;
        (self.sent_packets >= LOSS_PACKETS_MIN).then_some(percent.min(100.0))
    }
}

/// Measures the path of one connection.
#[derive(Debug, Default)]
pub(super) struct Meter {
    /// The sent and the lost packets of the connection at the last sample.
    totals: (u64, u64),
    /// The newest first.
    samples: VecDeque<PathQuality>,
}

impl Meter {
    /// Record the statistics of the connection, once a second. The counts are totals.
    pub(super) fn sample(&mut self, round_trip: Duration, sent: u64, lost: u64) {
        let before = std::mem::replace(&mut self.totals, (sent, lost));
        let (sent_packets, lost_packets) =
            (sent.saturating_sub(before.0), lost.saturating_sub(before.1));
        if sent_packets + lost_packets <= QUIET_PACKETS_MAX {
            self.samples.push_front(PathQuality { round_trip, sent_packets, lost_packets });
            self.samples.truncate(LOSS_SAMPLES);
        }
    }

    /// `round_trip`: the present estimate of QUIC.
    pub(super) fn quality(&self, round_trip: Duration) -> PathQuality {
        let recent = self.samples.iter().take(ROUND_TRIP_SAMPLES);
        PathQuality {
            round_trip: recent.map(|sample| sample.round_trip).fold(round_trip, Duration::min),
            sent_packets: self.samples.iter().map(|sample| sample.sent_packets).sum(),
            lost_packets: self.samples.iter().map(|sample| sample.lost_packets).sum(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::duration::MILLISECOND as MS;

    #[test]
    fn what_a_transfer_does_to_a_path_is_not_held_against_the_path() {
        let mut meter = Meter::default();
        assert_eq!(meter.quality(90 * MS).loss_percent(), None);
        (1..=10).for_each(|second| meter.sample(90 * MS, 10 * second, second / 5));
        (1..=10).for_each(|second| meter.sample(600 * MS, 1000 * second, 100 * second));
        let quality = meter.quality(600 * MS);
        assert_eq!((quality.round_trip, quality.loss_percent()), (90 * MS, Some(2.0)));
    }
}
