//! A change of a domain applies to a host that was down, and to mail that waits.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::support::fleet::Fleet;
use crate::support::node::Node;
use crate::support::sink::{Action, Sink, Step};
use crate::support::smtp::Reply;
use crate::support::{SOON, await_listening, eventually};

/// The reply to RCPT.
fn rcpt(node: &Node, recipient: &str) -> Reply {
    node.client().envelope("a@sender.test", &[recipient]).swap_remove(1)
}

#[test]
fn a_domain_that_was_added_while_a_host_was_down_is_accepted_there_at_once() {
    let mut fleet = Fleet::start(3);
    let leader = fleet.await_leader();
    let host = (leader + 1) % 3;
    for domain in ["new1.test", "new2.test", "new3.test"] {
        fleet.nodes[host].kill();
        fleet.nodes[leader].serve(domain, "127.0.0.1:9");
        fleet.nodes[host].begin();
        // The node accepts connections before it is ready.
        await_listening(fleet.nodes[host].smtp());
        let reply = rcpt(&fleet.nodes[host], &format!("user@{domain}"));
        assert_eq!(reply.code, 250, "{reply:?}");
        fleet.nodes[host].await_ready();
    }
    let reply = rcpt(&fleet.nodes[host], "user@elsewhere.test");
    assert!(reply.is(550, "5.7.1"), "{reply:?}");
}

#[test]
fn waiting_mail_is_delivered_as_soon_as_its_domain_has_another_server() {
    let defers = |step: &Step<'_>| match step {
        Step::Rcpt(_) => Action::Reply("450 4.2.1 later".into()),
        _ => Action::Default,
    };
    let (old, new, node) = (Sink::scripted(defers), Sink::start(), Node::start());
    node.serve("acme.test", &old.route());
    let reply = node.client().deliver("a@b.test", &["user@acme.test"], b"Subject: x\r\n\r\n");
    assert_eq!(reply.code, 250, "{reply:?}");
    node.await_log("4.2.1 later");
    node.admin(&["domain", "set", "acme.test", "--route", &new.route()]);
    new.await_count(1, SOON);
}

#[test]
fn waiting_mail_is_tried_again_after_a_change_of_its_delivery() {
    let attempts = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&attempts);
    let server = Sink::scripted(move |step| match step {
        Step::Rcpt(_) => {
            counted.fetch_add(1, Ordering::SeqCst);
            Action::Reply("450 4.2.1 later".into())
        }
        _ => Action::Default,
    });
    let node = Node::start();
    node.serve("acme.test", &server.route());
    let reply = node.client().deliver("a@b.test", &["user@acme.test"], b"Subject: x\r\n\r\n");
    assert_eq!(reply.code, 250, "{reply:?}");
    for (number, extensions) in ["pipelining", "none"].iter().enumerate() {
        eventually("an attempt", SOON, || attempts.load(Ordering::SeqCst) == number + 1);
        node.admin(&["domain", "set", "acme.test", "--without", extensions]);
    }
    eventually("the last attempt", SOON, || attempts.load(Ordering::SeqCst) == 3);
    node.admin(&["domain", "set", "acme.test", "--tls", "require"]);
    node.await_log("the server does not offer STARTTLS");
}
