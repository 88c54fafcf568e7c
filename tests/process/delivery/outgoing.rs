//! The address from which mail leaves a host.

use std::net::TcpListener;

use crate::support::node::Node;
use crate::support::{SOON, eventually};

const TEXT: &[u8] = b"Subject: x\r\n\r\nhello\r\n";

/// The address from which the next connection comes that `cause` leads to.
fn source_of(node: &Node, domain: &str, cause: impl FnOnce() + Send) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    node.admin(&["domain", "set", domain, "--route", &listener.local_addr().unwrap().to_string()]);
    std::thread::scope(|scope| {
        scope.spawn(cause);
        let mut source = None;
        eventually("a connection", SOON, || {
            source = listener.accept().ok().map(|(_, from)| from.ip().to_string());
            source.is_some()
        });
        drop(listener);
        source.unwrap()
    })
}

#[test]
fn connections_come_from_the_outbound_address_if_it_can_reach_the_server() {
    let node = Node::start();
    for domain in ["nat.test", "mail.test", "callout.test", "probe.test"] {
        node.serve(domain, "127.0.0.1:1");
    }
    let send = |to: &str| assert_eq!(node.client().deliver("", &[to], TEXT).code, 250);
    node.admin(&["host", "set", "mx1", "--outbound", "203.0.113.25"]);
    assert_eq!(source_of(&node, "nat.test", || send("a@nat.test")), "127.0.0.1");

    node.admin(&["host", "set", "mx1", "--outbound", "2001:db8::25", "--outbound", "127.0.0.25"]);
    assert_eq!(source_of(&node, "mail.test", || send("a@mail.test")), "127.0.0.25");
    node.admin(&["domain", "set", "callout.test", "--verify", "callout"]);
    let ask = || drop(node.client().envelope("", &["a@callout.test"]));
    assert_eq!(source_of(&node, "callout.test", ask), "127.0.0.25");
    let probe = || drop(node.try_admin(&["probe", "smtp", "probe.test"]));
    assert_eq!(source_of(&node, "probe.test", probe), "127.0.0.25");
}
