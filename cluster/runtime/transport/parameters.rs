//! The timeouts, stream limits and flow control windows of QUIC connections between nodes.

use std::sync::Arc;
use std::time::Duration;

use quinn::{IdleTimeout, TransportConfig, VarInt};

use super::congestion;
use crate::timers::round_trips;

/// The interval of QUIC keep-alives. It is longer than the pause between the routine calls of
/// hosts, so it rarely costs a packet.
const KEEP_ALIVE: Duration = round_trips(7);
/// The idle timeout of QUIC. A connection and its transfers survive any shorter network outage.
pub(crate) const IDLE_TIMEOUT: Duration = round_trips(20);
/// The maximum number of concurrent calls of a peer.
const STREAMS_MAX: u32 = 256;
/// The most concurrent unidirectional streams, which serve to check that a process is alive; see
/// `processes`.
const LIVENESS_CHECKS_MAX: u32 = 8;
/// The most bytes of one call that may be in flight. quinn closes a connection if a stream has over
/// 1,024 gaps, which heavy loss could cause in a larger window.
const STREAM_WINDOW: u32 = 3 << 20;
/// The most bytes in flight for all calls on a connection with a host. Bulk transfers together stay
/// far below this, so that Raft does not have to wait for them.
pub(super) const HOST_WINDOW: u32 = 256 << 20;
/// The most bytes in flight from a peer that has not been admitted yet.
const STRANGER_WINDOW: u32 = 1 << 20;

/// Returns the QUIC transport configuration for all connections between nodes.
pub(super) fn transport_config(segmentation_offload: bool) -> Arc<TransportConfig> {
    let mut config = TransportConfig::default();
    config
        .congestion_controller_factory(Arc::new(congestion::TolerantCubicFactory))
        .max_concurrent_uni_streams(VarInt::from_u32(LIVENESS_CHECKS_MAX))
        .max_concurrent_bidi_streams(VarInt::from_u32(STREAMS_MAX))
        .stream_receive_window(VarInt::from_u32(STREAM_WINDOW))
        .receive_window(VarInt::from_u32(STRANGER_WINDOW))
        .send_window(HOST_WINDOW.into())
        .datagram_receive_buffer_size(None)
        .keep_alive_interval(Some(KEEP_ALIVE))
        .max_idle_timeout(IdleTimeout::try_from(IDLE_TIMEOUT).ok())
        .enable_segmentation_offload(segmentation_offload);
    Arc::new(config)
}
