//! A server that looks like one of our hosts affects only its own mail.

use crate::support::node::Node;
use crate::support::sink::{Action, Sink, Step};

const TEXT: &[u8] = b"Subject: hello\r\n\r\nhello\r\n";

fn send(node: &Node, to: &str) {
    assert_eq!(node.client().deliver("a@sender.test", &[to], TEXT).code, 250);
}

#[test]
fn a_server_that_imitates_our_greeting_stops_only_its_own_mail() {
    let greeting = |text: &'static str| {
        Sink::scripted(move |step| match step {
            Step::Connect => Action::Reply(format!("220 {text}")),
            _ => Action::Default,
        })
    };
    let node = Node::start();
    for (domain, text, expected) in [
        ("copy.test", "mx1.relay.example ESMTP mxfleet", "dsn=4.4.6"),
        ("similar.test", "mx1.relay.example.org ESMTP mxfleet", "status=sent"),
        ("filter.test", "mx1.relay.example ESMTP Postfix", "status=sent"),
    ] {
        let server = greeting(text);
        node.serve(domain, &server.route());
        send(&node, &format!("jane@{domain}"));
        let line = node.await_log(&format!("to=<jane@{domain}>"));
        assert!(line.contains(expected), "{line}");
    }
}
