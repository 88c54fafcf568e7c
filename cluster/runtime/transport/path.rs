//! Computes the round-trip time and packet loss to a peer from QUIC's statistics, without any I/O.

use std::collections::VecDeque;
use std::time::Duration;

/// A sample with more sent packets than this, or more losses than `QUIET_LOSSES_MAX`, is attributed
/// to a bulk transfer. Transfers fill the network's queues, and so cause delay and loss themselves.
const QUIET_PACKETS_MAX: u64 = 100;
const QUIET_LOSSES_MAX: u64 = 4;
/// A sample with more received bytes than this is attributed to an incoming bulk transfer, which
/// delays acknowledgments.
const QUIET_RECEIVED_BYTES_MAX: u64 = 100_000;
/// After a transfer, QUIC's estimate of the round trip needs this many samples to recover.
const RECOVERY_SAMPLES: u32 = 15;
/// The reported round-trip time is the minimum of this many samples, because a busy host delays
/// single packets.
const ROUND_TRIP_SAMPLES: usize = 5;
/// The number of samples over which packet loss is computed.
const LOSS_SAMPLES: usize = 180;
/// The fewest sent packets from which a loss rate is computed.
const LOSS_PACKETS_MIN: u64 = 100;

/// The round-trip time and packet loss of the network path to a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PathQuality {
    pub round_trip: Duration,
    /// The number of packets sent in the last three minutes, excluding bulk transfers if possible.
    pub sent_packets: u64,
    /// How many of the `sent_packets` were lost.
    pub lost_packets: u64,
}

impl PathQuality {
    /// Returns the percentage of lost packets, or `None` until enough packets were sent.
    pub fn loss_percent(&self) -> Option<f64> {
        let percent = 100.0 * self.lost_packets as f64 / self.sent_packets as f64;
        (self.sent_packets >= LOSS_PACKETS_MIN).then_some(percent.min(100.0))
    }
}

/// The packet and byte counters of a connection since it was opened.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct PathCounters {
    pub(super) sent_packets: u64,
    pub(super) lost_packets: u64,
    /// The bytes received on all connections with the peer.
    pub(super) received_bytes: u64,
}

/// Measures the round-trip time and packet loss of one connection.
#[derive(Debug, Default)]
pub(super) struct PathMeter {
    /// The connection's counters at the last sample.
    totals: PathCounters,
    /// How many more samples are still distorted by the last bulk transfer.
    distorted: u32,
    /// The samples, newest first, each with whether it is unaffected by bulk transfers.
    samples: VecDeque<(PathQuality, bool)>,
    /// The summary of the samples, cached because it is read for each message.
    quality: Option<PathQuality>,
}

impl PathMeter {
    /// Records a sample of the connection's statistics. Must be called once a second.
    pub(super) fn sample(&mut self, round_trip: Duration, now: PathCounters) {
        let before = std::mem::replace(&mut self.totals, now);
        let sent_packets = now.sent_packets.saturating_sub(before.sent_packets);
        let lost_packets = now.lost_packets.saturating_sub(before.lost_packets);
        let is_busy = sent_packets > QUIET_PACKETS_MAX
            || now.received_bytes > before.received_bytes + QUIET_RECEIVED_BYTES_MAX;
        self.distorted = if is_busy { RECOVERY_SAMPLES } else { self.distorted.saturating_sub(1) };
        let is_quiet = self.distorted == 0 && lost_packets <= QUIET_LOSSES_MAX;
        self.samples.push_front((PathQuality { round_trip, sent_packets, lost_packets }, is_quiet));
        self.samples.truncate(LOSS_SAMPLES);
        let quiet = self.samples.iter().filter_map(|(sample, is_quiet)| is_quiet.then_some(sample));
        let quiet = summarize(quiet, round_trip);
        let is_always_busy = self.samples.len() == LOSS_SAMPLES && quiet.loss_percent().is_none();
        self.quality = Some(if is_always_busy {
            summarize(self.samples.iter().map(|(sample, _)| sample), round_trip)
        } else {
            quiet
        });
    }

    /// Returns the measured quality of the path, or `None` before the first sample.
    pub(super) fn quality(&self) -> Option<PathQuality> {
        self.quality
    }
}

fn summarize<'a>(
    samples: impl Iterator<Item = &'a PathQuality> + Clone,
    round_trip: Duration,
) -> PathQuality {
    let recent = samples.clone().take(ROUND_TRIP_SAMPLES);
    PathQuality {
        round_trip: recent.map(|sample| sample.round_trip).fold(round_trip, Duration::min),
        sent_packets: samples.clone().map(|sample| sample.sent_packets).sum(),
        lost_packets: samples.map(|sample| sample.lost_packets).sum(),
    }
}

#[cfg(test)]
mod tests {
    use mxfleet_util::duration::MILLISECOND as MS;

    use super::*;

    #[test]
    fn what_a_transfer_does_to_a_path_is_not_held_against_the_path() {
        let totals = |sent_packets, lost_packets| PathCounters {
            sent_packets,
            lost_packets,
            received_bytes: 0,
        };
        let mut meter = PathMeter::default();
        (1..=10).for_each(|second| meter.sample(90 * MS, totals(10 * second, second / 5)));
        (1..=10).for_each(|second| meter.sample(600 * MS, totals(1000 * second, 100 * second)));
        let quality = meter.quality().unwrap();
        assert_eq!((quality.round_trip, quality.loss_percent()), (90 * MS, Some(2.0)));
        (11..200).for_each(|second| meter.sample(600 * MS, totals(1000 * second, 100 * second)));
        assert_eq!(meter.quality().unwrap().loss_percent(), Some(10.0), "it is always busy");
    }
}
