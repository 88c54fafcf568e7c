//! Customers whose domains are on one server do not affect each other.

use std::sync::mpsc;

use parking_lot::Mutex;

use crate::support::fixtures::shared_servers::{make_fail, node_without_probes, send};
use crate::support::node::{Node, Setup};
use crate::support::sink::{Action, Sink, Step};
use crate::support::{SOON, eventually};

#[test]
fn no_fault_of_one_domain_delays_another() {
    let server = Sink::scripted(|step| match step {
        Step::Rcpt(to) if to.contains("@busy.test") => Action::Reply("421 4.3.2 not now".into()),
        Step::Rcpt(to) if to.contains("@cut.test") => Action::Drop,
        Step::Rcpt(to) if to.contains("@vague.test") => Action::Reply("554 no".into()),
        _ => Action::Default,
    });
    let node = node_without_probes(Setup::default());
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
fn a_changed_option_applies_to_the_next_message() {
    // The first text keeps the only connection open until the second message is due.
    let (release, released) = mpsc::channel::<()>();
    let released = Mutex::new(released);
    let server = Sink::scripted(move |step| match step {
        Step::Mail(from) if from.contains("sender1@") && from.contains("SIZE=") => {
            Action::Reply("451 4.0.0 this has the old options".into())
        }
        Step::Dot => {
            _ = released.lock().recv();
            Action::Default
        }
        _ => Action::Default,
    });
    let node = Node::start();
    node.serve("acme.test", &server.route());
    node.admin(&["domain", "set", "acme.test", "--connections-max", "1"]);
    send(&node, 0, "first@acme.test");
    eventually("the first connection", SOON, || server.connections() == 1);
    node.admin(&["domain", "set", "acme.test", "--without", "size"]);
    send(&node, 1, "second@acme.test");
    drop(release);
    let line = node.await_log("to=<second@acme.test>");
    assert!(line.contains("status=sent") && server.connections() == 2, "{line}");
}

#[test]
fn a_backlog_of_two_domains_stays_within_the_limit_of_their_server() {
    const MESSAGES: usize = 30;
    let server = Sink::start();
    let mut node = Node::with(&Setup { is_paused: true, ..Setup::default() });
    for domain in ["acme.test", "bolt.test"] {
        node.serve(domain, &server.route());
        node.admin(&["domain", "set", domain, "--connections-max", "2"]);
        (0..MESSAGES).for_each(|sender| send(&node, sender, &format!("jane@{domain}")));
    }
    let config = std::fs::read_to_string(node.config()).unwrap();
    std::fs::write(node.config(), config.replace("paused = true\n", "")).unwrap();
    assert!(node.terminate().success());
    node.restart();
    server.await_count(2 * MESSAGES, SOON);
    assert!(server.open_max() <= 2, "{} connections", server.open_max());
}
