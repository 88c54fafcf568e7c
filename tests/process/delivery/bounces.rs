//! A server that rejects the relay for a while causes no bounce.

use crate::support::fixtures::bounces::{TEXT, rejecting};
use crate::support::node::{Node, http_get};
use crate::support::{SOON, eventually};

#[test]
fn a_server_that_rejects_us_for_a_while_gets_every_message_once() {
    const MESSAGES: usize = 8;
    let node = Node::start();
    node.admin(&["settings", "set", "filter.authentication", "needed"]);
    node.admin(&["settings", "set", "queue.retry_min", "1s"]);
    node.admin(&["settings", "set", "incident.after", "1s"]);
    let blocked = "550 5.7.1 Service unavailable; client host blocked using our blocklist";
    let servers = [
        ("blocked.test", rejecting("rcpt", blocked)),
        ("mail.test", rejecting("mail", blocked)),
        ("data.test", rejecting("data", blocked)),
        ("dot.test", rejecting("dot", blocked)),
    ];
    for (domain, (sink, _)) in &servers {
        node.serve(domain, &sink.route());
        for number in 0..MESSAGES {
            let (from, to) = (format!("s{number}@client.test"), format!("jane@{domain}"));
            let reply = node.client().deliver(&from, &[&to], TEXT.as_bytes());
            assert_eq!(reply.code, 250, "{reply:?}");
        }
    }
    for (domain, (sink, answer)) in &servers {
        let state = || {
            let summary = node.json(&["queue", "summary"]);
            let rows = summary["destinations"].as_array().unwrap();
            rows.iter().find(|row| row["domain"] == *domain).map(|row| row["state"].clone())
        };
        eventually(&format!("{domain} is known to reject us"), SOON, || {
            state() == Some("rejected".into())
        });
        let series = format!(
            "customer=\"{}\",domain=\"{domain}\",problem=\"rejects_relay\"}}",
            domain.split('.').next().unwrap()
        );
        eventually(&series, SOON, || {
            let (_, metrics) = http_get(node.metrics(), "/metrics").unwrap();
            metrics.contains(&series)
        });
        assert_eq!(sink.count(), 0);
        *answer.lock() = None;
    }
    node.await_empty_queue(SOON);
    for (domain, (sink, _)) in &servers {
        let mut senders: Vec<String> =
            sink.received().iter().map(|received| received.from().to_owned()).collect();
        senders.sort();
        let all: Vec<String> = (0..MESSAGES).map(|n| format!("s{n}@client.test")).collect();
        assert_eq!(senders, all, "{domain}");
    }
    let (_, metrics) = http_get(node.metrics(), "/metrics").unwrap();
    let looked_up = "mxfleet_authentication_checks_total{";
    assert!(!metrics.contains(looked_up), "mail that is delivered costs no lookup:\n{metrics}");
}
