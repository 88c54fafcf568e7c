//! The TLS policy `encrypt`.

use crate::support::ca::Ca;
use crate::support::node::Node;
use crate::support::sink::{Sink, SinkOptions};
use crate::support::{SOON, scratch};

#[test]
fn encrypt_requires_tls_with_any_certificate() {
    let folder = scratch();
    let tls = Some(Ca::new(folder.path()).server(&["unknown.test"]));
    let (secure, plain) = (Sink::with(SinkOptions { tls, ..Default::default() }), Sink::start());
    let node = Node::start();
    for (domain, sink) in [("acme.test", &secure), ("bolt.test", &plain)] {
        node.serve(domain, &sink.route());
        node.admin(&["domain", "set", domain, "--tls", "encrypt"]);
    }
    let to = ["jane@acme.test", "jane@bolt.test"];
    assert_eq!(node.client().deliver("a@sender.test", &to, b"Subject: a\r\n\r\n").code, 250);
    assert!(secure.await_count(1, SOON)[0].tls);
    let line = node.await_log("to=<jane@bolt.test>");
    assert!(line.contains("dsn=4.7.4, status=deferred"), "{line}");
    assert_eq!(plain.count(), 0);
}
