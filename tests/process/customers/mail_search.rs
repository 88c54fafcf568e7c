//! Customers find their own mail on their page, and nobody else's.

use serde_json::Value;

use crate::support::node::{Node, http_get};
use crate::support::sink::Sink;
use crate::support::{SOON, eventually};

fn see(node: &Node, path: &str) -> String {
    http_get(node.http(), path).unwrap().1
}

#[test]
fn a_customer_finds_its_own_recipients_only() {
    let (acme, bolt, node) = (Sink::start(), Sink::start(), Node::start());
    node.serve("acme.test", &acme.route());
    node.serve("bolt.test", &bolt.route());
    let to = ["info@acme.test", "secret@bolt.test"];
    let reply = node.client().deliver("carol@partner.test", &to, b"From: carol\r\n\r\nhello\r\n");
    assert_eq!(reply.code, 250, "{reply:?}");
    node.client().deliver("carol@partner.test", &["other@bolt.test"], b"From: carol\r\n\r\n");
    node.await_empty_queue(SOON);
    let page = |customer: &str| {
        let link = node.json(&["customer", "link", customer]);
        link["link"].as_str().unwrap().to_owned()
    };
    let (acme, bolt) = (page("acme"), page("bolt"));
    assert!(see(&node, &acme).contains(&format!("href=\"{acme}/mail\"")));
    let mut found = String::new();
    eventually("the message", SOON, || {
        found = see(&node, &format!("{acme}/mail?from=carol&result=delivered"));
        found.contains("info@acme.test")
    });
    assert!(!found.contains("bolt.test"), "{found}");
    let everything = see(&node, &format!("{acme}/mail?to=secret%40bolt.test"));
    assert!(everything.contains("No mail was found"), "{everything}");

    let id = |customer: &str| -> Value {
        let rows = node.json(&["trace", "--to", customer]);
        rows["rows"][0]["id"].clone()
    };
    let (shared, foreign) = (id("info@acme.test"), id("other@bolt.test"));
    let message = see(&node, &format!("{acme}/mail/{}", shared.as_str().unwrap()));
    assert!(message.contains("For info@acme.test") && message.contains("which replied:"));
    let explained = "<summary>The server accepted the message</summary><code>250 ";
    assert!(message.contains(explained), "{message}");
    assert!(!message.contains("secret@"), "{message}");
    let by_id = format!("{acme}/mail?message_id={}", shared.as_str().unwrap());
    assert_eq!(http_get(node.http(), &by_id).unwrap().0, 303, "the message has its own page");
    let path = format!("mail/{}", foreign.as_str().unwrap());
    assert!(see(&node, &format!("{acme}/{path}")).contains("Message not found"));
    assert!(see(&node, &format!("{bolt}/{path}")).contains("For other@bolt.test"));
}
