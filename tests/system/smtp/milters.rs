//! Real milters behind Postfix and behind a node: the same mail has the same outcome.

use std::net::SocketAddr;

use crate::support::filters::Milter;
use crate::support::node::{Node, Setup};
use crate::support::postfix::Postfix;
use crate::support::sink::Sink;
use crate::support::smtp::{Smtp, stuffed};
use crate::support::{SOON, dns, eventually, scratch};

const HEADER: &str = "Received: by first.test\r\nX-Test: 1\r\nFrom: <a@elsewhere.test>\r\n\
    Authentication-Results: forged.test; dkim=pass\r\nX-Test:  2\r\nSubject: one\r\n two\r\n\
    Authentication-Results: honest.test; dkim=pass\r\nX-Test: 3\r\n";

/// Postfix and a node with the same milters and the same next server.
struct Relays {
    postfix: Postfix,
    node: Node,
    server: Sink,
    _dns: dns::NameServer,
}

/// A message to send.
#[derive(Debug, Clone, Copy)]
struct Mail<'a> {
    helo: &'a str,
    /// The local part of the sender.
    from: &'a str,
    /// The local parts of the recipients.
    to: &'a [&'a str],
    /// The parameters of MAIL and of RCPT.
    parameters: (&'a str, &'a str),
    header: &'a str,
    body: &'a str,
}

const MAIL: Mail<'static> = Mail {
    helo: "client.test",
    from: "plain",
    to: &["jane"],
    parameters: ("", ""),
    header: HEADER,
    body: ".dot\r\nhello\r\n",
};

/// What the sender and the customer observe.
#[derive(Debug, Default, PartialEq, Eq)]
struct Outcome {
    /// The codes of the deciding reply for each recipient.
    replies: Vec<String>,
    /// The sender and the recipients of the delivered message.
    envelope: Vec<String>,
    /// Its lines. The relay's own Received field is one word, and a node's results are left out.
    text: Vec<String>,
}

impl Relays {
    fn start(milters: &[&Milter]) -> Self {
        let server = Sink::start();
        let milters: Vec<String> =
            milters.iter().map(|one| format!("inet:{}", one.address)).collect();
        let postfix = Postfix::that_filters("acme.test", &milters.join(", "), server.address());
        let _dns = dns::NameServer::start(dns::Software::Bind, &[("test", "")]);
        let node = Node::with(&Setup { dns: Some(_dns.address()), ..Setup::default() });
        node.serve("acme.test", &server.route());
        node.admin(&["settings", "set", "filter.timeout", "60s"]);
        node.admin(&["settings", "set", "filter.milters", &milters.join(", ")]);
        Self { postfix, node, server, _dns }
    }

    /// The outcome, which must be the same behind both.
    fn compare(&self, mail: Mail<'_>) -> Outcome {
        let (theirs, _) = self.send(self.postfix.address(), mail);
        let (ours, results) = self.send(self.node.smtp(), mail);
        let Mail { helo, from, to, .. } = mail;
        assert_eq!(ours, theirs, "left: mxfleet, right: Postfix; {helo} {from} {to:?}");
        assert_eq!(results, usize::from(!ours.text.is_empty()), "our results stay: {from}");
        ours
    }

    /// The outcome, and the number of fields with the results of a node.
    fn send(&self, relay: SocketAddr, mail: Mail<'_>) -> (Outcome, usize) {
        let before = self.server.count();
        let mut outcome = Outcome { replies: replies(relay, mail), ..Outcome::default() };
        if !outcome.replies.iter().any(|reply| reply == "250") {
            return (outcome, 0);
        }
        let received = self.server.await_count(before + 1, SOON).remove(before);
        outcome.envelope = received.to().into_iter().map(str::to_owned).collect();
        outcome.envelope.sort();
        outcome.envelope.insert(0, received.from().to_owned());
        let text = String::from_utf8_lossy(&received.text);
        let (text, mut results) = (text.replace("\r\n\t", "\n\t").replace("\r\n ", "\n "), 0);
        for line in text.split("\r\n") {
            if line.starts_with("Authentication-Results:") && line.contains("\tspf=") {
                results += 1;
            } else {
                let is_own = line.starts_with("Received: from ");
                outcome.text.push(if is_own { "Received" } else { line }.to_owned());
            }
        }
        (outcome, results)
    }
}

/// The deciding reply for each recipient. A node gives at RCPT what Postfix gives at EHLO or MAIL.
fn replies(relay: SocketAddr, mail: Mail<'_>) -> Vec<String> {
    let Mail { helo, from, to, parameters: (of_mail, of_rcpt), header, body } = mail;
    let mut client = Smtp::connect(relay);
    client.command(&format!("EHLO {helo}"));
    let first = client.command(&format!("MAIL FROM:<{from}@elsewhere.test>{of_mail}"));
    let rcpt = |to| match first.code {
        250 => client.command(&format!("RCPT TO:<{to}@acme.test>{of_rcpt}")),
        _ => first.clone(),
    };
    let replies: Vec<_> = to.iter().map(rcpt).collect();
    let mut last = client.command("DATA");
    if last.code == 354 {
        client.send(&stuffed(format!("{header}\r\n{body}").as_bytes()));
        last = client.command(".");
    }
    let deciding = replies.iter().map(|reply| if reply.code == 250 { &last } else { reply });
    let codes = deciding.map(|reply| match reply.code {
        250 => "250".to_owned(),
        code => format!("{code} {}", reply.text.split(' ').next().unwrap()),
    });
    codes.collect()
}

#[test]
fn each_verdict_of_libmilter_has_the_same_outcome_as_in_postfix() {
    let folder = scratch();
    let milter = Milter::scripted(folder.path(), "first");
    let relays = Relays::start(&[&milter]);
    for (verdict, reply) in [("reject", "550 5.7.1"), ("tempfail", "451 4.7.1"), ("accept", "250")]
    {
        let helo = &format!("helo.{verdict}.test");
        assert_eq!(relays.compare(Mail { helo, ..MAIL }).replies, [reply]);
        for step in ["mail", "data", "header", "eoh", "body", "eom"] {
            let from = &format!("{step}.{verdict}");
            assert_eq!(relays.compare(Mail { from, ..MAIL }).replies, [reply], "{from}");
        }
        for to in [&[verdict][..], &[verdict, "jane"], &["jane", verdict, "joe"]] {
            relays.compare(Mail { to, from: "envelope", ..MAIL });
        }
    }
    assert_eq!(relays.compare(Mail { from: "reply", ..MAIL }).replies, ["451 4.7.2"]);
    let outcome = relays.compare(Mail { to: &["reply", "jane"], ..MAIL });
    assert_eq!(outcome.replies, ["553 5.1.3", "250"]);
    assert_eq!(outcome.envelope[1..], ["jane@acme.test"]);
    // The deliberate differences: Postfix replies 250, and delivers nothing.
    for from in ["mail.discard", "eom.discard", "quarantine", "delrcpt"] {
        assert_eq!(replies(relays.postfix.address(), Mail { from, ..MAIL }), ["250"], "{from}");
        assert_eq!(replies(relays.node.smtp(), Mail { from, ..MAIL }), ["550 5.7.1"], "{from}");
    }
}

#[test]
fn each_change_of_libmilter_has_the_same_outcome_as_in_postfix() {
    let folder = scratch();
    let milters = ["first", "second"].map(|role| Milter::scripted(folder.path(), role));
    let relays = Relays::start(&milters.each_ref());
    let seen = "X-Seen: 127.0.0.1\n\tNone";
    let actions = "add top second fourth beyond change zero missing remove received subject \
        results body from addrcpt addnever-delrcpt progress-add macros remove-remove top-change \
        top-received remove-fourth-change add-top-second-fourth-missing-subject-body";
    for from in actions.split(' ') {
        let text = relays.compare(Mail { from, ..MAIL }).text;
        assert!(text.iter().any(|line| line.starts_with(seen)), "{from}: {text:?}");
    }
    // This is larger than what the spool keeps in memory.
    let body = &format!(".{}\r\n", "x".repeat(70)).repeat(4000);
    for from in ["skip", "chunks", "top-fourth-add", "remove-add", "body"] {
        relays.compare(Mail { from, body, ..MAIL });
    }
    let parameters = (" SIZE=300 BODY=8BITMIME RET=HDRS ENVID=a", " NOTIFY=NEVER ORCPT=rfc822;b");
    let outcome = relays.compare(Mail { from: "envelope", parameters, ..MAIL });
    assert!(outcome.text.iter().any(|line| line.contains("'SIZE=300'")), "{outcome:?}");
}

#[test]
fn opendkim_removes_the_forged_results_and_cannot_be_switched_off() {
    let folder = scratch();
    let milter = Milter::opendkim(folder.path(), "elsewhere.test");
    let relays = Relays::start(&[&milter]);
    let text = relays.compare(MAIL).text.join("\n");
    assert!(text.contains("honest.test") && !text.contains("forged.test"), "{text}");
    let header = &format!(
        "DKIM-Signature: v=1; a=rsa-sha256; d=elsewhere.test; s=s; h=from;\r\n \
         bh={}=;\r\n b={}=\r\n{HEADER}",
        "A".repeat(43),
        "A".repeat(171)
    );
    // OpenDKIM answers "try later" to a header of more than 64 KiB.
    let long = format!("X-Filler: {}\r\n", "x".repeat(900)).repeat(80) + header;
    for _ in 0..4 {
        assert_eq!(relays.compare(Mail { header: &long, ..MAIL }).replies, ["451 4.7.1"]);
    }
    assert!(relays.compare(Mail { header, ..MAIL }).replies[0].starts_with("550"));
}

#[test]
fn clients_that_keep_their_sessions_open_do_not_exhaust_a_milter() {
    let folder = scratch();
    let mut milter = Milter::scripted(folder.path(), "first");
    let limits = vec![("milter_idle_sessions_max", "3".to_owned())];
    let (server, node) = (Sink::start(), Node::with(&Setup { limits, ..Setup::default() }));
    node.serve("acme.test", &server.route());
    node.admin(&["settings", "set", "filter.timeout", "60s"]);
    node.admin(&["settings", "set", "filter.milters", &milter.address.to_string()]);
    let begin = |to| {
        let mut client = node.client();
        let replies = client.envelope("eom.reject@elsewhere.test", &[to]);
        (client, replies[1].code)
    };
    let (_stranger, code) = begin("jane@other.test");
    assert!(code >= 500 && milter.connections() == 0, "our own rejection costs no connection");
    let mut clients: Vec<_> = (0..30).map(|_| begin("jane@acme.test")).collect();
    eventually("the limit", SOON, || milter.connections() == 3);
    assert_eq!(replies(node.smtp(), MAIL), ["250"]);
    milter.restart();
    for (client, code) in &mut clients {
        assert_eq!((*code, client.command("DATA").code), (250, 354));
        assert_eq!(client.command("Subject: x\r\n\r\n.").code, 550, "the milter has decided");
    }
    eventually("closed connections", SOON, || milter.connections() == 0);
}
