//! Congestion control between nodes: quinn's Cubic (RFC 9438), shielded from random packet loss.
//!
//! Cubic takes each lost packet for congestion. On a long path with 0.5% loss, that limits it to
//! 2 Mbit/s, and lost heartbeats shrink the window even of an idle connection. So Cubic learns only
//! of loss above a threshold, as BBR does since its second version. `ops/docs/design/distance.md`
//! explains why none of quinn's own controllers fits.

use std::any::Any;
use std::sync::Arc;
use std::time::Instant;

use quinn::congestion::{Controller, ControllerFactory, CubicConfig};
use quinn_proto::RttEstimator;

/// Packet loss up to this percentage counts as random, not as congestion. It is twice the loss of
/// the worst supported path.
const RANDOM_LOSS_PERCENT: u64 = 4;
/// How many bytes may be lost beyond the tolerated percentage: about eight packets, because random
/// losses come in bursts.
const BURST_BYTES: u64 = 12_000;
/// The bytes that a new connection may send before the first acknowledgment. Copies of mail leave
/// in bursts, and with the default of 12 kB a burst waits for several round trips.
const INITIAL_WINDOW: u64 = 1 << 20;

/// Creates the congestion controller of each connection.
pub(super) struct TolerantCubicFactory;

impl ControllerFactory for TolerantCubicFactory {
    fn build(self: Arc<Self>, now: Instant, mtu: u16) -> Box<dyn Controller> {
        let mut config = CubicConfig::default();
        config.initial_window(INITIAL_WINDOW);
        Box::new(TolerantCubic {
            cubic: Arc::new(config).build(now, mtu),
            loss: LossBucket::default(),
        })
    }
}

/// A leaky bucket that detects congestion: lost bytes fill it, and acknowledged bytes drain it.
#[derive(Debug, Clone, Copy, Default)]
struct LossBucket {
    excess_bytes: u64,
}

impl LossBucket {
    fn acknowledged(&mut self, bytes: u64) {
        self.excess_bytes = self.excess_bytes.saturating_sub(bytes * RANDOM_LOSS_PERCENT / 100);
    }

    /// Records lost bytes, and returns whether the loss is high enough to indicate congestion.
    fn record_loss(&mut self, bytes: u64) -> bool {
        self.excess_bytes += bytes;
        let overflows = self.excess_bytes > BURST_BYTES;
        if overflows {
            self.excess_bytes = 0;
        }
        overflows
    }
}

struct TolerantCubic {
    cubic: Box<dyn Controller>,
    loss: LossBucket,
}

impl Controller for TolerantCubic {
    fn on_ack(
        &mut self,
        now: Instant,
        sent: Instant,
        bytes: u64,
        is_idle: bool,
        rtt: &RttEstimator,
    ) {
        self.loss.acknowledged(bytes);
        self.cubic.on_ack(now, sent, bytes, is_idle, rtt);
    }

    fn on_congestion_event(
        &mut self,
        now: Instant,
        sent: Instant,
        persists: bool,
        lost_bytes: u64,
    ) {
        // An event without lost bytes is a router's explicit congestion notification (RFC 3168).
        if lost_bytes == 0 || self.loss.record_loss(lost_bytes) {
            self.cubic.on_congestion_event(now, sent, persists, lost_bytes);
        }
    }

    fn on_mtu_update(&mut self, mtu: u16) {
        self.cubic.on_mtu_update(mtu);
    }

    fn window(&self) -> u64 {
        self.cubic.window()
    }

    fn initial_window(&self) -> u64 {
        self.cubic.initial_window()
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(Self { cubic: self.cubic.clone_box(), loss: self.loss })
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether it is congestion if this many packets in a row are lost, of every two hundred.
    fn is_congestion(lost: u64) -> bool {
        let mut loss = LossBucket::default();
        (0..100).any(|_| {
            loss.acknowledged((200 - lost) * 1400);
            (0..lost).any(|_| loss.record_loss(1400))
        })
    }

    #[test]
    fn only_more_loss_than_a_supported_path_has_is_congestion() {
        assert_eq!([1, 4, 8, 40].map(is_congestion), [false, false, true, true]);
    }
}
