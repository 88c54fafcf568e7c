//! A customer's server asks for its mail with ETRN.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::support::fleet::Fleet;
use crate::support::node::{Node, Setup};
use crate::support::sink::{Action, Sink, Step};
use crate::support::{SOON, eventually};

/// A server that defers all recipients until the flag is set.
fn closed_server() -> (Sink, Arc<AtomicBool>) {
    let is_open = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&is_open);
    let server = Sink::scripted(move |step| match step {
        Step::Rcpt(_) if !flag.load(Ordering::SeqCst) => Action::Reply("450 4.2.0 later".into()),
        _ => Action::Default,
    });
    (server, is_open)
}

/// Queue a message that is not retried within the test.
fn defer(node: &Node) {
    let reply = node.client().deliver("a@sender.test", &["jane@acme.test"], b"\r\nhello\r\n");
    assert_eq!(reply.code, 250);
    eventually("a deferral", SOON, || log(node).contains("status=deferred"));
}

fn log(node: &Node) -> String {
    std::fs::read_to_string(node.delivery_log()).unwrap_or_default()
}

#[test]
fn etrn_at_one_host_delivers_the_mail_of_all_hosts() {
    let (mut fleet, (server, is_open)) = (Fleet::start(2), closed_server());
    fleet.nodes[0].serve("acme.test", &server.route());
    fleet.nodes[0].admin(&["settings", "set", "queue.retry_min", "1h"]);
    fleet.await_same_state();
    fleet.nodes.iter().for_each(defer);
    is_open.store(true, Ordering::SeqCst);
    assert_eq!(fleet.nodes[1].client().command("ETRN acme.test").code, 250);
    server.await_count(2, SOON);
}

#[test]
fn many_requests_cause_one_retry_and_their_client_is_refused() {
    let limits = vec![("etrn_interval", "\"1h\"".into()), ("etrn_per_network_max", "5".into())];
    let (node, (server, _)) = (Node::with(&Setup { limits, ..Setup::default() }), closed_server());
    node.serve("acme.test", &server.route());
    let mut client = node.client();
    let codes = [0; 7].map(|_| client.command("ETRN acme.test").code);
    assert_eq!(codes, [250, 250, 250, 250, 250, 458, 458]);
    eventually("the retry", SOON, || log(&node).contains("ETRN from 127.0.0.1"));
    defer(&node);
    assert_eq!(log(&node).matches("ETRN from").count(), 1);
}

#[test]
fn a_request_right_after_another_one_is_not_lost() {
    let limits = vec![("etrn_interval", "\"2s\"".into())];
    let (node, (server, is_open)) =
        (Node::with(&Setup { limits, ..Setup::default() }), closed_server());
    node.serve("acme.test", &server.route());
    node.admin(&["settings", "set", "queue.retry_min", "1h"]);
    defer(&node);
    assert_eq!(node.client().command("ETRN acme.test").code, 250);
    eventually("another deferral", SOON, || log(&node).matches("status=deferred").count() > 1);
    is_open.store(true, Ordering::SeqCst);
    assert_eq!(node.client().command("ETRN acme.test").code, 250);
    server.await_count(1, SOON);
}

#[test]
fn etrn_does_not_end_the_pause_after_an_unconfirmed_delivery() {
    let server =
        Sink::scripted(
            |step| if matches!(step, Step::Dot) { Action::Drop } else { Action::Default },
        );
    let node = Node::start();
    node.serve("acme.test", &server.route());
    node.admin(&["settings", "set", "queue.retry_min", "1h"]);
    defer(&node);
    let queue = || node.json(&["queue", "summary"])["destinations"][0].take();
    eventually("the pause", SOON, || queue()["running"] == 0);
    assert_eq!(node.client().command("ETRN acme.test").code, 250);
    node.await_log("ETRN from");
    let queue = queue();
    assert!(queue["due"] == 0 && queue["running"] == 0, "{queue}");
    assert_eq!(server.connections(), 1);
    assert_eq!(node.json(&["trace"])["rows"][0]["possible_duplicate"], "unconfirmed");
}
