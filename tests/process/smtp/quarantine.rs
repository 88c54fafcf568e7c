//! Mail that is rejected after its text can be found and released.

use crate::support::SOON;
use crate::support::fixtures::customer_page::{post, see};
use crate::support::fixtures::quarantine::{await_quarantined, page_of, quarantined, spam_filter};
use crate::support::fleet::assert_fails;
use crate::support::node::Node;
use crate::support::sink::Sink;

const JANE: &str = "jane@acme.test";
const BOB: &str = "bob@bolt.test";

fn relay() -> (Node, Sink) {
    let (node, sink) = (Node::start(), Sink::start());
    node.serve("acme.test", &sink.route());
    node.serve("bolt.test", &sink.route());
    node.admin(&["settings", "set", "filter.rspamd", &spam_filter()]);
    (node, sink)
}

fn send(node: &Node, author: &str, to: &[&str], subject: &str, body: &str) -> u16 {
    let header = format!("From: {author}\r\nMessage-ID: <1.{author}>\r\nSubject: {subject}");
    let text = format!("{header}\r\n\r\n{body}\r\n");
    node.client().deliver("bounce@mailer.test", to, text.as_bytes()).code
}

#[test]
fn a_rejected_message_is_traced_survives_a_restart_and_is_released_once() {
    let (mut node, sink) = relay();
    let body = format!("{}spam", ".a line with a dot\r\n".repeat(60_000));
    assert_eq!(send(&node, "billing@shop.test", &[JANE], "Invoice", &body), 550);
    let id = await_quarantined(&node, "billing@shop.test");
    for search in [["--from", "billing@shop.test"], ["--message-id", "1.billing@shop.test"]] {
        let found = node.admin(&[&["trace", "--status", "rejected"], &search[..]].concat());
        assert!(
            [&id, "127.0.0.1", "17.5", "as spam"].iter().all(|it| found.contains(it)),
            "{found}"
        );
    }
    node.restart();
    let summary = node.json(&["queue", "summary"]);
    assert_eq!(["messages", "kept", "quarantined"].map(|key| summary[key].clone()), [0, 0, 1]);
    assert_eq!(node.json(&["queue", "retry", "--failed"])["changed"], 0);
    assert_fails(&node.try_admin(&["queue", "retry", "--quarantined"]), "--all");
    assert_fails(
        &node.try_admin(&["queue", "retry", "--failed", &id]),
        "not among the failed mail",
    );
    let allow = node.try_admin(&["queue", "retry", "--quarantined", "--allow", &id]);
    assert_fails(&allow, "neither SPF nor DKIM");

    node.admin(&["queue", "retry", "--quarantined", &id]);
    let text = String::from_utf8(sink.await_count(1, SOON).remove(0).text).unwrap();
    assert!(text.contains("\nX-Spam-Status: No, released from the quarantine\r\n"));
    assert!(text.ends_with(&format!("{body}\r\n")));
    assert_fails(&node.try_admin(&["queue", "retry", "--quarantined", &id]), "released as message");
    assert!(node.admin(&["trace", &id]).contains("mx1 received message"));
}

#[test]
fn a_customer_releases_only_its_own_mail_and_no_malware() {
    let (node, sink) = relay();
    let hostile = format!("=?utf-8?q?<b>=1B[2J=E2=80=AE?= {}", "x".repeat(500));
    assert_eq!(send(&node, "both@shop.test", &[JANE, BOB], &hostile, "spam"), 550);
    // The rule rejects this one before Rspamd has its turn.
    node.admin(&["domain", "set", "acme.test", "--block-sender", "evil.test"]);
    assert_eq!(send(&node, "x@evil.test", &[JANE], "Open me", "virus"), 550);
    let [both, virus] =
        ["both@shop.test", "x@evil.test"].map(|from| await_quarantined(&node, from));
    let (acme, bolt) = (page_of(&node, "acme"), page_of(&node, "bolt"));
    let shown = see(&node, &bolt);
    assert!(shown.contains("&lt;b&gt;?[2J? xxx") && shown.contains("xxx...<"), "{shown}");
    assert!(!shown.contains(JANE) && !shown.contains("Open me"));
    let release = |page, id, to| post(&node, page, &format!("id={id}&recipient={to}")).0;
    assert_eq!([release(&bolt, &both, JANE), release(&bolt, &virus, JANE)], [404, 404]);
    assert_eq!([release(&acme, &virus, JANE), release(&bolt, &both, BOB)], [409, 303]);
    assert_eq!(sink.await_count(1, SOON)[0].to(), [BOB]);
    let all = node.json(&["queue", "retry", "--quarantined", "--all"]);
    assert_eq!([&all["changed"], &all["unchanged"]], [1, 1]);
    assert_eq!(node.json(&["queue", "retry", "--quarantined", &virus])["changed"], 1);
    sink.await_count(3, SOON);
}

#[test]
fn the_quarantine_can_be_turned_off_and_erased() {
    let (node, _sink) = relay();
    node.admin(&["settings", "set", "filter.quarantine", "off"]);
    node.admin(&["domain", "set", "bolt.test", "--quarantine", "on"]);
    send(&node, "a@shop.test", &[JANE], "One", "spam");
    send(&node, "b@shop.test", &[JANE, BOB], "About Ann@Partner.test", "spam");
    send(&node, "c@shop.test", &[BOB], "Three", "spam");
    let last = await_quarantined(&node, "c@shop.test");
    assert_eq!([JANE, BOB].map(|to| quarantined(&node, &["--to", to]).len()), [0, 2]);
    node.admin(&["forget", "ann@partner.test", "--yes"]);
    assert_eq!(quarantined(&node, &[]).len(), 1);
    // The erasure does not wait for the message to be listed.
    send(&node, "d@shop.test", &[BOB], "Four", "spam");
    assert!(
        node.admin(&["--output", "json", "forget", "d@shop.test", "--yes"]).contains("\"kept\": 1")
    );
    node.admin(&["queue", "delete", "--quarantined", &last]);
    assert_eq!(node.json(&["queue", "summary"])["quarantined"], 0);
}

#[test]
fn a_decoded_name_adds_no_line_to_the_trace_and_turns_no_text() {
    let (node, _sink) = relay();
    let author = "=?utf-8?Q?Ann=0AForged:_yes=E2=80=AE?= <ann@partner.test>";
    assert_eq!(send(&node, author, &[JANE], "x", "spam"), 550);
    let id = await_quarantined(&node, "ann@partner.test");
    let history = || String::from_utf8(node.try_admin(&["--output", "json", "trace", &id]).stdout);
    crate::support::eventually("the trace", SOON, || history().unwrap().contains("Forged"));
    assert!(history().unwrap().contains("Ann?Forged: yes? <"), "{:?}", history());
}
