//! The fleet applies DMARC for its customers, and Rspamd can seal its results.

use std::path::Path;

use crate::support::dns::{NameServer, Software};
use crate::support::filters::Rspamd;
use crate::support::fixtures::load_balancer::{BALANCER, open};
use crate::support::node::{Node, Setup};
use crate::support::process::{attempt_with, output};
use crate::support::sink::Sink;
use crate::support::{SOON, scratch};

fn start() -> (NameServer, Node, Sink) {
    let zone = |spf, dmarc| format!("@ TXT \"v=spf1 {spf}\"\n_dmarc TXT \"v=DMARC1; {dmarc}\"");
    let (bank, shop) = (zone("-all", "p=reject"), zone("-all", "p=reject; t=y"));
    let (own, lax) = (zone("+all", "p=reject"), zone("-all", "p=none"));
    let zones =
        [("bank.test", &bank), ("shop.test", &shop), ("own.test", &own), ("lax.test", &lax)];
    // The search for the organization's domain goes up to the last label.
    let zones = [&zones.map(|(name, zone)| (name, zone.as_str()))[..], &[("test", "")]].concat();
    let dns = NameServer::start(Software::Bind, &zones);
    let setup = Setup { dns: Some(dns.address()), proxies: vec![BALANCER], ..Setup::default() };
    let (node, sink) = (Node::with(&setup), Sink::start());
    node.serve("acme.test", &sink.route());
    node.serve("bolt.test", &sink.route());
    (dns, node, sink)
}

#[test]
fn a_forgery_is_marked_by_default_and_rejected_on_request() {
    let (mut dns, node, sink) = start();
    node.admin(&["domain", "set", "bolt.test", "--dmarc", "reject"]);
    let outcome = |from: &str, to: &str| {
        let (before, text) = (sink.count(), format!("From: {from}\r\n\r\nhello\r\n"));
        let reply = node.client().deliver("a@own.test", &[to], text.as_bytes());
        if reply.is(550, "5.7.1") {
            return "rejected";
        }
        let text = sink.await_count(before + 1, SOON).pop().unwrap().text;
        if String::from_utf8_lossy(&text).contains("X-Spam-Flag: YES") { "marked" } else { "clean" }
    };
    for (from, by_default, on_request) in [
        ("ceo@own.test", "clean", "clean"),
        ("ceo@lax.test", "clean", "clean"),
        ("root (Cron Daemon)", "clean", "clean"),
        ("ceo@own.test, ceo@lax.test", "clean", "clean"),
        ("ceo@shop.test", "marked", "marked"),
        ("ceo@bank.test", "marked", "rejected"),
        ("ceo@bank.test <ceo@own.test>", "marked", "rejected"),
        ("ceo@own.test\r\nFrom: \"ceo@bank.test", "marked", "rejected"),
        ("a@a.test, b@b.test, c@c.test, d@d.test, ceo@bank.test", "marked", "rejected"),
    ] {
        let found = (outcome(from, "jane@acme.test"), outcome(from, "jane@bolt.test"));
        assert_eq!(found, (by_default, on_request), "{from}");
    }
    assert_eq!(outcome("ceo@bank.test", "postmaster@bolt.test"), "marked");
    let replies = node.client().envelope("a@own.test", &["joe@acme.test", "joe@bolt.test"]);
    assert!(replies[2].is(452, "4.5.3"), "no customer's choice applies to another");
    node.admin(&["domain", "set", "acme.test", "--filter", "off"]);
    assert_eq!(outcome("ceo@bank.test", "jane@acme.test"), "clean");
    dns.stop();
    assert_eq!(outcome("ceo@other.bank.test", "jane@bolt.test"), "clean", "a temporary error");
}

#[test]
fn rspamd_seals_mail_with_the_recipe_and_dkimpy_verifies_the_seal() {
    let ((_dns, node, sink), folder) = (start(), scratch());
    let key = folder.path().join("arc.key").display().to_string();
    let keygen = ["dkim_keygen", "--bits", "2048", "--selector", "arc", "--privkey", &key];
    let record = output("rspamadm", &keygen);
    let record: String = record.split('"').skip(1).step_by(2).collect();
    output("chmod", &["644", &key]);
    let recipe = Path::new(env!("CARGO_MANIFEST_DIR")).join("ops/recipes/arc.conf");
    let recipe = std::fs::read_to_string(recipe).unwrap().replace("/var/lib/rspamd/arc.key", &key);
    let rspamd = Rspamd::with(folder.path(), &[("arc.conf", &recipe)]);
    node.admin(&["settings", "set", "filter.rspamd", &rspamd.url()]);
    node.admin(&["domain", "set", "acme.test", "--filter", "tag"]);
    // Rspamd treats clients on loopback addresses as its own users.
    let mut client = open(BALANCER, node.smtp(), b"PROXY TCP4 198.51.100.7 127.0.0.1 1025 25\r\n");
    assert_eq!((client.reply().code, client.command("EHLO own.test").code), (220, 250));
    let text = b"From: ceo@own.test\r\nTo: jane@acme.test\r\nSubject: x\r\n\r\nhello\r\n";
    assert_eq!(client.deliver("a@own.test", &["jane@acme.test"], text).code, 250);
    let sealed = String::from_utf8(sink.await_count(1, SOON).remove(0).text).unwrap();
    let verify = "import dkim, sys\n\
        key = lambda name, timeout=0: name == b'arc._domainkey.relay.example.' and sys.argv[1].encode()\n\
        print(dkim.arc_verify(sys.stdin.buffer.read(), dnsfunc=key)[0].decode())";
    let found =
        attempt_with(&["/usr/bin/python3", "-c", verify, &record].map(str::to_owned), &sealed);
    assert_eq!(found.stdout, b"pass\n", "{found:?}\n{sealed}");
}
