//! Counts delivery attempts by outcome, reason and mail provider. All labels have fixed values.

use std::sync::LazyLock;

use prometheus::{Histogram, IntCounter};

use super::delivery_log::Delays;
use super::metrics::METRICS;
use crate::smtp::Enhanced;

/// Large mail providers, whose faults affect many customers, with their hostname suffixes.
const PROVIDERS: &[(&str, &[&str])] = &[
    ("google", &["google.com", "googlemail.com"]),
    ("microsoft", &["outlook.com", "office365.us", "hotmail.com"]),
    ("yahoo", &["yahoodns.net"]),
    ("apple", &["icloud.com"]),
    ("proofpoint", &["pphosted.com", "ppe-hosted.com"]),
    ("mimecast", &["mimecast.com"]),
    ("cisco", &["iphmx.com"]),
    ("barracuda", &["barracudanetworks.com"]),
    ("broadcom", &["messagelabs.com"]),
    ("zoho", &["zoho.com", "zoho.eu"]),
    ("ovh", &["ovh.net"]),
    ("ionos", &["kundenserver.de", "1and1.com"]),
];
/// The provider label of a server that is not in `PROVIDERS`.
const OTHER_PROVIDER: &str = "other";
/// The provider label of an attempt that reached no server.
const NO_PROVIDER: &str = "none";

/// Counts a delivery to one recipient. `relay` is the next hop, as `name[ip]:port`.
pub fn count_delivered(relay: Option<&str>, delays: &Delays) {
    match relay.map_or(NO_PROVIDER, provider) {
        OTHER_PROVIDER => COUNTERS.delivered.inc(),
        provider => attempt_counter("delivered", "none", provider).inc(),
    }
    COUNTERS.observe_delays(delays);
}

/// Counts a deferral of one recipient, with a reason label derived from `dsn`.
pub fn count_deferred(relay: Option<&str>, dsn: Enhanced) {
    attempt_counter("deferred", deferral_reason(dsn), relay.map_or(NO_PROVIDER, provider)).inc();
}

/// Counts a recipient whose server received the message and did not confirm it.
pub fn count_unconfirmed(relay: Option<&str>) {
    attempt_counter("deferred", "unconfirmed", relay.map_or(NO_PROVIDER, provider)).inc();
}

/// Counts a permanent failure of one recipient. `reason` must come from a fixed set of labels.
pub fn count_failed(relay: Option<&str>, reason: &'static str) {
    attempt_counter("failed", reason, relay.map_or(NO_PROVIDER, provider)).inc();
}

/// Creates the common time series, so that they are exported as zero before the first attempt.
pub fn create_series() {
    LazyLock::force(&COUNTERS);
    for reason in ["unknown_user", "other_permanent"] {
        attempt_counter("failed", reason, OTHER_PROVIDER);
    }
    attempt_counter("failed", "expired", NO_PROVIDER);
    attempt_counter("failed", "unconfirmed", OTHER_PROVIDER);
    attempt_counter("deferred", "unconfirmed", OTHER_PROVIDER);
    for dsn in [Enhanced(4, 2, 0), Enhanced(4, 3, 0), Enhanced(4, 4, 1)] {
        attempt_counter("deferred", deferral_reason(dsn), OTHER_PROVIDER);
    }
}

fn attempt_counter(outcome: &str, reason: &str, provider: &str) -> IntCounter {
    METRICS.delivery_attempts_total.with_label_values(&[outcome, reason, provider])
}

fn provider(relay: &str) -> &'static str {
    let name = relay.split('[').next().unwrap_or(relay).trim_end_matches('.');
    let is_of = |end: &&str| {
        name.strip_suffix(*end).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
    };
    let found = PROVIDERS.iter().find(|(_, ends)| ends.iter().any(is_of));
    found.map_or(OTHER_PROVIDER, |(provider, _)| provider)
}

/// Returns the reason label for the status code of a temporary failure (RFC 3463 section 3).
fn deferral_reason(Enhanced(_, subject, detail): Enhanced) -> &'static str {
    match (subject, detail) {
        (1, _) => "address",
        (2, _) => "mailbox",
        (3, _) => "server",
        (4, 1) => "unreachable",
        (4, 3) => "dns",
        (4, _) => "connection",
        (5, _) => "protocol",
        (6, _) => "content",
        (7, 4 | 5) => "tls",
        (7, _) => "policy",
        _ => "unknown",
    }
}

/// Cached handles of the metrics that most attempts update. A lookup by label would cost more than
/// the update.
struct Counters {
    delivered: IntCounter,
    stages: [Histogram; 4],
}

impl Counters {
    fn observe_delays(&self, delays: &Delays) {
        let queue_us = delays.due_us.saturating_add(delays.queued_us);
        let times = [queue_us, delays.connect_us, delays.transmit_us, delays.total_us()];
        for (stage, micros) in self.stages.iter().zip(times) {
            stage.observe(std::time::Duration::from_micros(micros).as_secs_f64());
        }
    }
}

static COUNTERS: LazyLock<Counters> = LazyLock::new(|| Counters {
    delivered: attempt_counter("delivered", "none", OTHER_PROVIDER),
    stages: ["queue", "connect", "transmit", "total"]
        .map(|stage| METRICS.delivery_delay_seconds.with_label_values(&[stage])),
});

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_provider_is_known_by_the_end_of_its_servers_name() {
        for (relay, expected) in [
            ("aspmx.l.google.com[192.0.2.1]:25", "google"),
            ("acme-test.mail.protection.outlook.com.[2001:db8::1]:25", "microsoft"),
            ("mx.notgoogle.com[192.0.2.1]:25", OTHER_PROVIDER),
            ("google.com.evil.test[192.0.2.1]:25", OTHER_PROVIDER),
            ("mail.acme.test[192.0.2.1]:25", OTHER_PROVIDER),
            ("", OTHER_PROVIDER),
        ] {
            assert_eq!(provider(relay), expected, "{relay}");
        }
    }
}
