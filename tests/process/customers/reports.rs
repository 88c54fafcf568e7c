//! The regular report and the figures for billing, on one node.

use mail_parser::MessageParser;
use serde_json::json;

use crate::support::fixtures::quarantine::{await_quarantined, quarantined, spam_filter};
use crate::support::fleet::assert_fails;
use crate::support::node::Node;
use crate::support::pages::Visitor;
use crate::support::sink::{Action, Sink, Step};
use crate::support::{SOON, eventually, free_address};

fn send(node: &Node, to: &[&str], text: &str) -> u16 {
    node.client().deliver("carol@partner.test", to, text.as_bytes()).code
}

#[test]
fn a_preview_lists_wanted_mail_first_and_keeps_the_text_of_strangers_as_text() {
    let server = Sink::scripted(|step| match step {
        Step::Rcpt(to) if to.contains("full@") => Action::Reply("552 5.2.2 mailbox full".into()),
        _ => Action::Default,
    });
    let node = Node::start();
    node.serve("acme.test", &server.route());
    node.admin(&["settings", "set", "filter.rspamd", &spam_filter()]);
    node.admin(&["settings", "set", "site.url", "https://status.relay.example"]);
    node.admin(&["domain", "set", "acme.test", "--block-sender", "pest.test"]);
    for to in ["full@acme.test", "overfull@acme.test", "overfull@acme.test"] {
        send(&node, &[to], "Subject: x\r\n\r\n");
        node.await_empty_queue(SOON);
    }
    for (author, subject, text) in [
        ("a@shop.test", "Invoice", "spam"),
        ("a@pest.test", "Blocked", "hello"),
        ("a@wave.test", "=?utf-8?Q?<i>=0D=0AOpen:_https://status.relay.example/x?=", "spam"),
        ("a@wave.test", "Wave", "spam"),
        ("a@virus.test", "Salary", "virus"),
    ] {
        let text = format!("From: {author}\r\nSubject: {subject}\r\n\r\n{text}\r\n");
        assert_eq!(send(&node, &["jane@acme.test"], &text), 550);
    }
    await_quarantined(&node, "a@virus.test");
    eventually("the failures", SOON, || node.json(&["queue", "list", "--failed"])[2].is_object());

    let preview = node.json(&["notification", "preview", "report"]);
    let (facts, html) = (&preview["variables"], preview["html"].as_str().unwrap());
    let senders = facts["quarantined"].as_array().unwrap().iter().map(|row| &row["sender"]);
    assert_eq!(
        Vec::from_iter(senders),
        ["a@shop.test", "a@wave.test", "a@wave.test", "a@pest.test"]
    );
    assert_eq!(
        (&facts["malware"], &facts["failed"][0]["recipient"]),
        (&json!(1), &json!("full@acme.test"))
    );
    let totals =
        json!({ "accepted": 3, "delivered": 0, "failed": 3, "rejected": 5, "quarantined": 5 });
    assert_eq!(facts["totals"], totals);
    assert!(html.contains("&lt;i&gt;") && !html.contains("relay.example/x"), "{html}");

    node.admin(&["notification", "test", "report", "--to", "me@acme.test"]);
    let test = server.await_count(1, SOON).remove(0).text;
    let test = MessageParser::default().parse(&test).unwrap();
    assert_eq!(test.body_html(0).unwrap(), html);
    assert!(test.body_text(0).unwrap().contains("Subject: Invoice"));
}

#[test]
fn a_customer_chooses_its_report_and_export_has_the_choice() {
    let node = Node::start();
    node.serve("acme.test", "mx");
    let mut customer = Visitor::customer(&node, "acme");
    customer.press("/options", "Save choice", &[("report", "weekly")]).says("choice is saved");
    assert!(node.admin(&["export"]).contains("report = \"weekly\""));
    assert_eq!(customer.press("/options", "Save choice", &[("report", "hourly")]).status, 422);
    node.admin(&["customer", "set", "acme", "--report", "default"]);
    assert!(!node.admin(&["export"]).contains("report"));
}

#[test]
fn a_message_counts_once_for_each_domain_and_customer_and_forget_erases_a_mailbox() {
    let (node, server) = (Node::start(), Sink::start());
    node.serve("acme.test", &server.route());
    node.serve("bolt.test", &server.route());
    node.admin(&["domain", "add", "alias.test", "--alias-of", "acme.test"]);
    let to = ["jane@acme.test", "JANE+x@acme.test", "joe@alias.test", "bob@bolt.test"];
    assert_eq!(send(&node, &to, "Subject: x\r\n\r\n"), 250);
    node.await_empty_queue(SOON);
    let rows = |by| {
        let found = node.json(&["stats", "--since", "yesterday", "--by", by]);
        assert_eq!((&found["is_complete"], &found["gaps"]), (&json!(false), &json!([])));
        let row =
            |row: &serde_json::Value| json!([row["messages"], row["recipients"], row["mailboxes"]]);
        json!(Vec::from_iter(found["rows"].as_array().unwrap().iter().map(row)))
    };
    assert_eq!(rows("customer"), json!([[1, 3, 2], [1, 1, 1]]));
    assert_eq!(rows("domain"), json!([[1, 2, 2], [1, 1, 0], [1, 1, 1]]));
    let erased = node.json(&["forget", "Joe@alias.test", "--yes"]);
    assert_eq!(erased["nodes"][0]["erased"]["mailboxes"], 1);
    assert_eq!(rows("customer"), json!([[1, 3, 1], [1, 1, 1]]));

    let backward = ["stats", "--since", "today", "--until", "yesterday", "--by", "customer"];
    assert_fails(&node.try_admin(&backward), "ends before it begins");
    let mut desk = Visitor::operator(&node, "support");
    let customers = desk.get("/customers");
    desk.follow(&customers, "Billing").says("incomplete: the period is not over").says("bolt 1 1");
    assert_eq!(desk.get("/billing?month=%3D1").status, 422);
}

#[test]
fn mail_that_awaits_a_report_outlasts_the_usual_time_and_a_failing_server_needs_action() {
    let node = Node::start();
    node.serve("acme.test", &free_address().to_string());
    node.serve("bolt.test", &free_address().to_string());
    node.admin(&["customer", "set", "acme", "--report", "weekly"]);
    for (name, value) in [("filter.rspamd", &*spam_filter()), ("incident.after", "1s")] {
        node.admin(&["settings", "set", name, value]);
    }
    assert_eq!(send(&node, &["jane@acme.test"], "Subject: x\r\n\r\n"), 250);
    for (to, author) in [("jane@acme.test", "a@first.test"), ("bob@bolt.test", "a@second.test")] {
        assert_eq!(send(&node, &[to], &format!("From: {author}\r\n\r\nspam\r\n")), 550);
        await_quarantined(&node, author);
    }
    let kept = await_quarantined(&node, "a@first.test");
    node.admin(&["settings", "set", "queue.keep_failed", "1s"]);
    let preview = |id| node.json(&["notification", "preview", "report", "--customer", id]);
    eventually("the end of the later message", SOON, || {
        quarantined(&node, &["--domain", "bolt.test"]).is_empty()
    });
    assert_eq!(await_quarantined(&node, "a@first.test"), kept);
    eventually("the incident", SOON, || {
        preview("acme")["body"].as_str().unwrap().contains("because the server cannot be reached")
    });
    assert!(preview("bolt")["note"].as_str().unwrap().ends_with("reports are off"));
}
