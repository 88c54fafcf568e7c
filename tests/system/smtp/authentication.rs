//! SPF and DKIM are checked on acceptance, and forged results are removed.

use std::net::{SocketAddr, TcpListener};

use crate::support::dkim::Signer;
use crate::support::dns::{NameServer, Software};
use crate::support::message::{assert_same, without_first_field};
use crate::support::network::Network;
use crate::support::node::{Node, Setup};
use crate::support::sink::Sink;
use crate::support::smtp::Smtp;
use crate::support::{SOON, eventually, free_address, message};

const ZONE: (&str, &str) = ("acme.test", "@ TXT \"v=spf1 ip4:127.0.0.1 -all\"");

struct World {
    node: Node,
    sink: Sink,
    names: NameServer,
}

impl World {
    fn new() -> Self {
        Self::with(&[ZONE])
    }

    fn with(zones: &[(&str, &str)]) -> Self {
        let names = NameServer::start(Software::Bind, zones);
        let node = Node::with(&Setup { dns: Some(names.address()), ..Setup::default() });
        let sink = Sink::start();
        node.serve("acme.test", &sink.route());
        node.serve("bravo.test", &sink.route());
        Self { node, sink, names }
    }

    /// The message as it arrives, sent by this sender.
    fn relayed(&self, from: &str, text: &[u8]) -> Vec<u8> {
        let before = self.sink.count();
        let reply = self.node.client().deliver(from, &["user@bravo.test"], text);
        assert_eq!(reply.code, 250, "{reply:?}");
        self.sink.await_count(before + 1, SOON).pop().unwrap().text
    }
}

#[test]
fn authentication_results_precede_the_trace_and_the_rest_is_unchanged() {
    let world = World::new();
    // This also omits DMARC, because the name server has no zone for the author's domain.
    world.node.admin(&["settings", "set", "filter.authentication", "needed"]);
    for bytes in [700, 300_000] {
        let text = message::text(1, bytes);
        let relayed = world.relayed("user@acme.test", &text);
        let results = "Authentication-Results: mx1.relay.example;\r\n\
                       \tspf=pass smtp.mailfrom=acme.test;\r\n\tdkim=none\r\nReceived: ";
        assert!(relayed.starts_with(results.as_bytes()), "{}", message::start(&relayed));
        let below = without_first_field(without_first_field(&relayed));
        assert_same("the message", below, &text);
    }
    assert_eq!(
        world.node.metric("mxfleet_authentication_checks_total{method=\"spf\",result=\"pass\"}"),
        2.0
    );
}

#[test]
fn the_trace_names_a_client_that_dns_confirms() {
    let network = Network::of(0);
    let ip = network.here();
    let [a, b, c, d] = ip.octets();
    let reverse = format!("{c}.{b}.{a}.in-addr.arpa");
    let zones = [
        ("client.test", format!("out A {ip}")),
        (reverse.as_str(), format!("{d} PTR out.client.test.")),
    ];
    let zones = zones.each_ref().map(|(name, records)| (*name, records.as_str()));
    let names = NameServer::start(Software::Bind, &zones);
    let port = TcpListener::bind((ip, 0)).unwrap().local_addr().unwrap().port();
    let server = SocketAddr::from((ip, port));
    let listen = vec![free_address(), server];
    let node = Node::with(&Setup { dns: Some(names.address()), listen, ..Setup::default() });
    let sink = Sink::start();
    node.serve("acme.test", &sink.route());
    let text = message::text(1, 700);
    let reply = Smtp::greeted(server).deliver("a@client.test", &["user@acme.test"], &text);
    assert_eq!(reply.code, 250, "{reply:?}");
    let received = sink.await_count(1, SOON).pop().unwrap().text;
    let received = String::from_utf8(received).unwrap();
    let expected = format!("Received: from client.test (out.client.test [{ip}])\r\n");
    assert!(received.contains(&expected), "{received}");
}

#[test]
fn operators_can_restrict_authentication_to_senders_that_may_get_bounces() {
    let world = World::new();
    for (mail, results) in [("all", "\r\n\tspf="), ("needed", " none\r\nReceived: ")] {
        let field = format!("Authentication-Results: mx1.relay.example;{results}");
        world.node.admin(&["settings", "set", "filter.authentication", mail]);
        for from in ["stranger@client.test", ""] {
            let text = message::text(2, 700);
            let relayed = world.relayed(from, &text);
            assert!(relayed.starts_with(field.as_bytes()), "{}", message::start(&relayed));
            assert_same("the message", message::below_trace(&relayed), &text);
        }
    }
}

#[test]
fn forged_authentication_results_are_removed() {
    let world = World::new();
    let head = "Received: from a by b; date\r\nAuthentication-Results: other.test; spf=fail\r\n";
    let forged = "authentication-results: (hi) MX1.relay.example;\r\n\tdkim=pass\r\n";
    let rest = "Subject: x\r\n\r\nAuthentication-Results: mx1.relay.example; body\r\n.dot\r\n";
    let text = format!("{forged}{head}{forged}{rest}");
    let relayed = world.relayed("stranger@client.test", text.as_bytes());
    let expected = format!("{head}{rest}");
    assert_same("the message", message::below_trace(&relayed), expected.as_bytes());
}

const HEADER: &str = "From: A Sender <a@acme.test>\r\nTo: user@bravo.test\r\n\
    Subject: one \r\n\t two\r\nCc: a@x.test\r\nCC: b@x.test\r\n\
    Date: Tue, 1 Dec 2026 10:00:00 +0000\r\n\r\n";

/// Our field, unfolded.
fn results(relayed: &[u8]) -> String {
    let field = &relayed[..relayed.len() - without_first_field(relayed).len()];
    String::from_utf8_lossy(field).replace("\r\n\t", " ")
}

/// Each body passes with the signatures of a program, and fails after a change.
fn verify_signatures(kind: &'static str, sign: fn(&Signer, &str, &str, &str) -> String) {
    let signer = Signer::new(kind);
    let zone = format!("{}\n_dmarc TXT \"v=DMARC1; p=reject\"", signer.record());
    let world = World::with(&[("acme.test", &zone)]);
    let bodies = ["", "</html>\r\n    \r\n\t\r\n", "\r\n.\r\n  a \t b \r\n \r\n..Grüße\r\n\r\n"];
    for (body, form) in bodies.iter().flat_map(|body| [(body, "simple"), (body, "relaxed")]) {
        let signed = sign(&signer, "acme.test", form, &format!("{HEADER}{body}"));
        let changed = [signed.replace("\t two", "\t too"), format!("{signed}more\r\n")];
        for (text, result) in [(&signed, "pass"), (&changed[0], "fail"), (&changed[1], "fail")] {
            let found = results(&world.relayed("a@acme.test", text.as_bytes()));
            let expected = format!("dkim={result} header.d=acme.test; dmarc={result} (p=reject)");
            assert!(found.contains(&expected), "{found}{text}");
        }
    }
}

#[test]
fn signatures_of_dkimpy_are_verified() {
    verify_signatures("rsa", Signer::by_dkimpy);
    verify_signatures("ed25519", Signer::by_dkimpy);
}

#[test]
fn signatures_of_opendkim_are_verified() {
    verify_signatures("rsa", Signer::by_opendkim);
}

#[test]
fn our_own_changes_do_not_make_a_signature_fail_here() {
    let signer = Signer::new("rsa");
    let world = World::with(&[("acme.test", &signer.record())]);
    // The test mode of OpenDKIM cannot read a NUL.
    let signed = signer.by_dkimpy("acme.test", "relaxed", &format!("{HEADER}a\0b\r\n"));
    assert!(results(&world.relayed("a@acme.test", signed.as_bytes())).contains("dkim=pass"));
    let text = format!("Received-SPF: pass\r\n{HEADER}hello\r\n");
    let signed = signer.by_opendkim("acme.test", "relaxed", &text);
    assert_eq!(signed.matches("Received-SPF").count(), 2, "{signed}");
    let relayed = world.relayed("a@acme.test", signed.as_bytes());
    assert!(results(&relayed).contains("dkim=pass"), "{}", results(&relayed));
    assert!(!String::from_utf8_lossy(&relayed).contains("Received-SPF: pass"));
    // This line would begin the body that the recipient sees.
    let changed = signed.replacen("\r\n\r\n", "\r\nsend money\r\n\r\n", 1);
    assert!(results(&world.relayed("a@acme.test", changed.as_bytes())).contains("dkim=fail"));
}

#[test]
fn a_bounce_gets_results_whatever_its_client_is_called() {
    let zone = format!("{}\n_dmarc TXT \"v=DMARC1; p=reject\"", ZONE.1);
    let world = World::with(&[("acme.test", &zone)]);
    let none = "spf=none; dkim=none; dmarc=fail (p=reject)";
    let cases =
        [("ACME.test.", "spf=pass smtp.helo=acme.test "), ("[192.0.2.7]", none), ("a..b", none)];
    for (sent, (helo, expected)) in cases.into_iter().enumerate() {
        let mut client = Smtp::connect(world.node.smtp());
        assert_eq!(client.command(&format!("EHLO {helo}")).code, 250);
        assert_eq!(client.deliver("", &["user@bravo.test"], HEADER.as_bytes()).code, 250);
        let found = results(&world.sink.await_count(sent + 1, SOON).pop().unwrap().text);
        assert!(found.contains(expected), "{helo}: {found}");
    }
}

#[test]
fn results_are_temporary_errors_while_the_name_servers_are_down() {
    let world = World::new();
    let relay = || results(&world.relayed("a@acme.test", HEADER.as_bytes()));
    world.names.signal("STOP");
    let first = relay();
    let log = || std::fs::read_to_string(world.node.log()).unwrap();
    eventually("a warning", SOON, || log().contains("SPF, DKIM and DMARC report temperror"));
    for found in [first, relay()] {
        assert!(found.contains("spf=temperror") && found.contains("dmarc=temperror"), "{found}");
    }
    world.names.signal("CONT");
    eventually("results", SOON, || relay().contains("spf=pass"));
}
