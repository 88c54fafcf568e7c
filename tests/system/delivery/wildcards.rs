//! Wildcards: all subdomains are one domain, and nested domains stay with their own customers.

use std::net::SocketAddr;

use crate::support::dns::{NameServer, Software};
use crate::support::fixtures::wildcards::{add, queues, recipients, send};
use crate::support::node::{Node, Setup};
use crate::support::sink::{Sink, SinkOptions};
use crate::support::{SOON, eventually, free_address};

#[test]
fn routes_follow_the_mx_records_of_each_subdomain_and_of_another_name() {
    let records = "* MX 10 a\nown MX 10 b\na A 127.0.0.2\nb A 127.0.0.3\nbare A 127.0.0.3\n\
        loop MX 10 us\nus A 127.0.0.1";
    let names = NameServer::start(Software::Bind, &[("acme.test", records)]);
    let port = free_address().port();
    let node = Node::with(&Setup {
        dns: Some(names.address()),
        mx_port: Some(port),
        listen: vec![SocketAddr::from(([127, 0, 0, 1], port))],
        ..Setup::default()
    });
    let sink = |last: u8, port| {
        let listen = Some(SocketAddr::from(([127, 0, 0, last], port)));
        Sink::with(SinkOptions { listen, ..SinkOptions::default() })
    };
    add(&node, "*.acme.test", "acme", "mx");
    send(&node, &["u@x.acme.test", "u@y.z.acme.test"]);
    send(&node, &["u@own.acme.test"]);
    assert_eq!(queues(&node), ["*.acme.test", "*.acme.test:own.acme.test"]);
    let listed = node.json(&["queue", "list", "--domain", "*.acme.test"]);
    assert_eq!(listed.as_array().unwrap().len(), 2, "the wildcard stands for both: {listed}");
    let (a, b, other_port) = (sink(2, port), sink(3, port), sink(3, free_address().port()));
    add(&node, "one.test", "acme", "mx:own.acme.test");
    add(&node, "two.test", "acme", &format!("mx:bare.acme.test:{}", other_port.address().port()));
    add(&node, "loop.test", "acme", "mx:loop.acme.test");
    send(&node, &["u@one.test", "u@two.test", "u@loop.test", "u@none.own.acme.test"]);
    eventually("all but the loop", SOON, || {
        node.admin(&["queue", "retry", "--domain", "*.acme.test"]);
        queues(&node) == ["loop.test"]
    });
    assert_eq!(recipients(&a), ["u@x.acme.test", "u@y.z.acme.test"]);
    assert_eq!(recipients(&b), ["u@one.test", "u@own.acme.test"]);
    assert_eq!(recipients(&other_port), ["u@two.test"]);
    assert!(node.await_log("to=<u@loop.test>").contains("dsn=4.4.6"));
    assert!(node.await_log("to=<u@none.own.acme.test>").contains("dsn=5.1.2"));
}
