//! The fleet signs the mail that it generates.

use crate::support::SOON;
use crate::support::dkim::is_verified;
use crate::support::dns::{NameServer, Software};
use crate::support::fixtures::notifications::{request_link, set_up};
use crate::support::node::{Node, Setup};
use crate::support::process::output;
use crate::support::sink::{Action, Sink, Step};

/// The name and text of the record.
fn record(node: &Node) -> (String, String) {
    let row = &node.json(&["notification", "dkim"])[0];
    (row["name"].as_str().unwrap().to_owned(), row["text"].as_str().unwrap().to_owned())
}

#[test]
fn opendkim_verifies_notifications_and_bounces() {
    let sink = Sink::scripted(|step| match step {
        Step::Rcpt(to) if to.contains("gone") => Action::Reply("550 5.1.1 no such user".into()),
        _ => Action::Default,
    });
    let zone = ("acme.test", "@ TXT \"v=spf1 +all\"\n_mxfleet TXT \"customer=acme\"");
    let dns = NameServer::start(Software::Bind, &[zone]);
    let node = Node::with(&Setup { dns: Some(dns.address()), ..Setup::default() });
    set_up(&node, &sink);
    node.admin(&["settings", "set", "service.domain", "relay.test"]);
    node.admin(&["customer", "set", "acme", "--contact", "it@acme.test"]);
    request_link(&node);
    sink.await_count(1, SOON);
    let text = b"Subject: dots\r\n\r\n.one\r\n..two  \r\n";
    assert_eq!(node.client().deliver("jane@acme.test", &["gone@acme.test"], text).code, 250);
    let (name, key) = record(&node);
    assert!(name.ends_with("._domainkey.relay.test"), "{name}");
    for message in sink.await_count(2, SOON) {
        let text = String::from_utf8(message.text).unwrap();
        assert!(is_verified(text.as_bytes(), &name, &key), "{text}");
        assert!(!is_verified(format!("Subject: other\r\n{text}").as_bytes(), &name, &key));
    }

    node.admin(&["cluster", "rotate-ca"]);
    request_test(&node);
    assert!(is_verified(&sink.await_count(3, SOON)[2].text, &name, &key));
    node.admin(&["notification", "dkim", "--replace"]);
    request_test(&node);
    let (text, (new_name, new_key)) = (sink.await_count(4, SOON).remove(3).text, record(&node));
    assert!(is_verified(&text, &new_name, &new_key) && !is_verified(&text, &name, &key));
}

fn request_test(node: &Node) {
    node.admin(&["notification", "test", "incident", "--to", "it@acme.test"]);
}

#[test]
fn bind_accepts_the_printed_record() {
    let node = Node::start();
    node.admin(&["settings", "set", "service.address", "help@relay.test"]);
    let printed = node.admin(&["notification", "dkim"]);
    assert!(!printed.contains("This record is published"), "{printed}");
    let dns = NameServer::start(Software::Bind, &[("relay.test", &printed)]);
    let ((name, text), port) = (record(&node), dns.address().port().to_string());
    let found = output("dig", &["+short", "@127.0.0.1", "-p", &port, "TXT", &name]);
    assert_eq!(found.split('"').skip(1).step_by(2).collect::<String>(), text);
}
