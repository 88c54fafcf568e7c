//! The metrics of inbound SMTP, looked up once: a lookup by label costs a hash and a lock, which is
//! too much for each reply.

use std::sync::LazyLock;
use std::sync::atomic::AtomicU64;

use mxfleet_base::telemetry::metrics::METRICS;
use prometheus::IntCounter;
use rustls::ProtocolVersion;

/// The SMTP reply codes that this server sends, whose counters are looked up in advance.
const CODES: [u16; 19] =
    [250, 550, 354, 221, 220, 450, 421, 451, 452, 500, 501, 502, 503, 552, 553, 554, 555, 214, 252];

/// The metrics of the inbound side.
pub(super) static COUNTERS: LazyLock<Counters> = LazyLock::new(Counters::new);

pub(super) struct Counters {
    /// The number of connections from other machines, including refused ones.
    pub(super) arrivals: AtomicU64,
    pub(super) accepted: IntCounter,
    pub(super) busy: IntCounter,
    pub(super) network_busy: IntCounter,
    pub(super) shed: IntCounter,
    pub(super) replaced: IntCounter,
    pub(super) early_talker: IntCounter,
    pub(super) bad_proxy: IntCounter,
    pub(super) tls_failed: IntCounter,
    tls_ok: [IntCounter; 2],
    replies: [IntCounter; CODES.len()],
}

impl Counters {
    fn new() -> Self {
        let connections = |result| METRICS.smtp_connections_total.with_label_values(&[result]);
        let tls = |version, result| {
            METRICS.tls_handshakes_total.with_label_values(&["in", version, result])
        };
        Self {
            arrivals: AtomicU64::new(0),
            accepted: connections("accepted"),
            busy: connections("busy"),
            network_busy: connections("network_busy"),
            shed: connections("shed"),
            replaced: connections("replaced"),
            early_talker: connections("early_talker"),
            bad_proxy: connections("bad_proxy"),
            tls_ok: [tls("1.2", "ok"), tls("1.3", "ok")],
            tls_failed: tls("none", "failed"),
            replies: CODES.map(reply_counter),
        }
    }

    /// Counts a successful handshake with TLS 1.2 or 1.3.
    pub(super) fn count_handshake(&self, version: Option<ProtocolVersion>) {
        self.tls_ok[usize::from(version == Some(ProtocolVersion::TLSv1_3))].inc();
    }

    /// Counts an SMTP reply with this code.
    pub(super) fn count_reply(&self, code: u16) {
        match CODES.iter().position(|known| *known == code) {
            Some(index) => self.replies[index].inc(),
            None => reply_counter(code).inc(),
        }
    }
}

fn reply_counter(code: u16) -> IntCounter {
    METRICS.smtp_replies_total.with_label_values(&[code.to_string().as_str()])
}
