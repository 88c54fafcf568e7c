//! Rules about senders and clients, for the fleet and for domains, and senders without a domain.

use super::filters::client_from;
use crate::support::dns::{NameServer, Software};
use crate::support::node::{Node, Setup};
use crate::support::sink::Sink;
use crate::support::smtp::Reply;

const JANE: &str = "jane@acme.test";
const ZONE: &str = "partner TXT \"v=spf1 ip4:127.0.0.5 -all\"\nwith-mx MX 10 mail.with-mx.test.\n\
    with-address AAAA 2001:db8::1\nnull MX 0 .\nmx.isp A 192.0.2.7";

/// A node that serves `acme.test` and `bravo.test`.
fn relay() -> (Node, Sink, NameServer) {
    let listed = "2.0.0.127 A 127.0.0.2\n5.0.0.127 A 127.0.0.2\n6.0.0.127 A 127.0.0.2";
    let names = "7 PTR mx.isp.test.\n8 PTR forged.isp.test.";
    let zones = [("test", ZONE), ("block.test", listed), ("2.0.192.in-addr.arpa", names)];
    let dns = NameServer::start(Software::Bind, &zones);
    let node = Node::with(&Setup { dns: Some(dns.address()), ..Setup::default() });
    let server = Sink::start();
    node.serve("acme.test", &server.route());
    node.serve("bravo.test", &server.route());
    (node, server, dns)
}

fn rcpt(node: &Node, client: &str, from: &str, to: &str) -> Reply {
    client_from(node, client).envelope(from, &[to]).pop().unwrap()
}

#[test]
fn the_most_specific_rule_of_each_kind_decides_and_a_domain_comes_first() {
    let (node, _server, _dns) = relay();
    let blocked = ["spam.test", "*.spam.test", "joe@Bücher.test", "127.0.1.0/24", "partner.test"];
    node.admin(&[&["sender", "block"], &blocked[..]].concat());
    node.admin(&["sender", "allow", "boss@spam.test", "127.0.1.7"]);
    node.admin(&["domain", "set", "bravo.test", "--allow-sender", "partner.test"]);
    node.admin(&["domain", "set", "bravo.test", "--block-sender", "*.bücher.test"]);
    for (client, from, to, code) in [
        ("127.0.0.1", "a@SPAM.test", JANE, 550),
        ("127.0.0.1", "a@x.y.spam.test", JANE, 550),
        ("127.0.0.1", "a@nospam.test", JANE, 250),
        ("127.0.0.1", "boss@spam.test", JANE, 250),
        ("127.0.0.1", "\"joe+shop\"@xn--bcher-kva.test", JANE, 550),
        ("127.0.0.1", "a@spam.test", "postmaster@acme.test", 250),
        ("127.0.1.8", "", JANE, 550),
        ("127.0.1.8", "boss@spam.test", JANE, 550),
        ("127.0.1.7", "a@nospam.test", JANE, 250),
        ("127.0.1.7", "a@spam.test", JANE, 550),
        ("127.0.1.7", "a@x.xn--bcher-kva.test", "joe@bravo.test", 550),
        // Only the client at 127.0.0.5 passes SPF, and only bravo.test allows the sender.
        ("127.0.0.5", "a@partner.test", "joe@bravo.test", 250),
        ("127.0.0.6", "a@partner.test", "joe@bravo.test", 550),
        ("127.0.0.5", "a@partner.test", JANE, 550),
    ] {
        let reply = rcpt(&node, client, from, to);
        assert_eq!(reply.code, code, "{client} {from} {to}: {reply:?}");
    }

    node.admin(&["sender", "block", "client:*.isp.test"]);
    let check = |client| node.json(&["explain", "rcpt", JANE, "--client", client])["check"].clone();
    assert_eq!(check("192.0.2.7"), "fleet_blocked_client");
    assert_eq!(check("192.0.2.8"), "all", "its name does not lead back to it");
}

#[test]
fn a_forged_sender_is_not_exempt_from_dns_lists() {
    let (node, _server, _dns) = relay();
    node.admin(&["settings", "set", "filter.dns_lists", "block.test"]);
    assert_eq!(rcpt(&node, "127.0.0.5", "a@partner.test", JANE).code, 550);
    node.admin(&["sender", "allow", "partner.test"]);
    assert_eq!(rcpt(&node, "127.0.0.5", "a@partner.test", JANE).code, 250);
    assert!(rcpt(&node, "127.0.0.6", "a@partner.test", JANE).line().contains("is listed"));
}

#[test]
fn a_blocked_author_is_rejected_only_for_the_recipients_that_block_it() {
    let (node, _server, _dns) = relay();
    node.admin(&["domain", "set", "acme.test", "--block-sender", "shop.test"]);
    let send = |to: &str, header: &str| {
        let text = format!("{header}\r\n\r\nFrom: a@shop.test\r\n");
        node.client().deliver("bounces@mailer.test", &[to], text.as_bytes()).code
    };
    let long = format!("From: {}<a@shop.test>", "=?utf-8?B?w6TDpMOkw6TDpMOk?=\r\n ".repeat(30));
    for header in
        ["FROM : Shop <a@Shop.test>", "From: a@b.test\r\nFrom: b@b.test, a@shop.test", &long]
    {
        assert_eq!(send(JANE, header), 550, "{header}");
        assert_eq!(send("joe@bravo.test", header), 250);
        assert_eq!(send("postmaster@acme.test", header), 250);
    }
    assert_eq!(send(JANE, "From: \"a@shop.test\" <a@b.test>\r\nReply-To: a@shop.test"), 250);
    let codes = |to: &[&str]| {
        node.client().envelope("a@b.test", to)[1..].iter().map(|r| r.code).collect::<Vec<_>>()
    };
    assert_eq!(codes(&[JANE, "joe@bravo.test", "postmaster@acme.test"]), [250, 452, 250]);
    assert_eq!(codes(&["joe@bravo.test", JANE]), [250, 452]);

    node.admin(&["domain", "set", "acme.test", "--forget-sender", "shop.test"]);
    node.admin(&["sender", "block", "shop.test"]);
    assert_eq!(codes(&[JANE, "joe@bravo.test"]), [250, 250]);
    assert_eq!(send("joe@bravo.test", "From: a@shop.test"), 550);
}

#[test]
fn a_sender_needs_a_domain_that_can_receive_mail_if_the_setting_demands_it() {
    let (node, _server, mut dns) = relay();
    let reply = |from: &str| rcpt(&node, "127.0.0.1", from, JANE);
    assert_eq!(reply("a@missing.test").code, 250);
    node.admin(&["settings", "set", "sender.unknown_domain", "defer"]);
    assert!(reply("a@missing.test").is(450, "4.1.8"));
    node.admin(&["settings", "set", "sender.unknown_domain", "reject"]);
    node.admin(&["sender", "allow", "scanner.test"]);
    for from in ["", "a@with-mx.test", "a@with-address.test", "a@[192.0.2.1]", "a@scanner.test"] {
        assert_eq!(reply(from).code, 250, "{from}");
    }
    assert!(reply("a@missing.test").is(550, "5.1.8") && reply("a@partner.test").is(550, "5.1.8"));
    assert!(reply("a@null.test").is(550, "5.7.27"));
    assert_eq!(rcpt(&node, "127.0.0.1", "a@missing.test", "postmaster@acme.test").code, 250);
    dns.stop();
    assert!(reply("a@not-cached.test").is(450, "4.1.8"));
}
