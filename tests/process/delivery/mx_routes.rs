//! Routes that follow MX records while the name server does not answer.

use crate::support::node::{Node, Setup};

const TEXT: &[u8] = b"Subject: route\r\n\r\nroute\r\n";

#[test]
fn a_silent_name_server_delays_mail_and_loses_none() {
    // Nobody reads from this socket, so queries are lost.
    let silent = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let node = Node::with(&Setup {
        dns: Some(silent.local_addr().unwrap()),
        limits: vec![("dns_timeout", "\"300ms\"".into())],
        ..Setup::default()
    });
    node.serve("acme.test", "mx");
    let reply = node.client().deliver("s@client.test", &["u@acme.test"], TEXT);
    assert_eq!(reply.code, 250);
    let line = node.await_log("to=<u@acme.test>");
    assert!(line.contains("dsn=4.4.3") && line.contains("status=deferred"), "{line}");
    assert_eq!(node.queued(), 1);
}
