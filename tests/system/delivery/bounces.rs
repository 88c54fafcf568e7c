//! Who gets a bounce, and what it contains. Postfix rejects the mail, BIND has the senders' SPF and
//! DKIM records, and Python parses the bounces.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::Value;

use crate::support::dkim::Signer;
use crate::support::dns::{NameServer, Software};
use crate::support::fixtures::bounces::{TEXT, rejecting};
use crate::support::node::{Node, Setup};
use crate::support::postfix::Postfix;
use crate::support::process::attempt_with;
use crate::support::sink::{Received, Sink};
use crate::support::{Rng, SOON, eventually};

const ALLOWED: &str = "@ TXT \"v=spf1 ip4:127.0.0.1 -all\"";
const DENIED: &str = "@ TXT \"v=spf1 -all\"";

/// Customers that send mail: acme.test (SPF), signed.test (DKIM only), closed.test (SPF fails).
/// bravo.test is a customer whose Postfix knows only `user`, and stranger.test is no customer but
/// has SPF and MX records.
struct World {
    node: Node,
    /// The mail server of the customers that send mail.
    writers: Sink,
    postfix: Postfix,
    signer: Signer,
    _names: NameServer,
}

impl World {
    fn new() -> Self {
        Self::with(&Setup::default())
    }

    fn with(setup: &Setup) -> Self {
        let (writers, signer) = (Sink::start(), Signer::new("ed25519"));
        let exchanger = format!("@ MX 10 mail\nmail A 127.0.0.1\n{ALLOWED}");
        let zones = [
            ("acme.test", ALLOWED),
            ("signed.test", &*signer.record()),
            ("closed.test", DENIED),
            ("stranger.test", &*exchanger),
        ];
        let names = NameServer::start(Software::Bind, &zones);
        let mx_port = writers.route().rsplit(':').next().unwrap().parse().unwrap();
        let (dns, mx_port) = (Some(names.address()), Some(mx_port));
        let node = Node::with(&Setup { dns, mx_port, ..setup.clone() });
        for domain in ["acme.test", "signed.test", "closed.test"] {
            node.serve(domain, &writers.route());
        }
        let postfix = Postfix::start("bravo.test", &["user"]);
        node.serve("bravo.test", &postfix.address().to_string());
        Self { node, writers, postfix, signer, _names: names }
    }

    fn send(&self, from: &str, to: &[&str], text: &str) {
        let reply = self.node.client().deliver(from, to, text.as_bytes());
        assert_eq!(reply.code, 250, "{reply:?}");
    }

    /// Whether this sender was notified, the oldest first, as `kind reason`.
    fn notified(&self, from: &str) -> Vec<String> {
        self.node.notifications(&["--from", from])
    }
}

/// A bounce, parsed by Python.
fn parsed(report: &Received) -> Value {
    const SCRIPT: &str = r#"
import email, email.policy, json, sys
m = email.message_from_bytes(sys.stdin.buffer.read(), policy=email.policy.SMTP)
def defects(part):
    yield from (str(d) for d in part.defects)
    if part.is_multipart():
        for inner in part.get_payload():
            yield from defects(inner)
parts = m.get_payload()
blocks = [dict(b.items()) for b in parts[1].get_payload()]
returned = parts[2]
if returned.get_content_type() == "message/rfc822":
    returned = returned.get_payload(0)
    header = dict(returned.items())
    body = returned.get_payload()
else:
    header, body = dict(email.message_from_string(returned.get_payload()).items()), None
print(json.dumps({
    "type": m.get_content_type(), "report": m.get_param("report-type"),
    "to": m["To"], "from": m["From"], "auto": m["Auto-Submitted"], "id": m["Message-ID"],
    "date": str(m["Date"].datetime), "parts": [p.get_content_type() for p in parts],
    "words": parts[0].get_content(), "message": blocks[0], "recipients": blocks[1:],
    "header": header, "body": body, "defects": list(defects(m)),
}))
"#;
    let words = ["python3", "-c", SCRIPT].map(str::to_owned);
    let done = attempt_with(&words, &String::from_utf8(report.text.clone()).unwrap());
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    serde_json::from_slice(&done.stdout).unwrap()
}

fn recipients(report: &Value) -> Vec<&str> {
    let blocks = report["recipients"].as_array().unwrap();
    blocks.iter().map(|block| block["Final-Recipient"].as_str().unwrap()).collect()
}

#[test]
fn an_authenticated_customer_gets_one_bounce_that_another_parser_reads() {
    let world = World::new();
    let to = ["nobody@bravo.test", "user@bravo.test", "missing@bravo.test"];
    let mut client = world.node.client();
    client.command("MAIL FROM:<boss@acme.test> ENVID=id+2B1 RET=FULL");
    for address in to {
        client.command(&format!("RCPT TO:<{address}> ORCPT=rfc822;o+2B{address}"));
    }
    client.command("DATA");
    client.send(format!("{TEXT}.\r\n").as_bytes());
    assert_eq!(client.reply().code, 250);
    let report = world.writers.await_count(1, SOON).remove(0);
    assert!(report.mail.starts_with("<>"), "{report:?}");
    assert_eq!(report.to(), ["boss@acme.test"]);
    assert!(report.rcpt[0].contains("NOTIFY=NEVER"), "{report:?}");
    let read = parsed(&report);
    for (field, expected) in [
        ("type", "multipart/report"),
        ("report", "delivery-status"),
        ("to", "boss@acme.test"),
        ("auto", "auto-replied"),
    ] {
        assert!(read[field].as_str().unwrap().contains(expected), "{field}: {read}");
    }
    assert_eq!(read["defects"], serde_json::json!([]), "{read}");
    let parts = ["text/plain", "message/delivery-status", "message/rfc822"];
    assert_eq!(read["parts"], serde_json::json!(parts));
    let message = &read["message"];
    assert_eq!(message["Reporting-MTA"], "dns; mx1.relay.example");
    assert_eq!(message["Original-Envelope-Id"], "id+1");
    assert_eq!(recipients(&read), ["rfc822; nobody@bravo.test", "rfc822; missing@bravo.test"]);
    let first = &read["recipients"][0];
    assert_eq!(first["Original-Recipient"], "rfc822; o+nobody@bravo.test");
    assert_eq!((&first["Action"], &first["Status"]), (&"failed".into(), &"5.1.1".into()));
    let diagnostic = first["Diagnostic-Code"].as_str().unwrap();
    assert!(
        diagnostic.starts_with("smtp; 550 5.1.1 <nobody@bravo.test>: Recipient address"),
        "{diagnostic}"
    );
    assert!(read["words"].as_str().unwrap().contains("User unknown"), "{read}");
    assert_eq!(read["header"]["Message-ID"], "<1@acme.test>");
    assert!(read["body"].as_str().unwrap().contains("the body"));
    eventually("the good recipient's copy", SOON, || world.postfix.mailbox().count() == 1);
    world.node.await_empty_queue(SOON);
    assert_eq!(world.writers.count(), 1);
    assert_eq!(world.notified("boss@acme.test"), ["failed -", "failed -"]);
}

#[test]
fn unauthenticated_senders_get_no_bounce_and_the_trace_has_the_reason() {
    let world = World::new();
    for number in 0..50 {
        let (from, to) = (format!("s{}@client.test", number % 5), format!("u{number}@bravo.test"));
        world.send(&from, &[&to], TEXT);
    }
    world.send("boss@closed.test", &["nobody@bravo.test"], TEXT);
    world.send("boss@signed.test", &["nobody@bravo.test"], TEXT);
    world.send("", &["nobody@bravo.test"], TEXT);
    world.node.await_empty_queue(SOON);
    let strangers = (0..5).flat_map(|n| world.notified(&format!("s{n}@client.test")));
    let strangers: Vec<String> = strangers.collect();
    assert_eq!(strangers, vec!["failed not_authentic"; 50]);
    let log = world.node.await_log("from=<boss@closed.test>");
    let id = log.split(' ').nth(3).unwrap();
    let line = world.node.await_log(&format!("{id} to=<nobody@bravo.test>"));
    let why = ", no bounce: the sender passes neither SPF nor DKIM)";
    assert!(line.contains("status=bounced (550 5.1.1 ") && line.ends_with(why), "{line}");
    for (from, because) in [
        ("boss@closed.test", "not_authentic"),
        ("boss@signed.test", "not_authentic"),
        ("", "null_sender"),
    ] {
        assert_eq!(world.notified(from), [format!("failed {because}")], "{from}");
    }
    let series = |because| {
        let labels = format!("kind=\"failed\",outcome=\"suppressed\",reason=\"{because}\"");
        world.node.metric(&format!("mxfleet_dsns_total{{{labels}}}"))
    };
    assert_eq!((series("not_a_customer"), series("not_authentic")), (0.0, 52.0));
    // A DKIM signature authenticates the same sender.
    world.send(
        "boss@signed.test",
        &["x@bravo.test"],
        &world.signer.by_dkimpy("signed.test", "relaxed", TEXT),
    );
    let report = parsed(&world.writers.await_count(1, SOON).remove(0));
    assert_eq!(recipients(&report), ["rfc822; x@bravo.test"]);
    let sent = "mxfleet_dsns_total{kind=\"failed\",outcome=\"sent\",reason=\"\"}";
    world.node.await_empty_queue(SOON);
    assert_eq!((world.node.metric(sent), world.writers.count()), (1.0, 1));
}

#[test]
fn external_senders_get_bounces_with_headers_only_and_within_the_budget() {
    let world = World::new();
    world.node.admin(&["settings", "set", "bounce.non_customer", "suppress"]);
    world.send("other@stranger.test", &["nobody@bravo.test"], TEXT);
    world.node.await_empty_queue(SOON);
    assert_eq!(world.notified("other@stranger.test"), ["failed not_a_customer"]);
    world.node.admin(&["settings", "set", "bounce.non_customer", "verified"]);
    world.node.admin(&["settings", "set", "bounce.budget", "2/1h"]);
    let mut client = world.node.client();
    for _ in 0..3 {
        client.command("MAIL FROM:<someone@stranger.test> RET=FULL");
        client.command("RCPT TO:<nobody@bravo.test>");
        client.command("DATA");
        client.send(format!("{TEXT}.\r\n").as_bytes());
        assert_eq!(client.reply().code, 250);
    }
    world.send("someone@client.test", &["nobody@bravo.test"], TEXT);
    world.node.await_empty_queue(SOON);
    // They are delivered through the MX record of an external domain.
    let reports = world.writers.await_count(2, SOON);
    for report in &reports {
        assert_eq!(report.to(), ["someone@stranger.test"]);
        let read = parsed(report);
        assert_eq!(read["parts"][2], "text/rfc822-headers");
        assert_eq!(read["header"]["Subject"], "a question");
    }
    let mut notified = world.notified("someone@stranger.test");
    notified.sort();
    assert_eq!(notified, ["failed -", "failed -", "failed budget_spent"]);
    assert_eq!(world.notified("someone@client.test"), ["failed not_authentic"]);
    let bad = world.node.try_admin(&["settings", "set", "bounce.non_customer", "perhaps"]);
    assert!(String::from_utf8_lossy(&bad.stderr).contains("one of suppress, verified, send"));
}

#[test]
fn an_authenticated_external_sender_gets_a_bounce_when_its_mail_expires() {
    let world = World::new();
    world.node.serve("dead.test", &crate::support::free_address().to_string());
    world.node.admin(&["settings", "set", "queue.lifetime", "2s"]);
    // The sender is authenticated only when the message fails.
    world.send("someone@stranger.test", &["user@dead.test"], TEXT);
    world.send("someone@client.test", &["user@dead.test"], TEXT);
    let report = parsed(&world.writers.await_count(1, SOON).remove(0));
    assert_eq!(recipients(&report), ["rfc822; user@dead.test"]);
    assert_eq!(report["recipients"][0]["Status"], "5.4.7");
    world.node.await_empty_queue(SOON);
    assert_eq!(world.notified("someone@stranger.test"), ["failed -"]);
    assert_eq!(world.notified("someone@client.test"), ["failed not_authentic"]);
}

#[test]
fn only_authenticated_senders_get_delay_notifications() {
    let world = World::new();
    world.node.serve("dead.test", &crate::support::free_address().to_string());
    world.node.admin(&["settings", "set", "queue.warn_after", "1s"]);
    for from in ["boss@closed.test", "clerk@acme.test", "someone@stranger.test"] {
        world.send(from, &["user@dead.test"], TEXT);
    }
    let report = parsed(&world.writers.await_count(2, SOON).remove(0));
    let block = &report["recipients"][0];
    assert_eq!((&block["Action"], &block["Status"]), (&"delayed".into(), &"4.4.1".into()));
    assert!(block["Will-Retry-Until"].is_string(), "{report}");
    assert_eq!(world.notified("clerk@acme.test"), ["delayed -"]);
    assert_eq!(world.notified("someone@stranger.test"), ["delayed -"]);
    assert_eq!(world.notified("boss@closed.test"), Vec::<String>::new());
}

#[test]
fn permanent_relay_rejections_notify_the_customer_and_authenticated_senders() {
    let world = World::new();
    world.node.admin(&["settings", "set", "incident.after", "1s"]);
    let (server, _) = rejecting("rcpt", "550 5.7.1 Client host blocked, call us");
    let contacts = ["--contact", "ops@blocked.test", "--contact", "it@stranger.test"];
    world.node.admin(&[&["customer", "add", "blocked"], &contacts[..]].concat());
    let route = server.route();
    world.node.admin(&[
        "domain",
        "add",
        "blocked.test",
        "--customer",
        "blocked",
        "--route",
        &route,
    ]);
    let senders = ["someone@stranger.test", "x@client.test", "boss@closed.test", ""];
    for from in senders {
        world.send(from, &["jane@blocked.test"], TEXT);
    }
    let notification = world.writers.await_count(1, SOON).remove(0);
    assert_eq!(notification.to(), ["it@stranger.test"], "the other contact is behind that server");
    let text = String::from_utf8(notification.text).unwrap();
    assert!(text.contains("550 5.7.1 Client host blocked, call us"), "{text}");
    assert!(world.node.queued() > 0, "the mail is kept");
    world.node.admin(&["settings", "set", "queue.lifetime", "1s"]);
    let bounce = world.writers.await_count(2, SOON).remove(1);
    assert_eq!(bounce.to(), ["someone@stranger.test"]);
    let read = parsed(&bounce);
    assert_eq!(read["recipients"][0]["Status"], "5.4.7");
    assert!(read["words"].as_str().unwrap().contains("Client host blocked"), "{read}");
    world.node.await_empty_queue(SOON);
    assert_eq!((world.writers.count(), server.count()), (2, 0), "nobody else gets anything");
    assert_eq!(world.notified("x@client.test"), ["failed not_authentic"]);
    let log = || std::fs::read_to_string(world.node.delivery_log()).unwrap();
    let ended = |status| log().lines().filter(|line| line.contains(status)).count();
    eventually("four bounced recipients, three of them without a bounce", SOON, || {
        (ended("status=bounced ("), ended(", no bounce: ")) == (4, 3)
    });
}

/// Number of kills while bounces are written.
const KILLS: usize = 10;

#[test]
fn kills_while_bouncing_neither_lose_nor_repeat_a_bounce() {
    let mut world = World::with(&Setup {
        limits: vec![("segment_bytes", "1048576".into()), ("disk_reserve_bytes", "1".into())],
        ..Setup::default()
    });
    let mut rng = Rng::new(7);
    let mut sent = BTreeSet::new();
    for round in 0..KILLS {
        let mut client = world.node.client();
        for number in 0..20 {
            let to = format!("r{round}n{number}@bravo.test");
            let reply = client.deliver("boss@acme.test", &[&to], TEXT.as_bytes());
            assert_eq!(reply.code, 250, "{reply:?}");
            sent.insert(format!("rfc822; {to}"));
        }
        // The delay before the kill is random.
        std::thread::sleep(Duration::from_millis(rng.roll() % 60));
        world.node.kill();
        world.node.restart();
    }
    world.node.await_empty_queue(Duration::from_secs(120));
    let mut bounces: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    world.writers.each(|report| {
        let text = String::from_utf8(report.text.clone()).unwrap();
        let field = |name: &str| {
            let lines = text.lines().filter(|line| line.starts_with(name));
            lines.map(|line| line[name.len()..].to_owned()).collect::<Vec<_>>()
        };
        let id = field("Message-ID: ").remove(0);
        for recipient in field("Final-Recipient: ") {
            bounces.entry(recipient).or_default().insert(id.clone());
        }
    });
    assert_eq!(
        bounces.keys().cloned().collect::<BTreeSet<_>>(),
        sent,
        "every sender gets a bounce"
    );
    let twice: Vec<_> = bounces.iter().filter(|(_, reports)| reports.len() > 1).collect();
    assert!(twice.is_empty(), "two bounces: {twice:?}");
}
