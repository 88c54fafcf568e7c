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
const OTHER: &str = "other";
/// The provider label of an attempt that reached no server.
const NONE: &str = "none";

/// Counts a delivery to one recipient. `relay` is the next hop, as `name[ip]:port`.
pub fn count_delivered(relay: Option<&str>, delays: &Delays) {
    match relay.map_or(NONE, provider) {
        OTHER => COUNTERS.delivered.inc(),
        provider => attempts("delivered", "none", provider).inc(),
    }
    COUNTERS.delays(delays);
}

/// Counts a deferral of one recipient, with a reason label derived from `dsn`.
pub fn count_deferred(relay: Option<&str>, dsn: Enhanced) {
    attempts("deferred", deferral(dsn), relay.map_or(NONE, provider)).inc();
}

/// Counts a recipient whose server received the message and did not confirm it.
pub fn count_unconfirmed(relay: Option<&str>) {
    attempts("deferred", "unconfirmed", relay.map_or(NONE, provider)).inc();
}

/// Counts a permanent failure of one recipient. `reason` must come from a fixed set of labels.
pub fn count_failed(relay: Option<&str>, reason: &'static str) {
    attempts("failed", reason, relay.map_or(NONE, provider)).inc();
}

/// Creates the common time series, so that they are exported as zero before the first attempt.
pub fn create_series() {
    LazyLock::force(&COUNTERS);
    for reason in ["unknown_user", "other_permanent"] {
        attempts("failed", reason, OTHER);
    }
    attempts("failed", "expired", NONE);
    attempts("failed", "unconfirmed", OTHER);
    attempts("deferred", "unconfirmed", OTHER);
    for dsn in [Enhanced(4, 2, 0), Enhanced(4, 3, 0), Enhanced(4, 4, 1)] {
        attempts("deferred", deferral(dsn), OTHER);
    }
}

fn attempts(outcome: &str, reason: &str, provider: &str) -> IntCounter {
    METRICS.delivery_attempts_total.with_label_values(&[outcome, reason, provider])
}

fn provider(relay: &str) -> &'static str {
    let name = relay.split('[').next().unwrap_or(relay).trim_end_matches('.');
    let is_of = |end: &&str| {
        name.strip_suffix(*end).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
    };
    let found = PROVIDERS.iter().find(|(_, ends)| ends.iter().any(is_of));
    found.map_or(OTHER, |(provider, _)| provider)
}

/// Returns the reason label for the status code of a temporary failure (RFC 3463 section 3).
fn deferral(Enhanced(_, subject, detail): Enhanced) -> &'static str {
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
    fn delays(&self, delays: &Delays) {
        let queue_us = delays.due_us.saturating_add(delays.queued_us);
        let times = [queue_us, delays.connect_us, delays.transmit_us, delays.total_us()];
        for (stage, micros) in self.stages.iter().zip(times) {
            stage.observe(std::time::Duration::from_micros(micros).as_secs_f64());
        }
    }
}

static COUNTERS: LazyLock<Counters> = LazyLock::new(|| Counters {
    delivered: attempts("delivered", "none", OTHER),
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
            ("mx.notgoogle.com[192.0.2.1]:25", OTHER),
            ("google.com.evil.test[192.0.2.1]:25", OTHER),
            ("mail.acme.test[192.0.2.1]:25", OTHER),
            ("", OTHER),
        ] {
            assert_eq!(provider(relay), expected, "{relay}");
        }
    }
}
