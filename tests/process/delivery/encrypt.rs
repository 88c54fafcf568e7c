//! Domains that demand encryption, and the evidence that their mail had it.

use crate::support::ca::Ca;
use crate::support::fixtures::access::run;
use crate::support::fixtures::apply::outcome;
use crate::support::fixtures::tls::{NAMES, TEXT, USER, relay};
use crate::support::node::{Node, Setup};
use crate::support::pages::Visitor;
use crate::support::sink::{Sink, SinkOptions};
use crate::support::smtp::Smtp;
use crate::support::{SOON, eventually, scratch};

fn encrypted(node: &Node, ca: &Ca) -> Smtp {
    let mut client = node.client().starttls(ca, NAMES[0]);
    assert_eq!(client.command("EHLO client.test").code, 250);
    client
}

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

#[test]
fn each_delivery_leaves_evidence_of_its_encryption() {
    let folder = scratch();
    let ca = Ca::new(folder.path());
    let server =
        |name| Sink::with(SinkOptions { tls: Some(ca.server(&[name])), ..Default::default() });
    let (verified, unverified, plain) =
        (server("mail.test"), server("unknown.test"), Sink::start());
    let (ca_file, certificates) = (Some(ca.file().to_owned()), vec![ca.issue(&[NAMES[0]])]);
    let node = Node::with(&Setup { ca_file, certificates, ..Setup::default() });
    node.serve("acme.test", &unverified.route());
    node.serve("bolt.test", &plain.route());
    let second = format!("--second-route {} --second-tls pinned:mail.test", verified.route());
    run(&node, &format!("domain set acme.test {second}"));
    run(&node, "domain recipients acme.test --second --add ann");
    let mut customer = Visitor::customer(&node, "acme");
    for (to, evidence) in [
        ("ann@acme.test", "encrypted with TLSv1.3, certificate verified for mail.test"),
        ("bob@acme.test", "encrypted with TLSv1.3, certificate not verified"),
        ("joe@bolt.test", "without encryption"),
    ] {
        let mut client = if to.starts_with("ann") { encrypted(&node, &ca) } else { node.client() };
        assert_eq!(client.deliver("a@sender.test", &[to], TEXT).code, 250);
        let line = node.await_log(&format!("to=<{to}>"));
        let id = line.split(": ").nth(1).unwrap();
        eventually(evidence, SOON, || run(&node, &format!("trace {id}")).contains(evidence));
        if to.ends_with("acme.test") {
            customer.get(&format!("/mail/{id}")).says(evidence);
        }
    }
    let line = node.await_log("Verified TLS connection established to");
    assert!(line.ends_with("TLSv1.3 with a certificate for mail.test"), "{line}");
    node.await_log("Untrusted TLS connection established to");
    let parts = "50% (1 of 2) from senders, and 100% (2 of 2) to the mail servers";
    eventually(parts, SOON, || customer.get("/domains/acme.test").text().contains(parts));
}

#[test]
fn a_domain_that_requires_tls_refuses_plaintext_except_for_its_postmaster() {
    let (_folder, ca, node, sink) = relay();
    node.serve("bolt.test", &sink.route());
    run(&node, "domain add acme.example --customer acme --alias-of acme.test");
    run(&node, "domain set acme.test --require-tls on");
    let to = [USER, "user@acme.example", "Postmaster@acme.test", "user@bolt.test"];
    let replies = node.client().envelope("plain@sender.test", &to);
    assert_eq!(Vec::from_iter(replies.iter().map(|it| it.code)), [250, 530, 530, 250, 250]);
    assert_eq!(replies[1].line(), "530 5.7.0 Must issue a STARTTLS command first");
    assert_eq!(encrypted(&node, &ca).deliver("a@sender.test", &[USER], TEXT).code, 250);
    eventually("the refusal in the trace", SOON, || {
        let found = outcome(&node.try_admin(&["trace", "--to", USER, "--status", "rejected"])).1;
        found.contains("plain@sender.test") && found.contains("STARTTLS")
    });
}
