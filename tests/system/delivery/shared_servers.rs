//! Customers whose domains are on one server do not affect each other.

use serde_json::Value;

use crate::support::dns::{NameServer, Software};
use crate::support::node::{Node, Setup, http_get};
use crate::support::postfix::Postfix;
use crate::support::sink::{Action, Sink, SinkOptions, Step};
use crate::support::{SOON, eventually, free_address};

const TEXT: &[u8] = b"Subject: hello\r\n\r\nhello\r\n";
/// More than are needed to conclude that a server rejects everybody.
const SENDERS: usize = 8;

/// What fails is not probed again during a test, so mail that waits for it does not arrive.
fn node_without_probes() -> Node {
    let hour = || "\"1h\"".to_owned();
    let limits = vec![("probe_pause_min", hour()), ("probe_pause_max", hour())];
    let node = Node::with(&Setup { limits, ..Setup::default() });
    node.admin(&["settings", "set", "incident.after", "1s"]);
    node
}

fn send(node: &Node, sender: usize, to: &str) {
    let from = format!("sender{sender}@sender.test");
    assert_eq!(node.client().deliver(&from, &[to], TEXT).code, 250);
}

/// Send mail to a domain until it is no longer offered to its server.
fn make_fail(node: &Node, domain: &str) {
    let mut sender = 0;
    eventually(&format!("{domain} to be suspended"), SOON, || {
        (0..SENDERS).for_each(|n| send(node, sender + n, &format!("jane@{domain}")));
        sender += SENDERS;
        let log = std::fs::read_to_string(node.delivery_log()).unwrap_or_default();
        let mut lines = log.lines().filter(|line| line.contains(&format!("@{domain}>")));
        lines.any(|line| line.contains("delivery temporarily suspended"))
    });
}

fn incident(node: &Node, domain: &str) -> Value {
    node.json(&["domain", "show", domain])["incident"].clone()
}

#[test]
fn a_domain_that_postfix_rejects_does_not_affect_another() {
    let postfix = Postfix::that_rejects_other_domains("good.test", &["jane"]);
    let node = node_without_probes();
    node.serve("good.test", &postfix.address().to_string());
    node.serve("gone.test", &postfix.address().to_string());
    make_fail(&node, "gone.test");
    eventually("the incident", SOON, || incident(&node, "gone.test")["problem"] == "rejects_relay");
    send(&node, 0, "jane@good.test");
    let line = node.await_log("to=<jane@good.test>");
    assert!(line.contains("status=sent"), "{line}");
    assert_eq!(incident(&node, "good.test"), Value::Null);
}

#[test]
fn no_fault_of_one_domain_delays_another() {
    let server = Sink::scripted(|step| match step {
        Step::Rcpt(to) if to.contains("@busy.test") => Action::Reply("421 4.3.2 not now".into()),
        Step::Rcpt(to) if to.contains("@cut.test") => Action::Drop,
        Step::Rcpt(to) if to.contains("@vague.test") => Action::Reply("554 no".into()),
        _ => Action::Default,
    });
    let node = node_without_probes();
    node.serve("good.test", &server.route());
    for (sent, (domain, options)) in (1..).zip([
        ("busy.test", &[][..]),
        ("cut.test", &[]),
        ("vague.test", &[]),
        ("tls.test", &["--tls", "require"]),
        ("proxy.test", &["--proxy-protocol", "on"]),
    ]) {
        node.serve(domain, &server.route());
        if !options.is_empty() {
            node.admin(&[&["domain", "set", domain], options].concat());
        }
        make_fail(&node, domain);
        send(&node, 0, &format!("user{sent}@good.test"));
        let line = node.await_log(&format!("to=<user{sent}@good.test>"));
        assert!(line.contains("status=sent"), "beside {domain}: {line}");
    }
    // A suspended domain is tried again as soon as its options change.
    node.admin(&["domain", "set", "tls.test", "--tls", "opportunistic"]);
    let has_arrived = || server.received().iter().any(|mail| mail.to() == ["jane@tls.test"]);
    eventually("the mail for tls.test", SOON, has_arrived);
}

#[test]
fn each_customer_sees_its_own_name_for_a_server_that_is_down() {
    let zones = ["secret.test", "other.test"].map(|zone| (zone, "mail A 127.0.0.1"));
    let (names, port) = (NameServer::start(Software::Bind, &zones), free_address().port());
    let pause = || "\"200ms\"".to_owned();
    let limits = vec![("probe_pause_min", pause()), ("probe_pause_max", pause())];
    let node = Node::with(&Setup { dns: Some(names.address()), limits, ..Setup::default() });
    node.admin(&["settings", "set", "incident.after", "1s"]);
    for (domain, _) in zones {
        node.serve(domain, &format!("mail.{domain}:{port}"));
        make_fail(&node, domain);
    }
    for (own, other) in [("secret", "other"), ("other", "secret")] {
        let domain = format!("{own}.test");
        eventually("the incident", SOON, || incident(&node, &domain)["problem"] == "down");
        let link = node.admin(&["customer", "link", own]);
        let get = |path: &str| http_get(node.http(), &format!("{}{path}", link.trim())).unwrap().1;
        node.await_log(&format!("to=<jane@{domain}>"));
        let log = std::fs::read_to_string(node.delivery_log()).unwrap();
        let log =
            log.lines().filter(|line| line.contains(&format!("to=<jane@{domain}>"))).collect();
        let incident = incident(&node, &domain).to_string();
        for text in [get(""), get(&format!("/mail?to={domain}")), log, incident] {
            assert!(text.contains(&format!("mail.{domain}[127.0.0.1]")), "{text}");
            assert!(!text.contains(&format!("mail.{other}.test")), "{text}");
        }
    }
}

#[test]
fn a_changed_option_applies_to_the_next_message() {
    let script = |step: &Step<'_>| match step {
        Step::Mail(from) if from.contains("sender1@") && from.contains("SIZE=") => {
            Action::Reply("451 4.0.0 this has the old options".into())
        }
        _ => Action::Default,
    };
    let server = Sink::with(SinkOptions { script: Some(Box::new(script)), ..Default::default() });
    let limits = vec![("connection_idle_timeout", "\"1m\"".to_owned())];
    let node = Node::with(&Setup { limits, ..Setup::default() });
    node.serve("acme.test", &server.route());
    send(&node, 0, "first@acme.test");
    node.await_log("to=<first@acme.test>");
    node.admin(&["domain", "set", "acme.test", "--without", "size"]);
    send(&node, 1, "second@acme.test");
    let line = node.await_log("to=<second@acme.test>");
    assert!(line.contains("status=sent") && server.connections() == 2, "{line}");
}
