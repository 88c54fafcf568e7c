//! Address extensions and alias domains, with a real Postfix as the customer's server.

use serde_json::json;

use crate::support::dns::{NameServer, Software};
use crate::support::node::{Node, Setup};
use crate::support::postfix::Postfix;
use crate::support::sink::Sink;
use crate::support::smtp::Smtp;
use crate::support::{SOON, eventually};

const TEXT: &[u8] = b"Subject: hello\r\n\r\nhello\r\n";

fn rcpt(node: &Node, to: &str) -> String {
    node.client().envelope("a@sender.test", &[to])[1].line()
}

fn send(node: &Node, to: &[&str]) {
    let reply = node.client().deliver("a@sender.test", to, TEXT);
    assert_eq!(reply.code, 250, "{to:?}: {reply:?}");
}

fn set_list(node: &Node, domain: &str, list: &str) {
    let file = node.folder().join("list");
    std::fs::write(&file, list).unwrap();
    node.admin(&["domain", "set", domain, "--recipients", file.to_str().unwrap()]);
}

fn is_listed(node: &Node, address: &str) -> bool {
    node.json(&["blacklist", "show", address])["listed"] == true
}

#[test]
fn a_recipient_list_accepts_the_extensions_that_postfix_accepts() {
    let users = ["jane", "mary-ann", "only+this", "owner", "list", "mailer", "double"];
    let postfix = Postfix::with("acme.test", &users, "recipient_delimiter = +-\n");
    let node = Node::start();
    node.serve("acme.test", &postfix.address().to_string());
    node.admin(&["settings", "set", "recipient.delimiter", "+-"]);
    set_list(&node, "acme.test", &users.join("\n"));
    let locals = "jane jane+a JANE-a+b jane+ +jane janex nobody+a mary-ann mary-ann+a mary+a \
        only+this only+that only owner-jane owner+a list-request list+a-request list-requests \
        double-click";
    for local in locals.split(' ') {
        let to = format!("{local}@acme.test");
        let mut client = Smtp::greeted(postfix.address());
        let expected = client.envelope("a@sender.test", &[&to])[1].line();
        assert_eq!(rcpt(&node, &to)[..3], expected[..3], "{to}: {expected}");
    }
    node.admin(&["settings", "set", "recipient.delimiter", ""]);
    assert!(rcpt(&node, "jane+a@acme.test").starts_with("550 "));
}

#[test]
fn extensions_blacklist_only_a_mailbox_that_does_not_exist() {
    // This server has no extensions, except for one address.
    let postfix = Postfix::start("acme.test", &["jane", "sales+eu"]);
    let node = Node::start();
    node.serve("acme.test", &postfix.address().to_string());
    node.admin(&["settings", "set", "blacklist.threshold", "2"]);
    send(&node, &["sales+eu@acme.test"]);
    for to in ["jane+1", "jane+2", "jane+3", "jane+3", "sales+1"] {
        send(&node, &[&format!("{to}@acme.test")]);
        node.await_empty_queue(SOON);
    }
    eventually("the full address", SOON, || is_listed(&node, "jane+3@acme.test"));
    eventually("the callout for the mailbox", SOON, || {
        node.json(&["blacklist", "show", "sales@acme.test"])["last_check"]["accepted"] == false
    });
    send(&node, &["sales+2@acme.test"]);
    send(&node, &["sales+3@acme.test"]);
    eventually("the mailbox", SOON, || is_listed(&node, "sales@acme.test"));
    let listed = "550 5.7.1 <sales+4@acme.test>... too many failures for this recipient";
    assert_eq!(rcpt(&node, "sales+4@acme.test"), listed);
    eventually("the trust in the address that works", SOON, || {
        node.json(&["explain", "rcpt", "sales+eu@acme.test"])["accepted"] == true
    });
    assert_eq!(node.json(&["blacklist", "show", "jane@acme.test"])["rejections"], json!([]));
    send(&node, &["jane@acme.test", "jane+4@acme.test"]);
}

#[test]
fn mail_to_an_alias_is_delivered_to_its_target_and_keeps_the_original_address() {
    let (postfix, senders) = (Postfix::start("acme.test", &["jane"]), Sink::start());
    // Only a sender that passes SPF gets a bounce.
    let spf = "@ TXT \"v=spf1 ip4:127.0.0.1 -all\"";
    let names = NameServer::start(Software::Bind, &[("nut.test", spf)]);
    let node = Node::with(&Setup { dns: Some(names.address()), ..Setup::default() });
    node.serve("acme.test", &postfix.address().to_string());
    node.admin(&["domain", "add", "other.test", "--alias-of", "acme.test"]);
    set_list(&node, "acme.test", "jane");
    assert_eq!(rcpt(&node, "bob@other.test"), "550 5.1.1 <bob@other.test>... no such user here");
    let explained = node.json(&["explain", "rcpt", "jane+a@other.test"]);
    let found = ["domain", "recipient", "route"].map(|field| explained[field].clone());
    assert_eq!(found, ["other.test", "jane+a@acme.test", &postfix.address().to_string()]);

    send(&node, &["jane@other.test"]);
    let line = node.await_log("to=<jane@acme.test>, orig_to=<jane@other.test>, relay=");
    assert!(line.contains("status=sent"), "{line}");
    eventually("the mail", SOON, || postfix.mailbox().count() == 1);
    for to in ["jane@other.test", "jane@acme.test"] {
        let rows = node.json(&["trace", "--to", to])["rows"].clone();
        let found = [&rows[0]["to"], &rows[0]["orig_to"], &rows[1]];
        assert_eq!(found, [&json!("jane@acme.test"), &json!("jane@other.test"), &json!(null)]);
    }

    // Its own list replaces that of the target. The sender is in an alias domain, too.
    set_list(&node, "other.test", "*");
    node.serve("bolt.test", &senders.route());
    node.admin(&["domain", "add", "nut.test", "--alias-of", "bolt.test"]);
    assert_eq!(node.client().deliver("carol@nut.test", &["bob@other.test"], TEXT).code, 250);
    let bounce = senders.await_count(1, SOON).remove(0);
    assert_eq!(bounce.to(), ["carol@bolt.test"]);
    let text = String::from_utf8(bounce.text).unwrap();
    for part in [
        "<bob@acme.test> (expanded from <bob@other.test>):",
        "Original-Recipient: rfc822; bob@other.test\r\nFinal-Recipient: rfc822; bob@acme.test",
    ] {
        assert!(text.contains(part), "{text}");
    }
}

#[test]
fn postfix_reports_the_address_in_the_alias_domain_as_the_original_recipient() {
    let (reports, node) = (Sink::start(), Node::start());
    let postfix = Postfix::that_takes_all("acme.test", &["jane"], reports.address());
    node.serve("acme.test", &postfix.address().to_string());
    node.admin(&["domain", "add", "*.other.test", "--alias-of", "acme.test"]);
    send(&node, &["bob+a@eu.other.test"]);
    let bounce = String::from_utf8(reports.await_count(1, SOON).remove(0).text).unwrap();
    assert!(bounce.contains("Original-Recipient: rfc822;bob+a@eu.other.test"), "{bounce}");
}
