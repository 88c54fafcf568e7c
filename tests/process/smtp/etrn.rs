//! A customer's server asks for its mail with ETRN.

use std::sync::atomic::Ordering;

use crate::support::fixtures::etrn::{closed_server, defer, log};
use crate::support::node::{Node, Setup};
use crate::support::sink::{Action, Sink, Step};
use crate::support::{SOON, eventually};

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
