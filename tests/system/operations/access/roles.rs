//! A role has the same rights in the HTTP API, in the console, and on customers' pages.

use serde_json::json;

use super::{api, curl, customer_link, log_in, operator, page, text};
use crate::support::node::Node;
use crate::support::sink::{Action, Sink, Step};
use crate::support::{SOON, eventually};

/// A node on which `gone@acme.test` is blacklisted.
fn node_with_mail() -> (Node, Sink) {
    let server = Sink::scripted(|step| match step {
        Step::Rcpt(to) if to.contains("gone") => Action::Reply("550 5.1.1 no such user".into()),
        _ => Action::Default,
    });
    let node = Node::start();
    node.admin(&["settings", "set", "blacklist.threshold", "1"]);
    node.serve("acme.test", &server.route());
    let send = |to| node.client().deliver("carol@partner.test", &[to], b"\r\nx\r\n").code;
    assert_eq!(send("info@acme.test"), 250);
    eventually("the recipient is blacklisted", SOON, || send("gone@acme.test") != 250);
    (node, server)
}

#[test]
fn provisioning_sees_no_mail_and_read_only_changes_nothing() {
    let (node, server) = node_with_mail();
    let roles = ["provisioning", "read-only", "support"].map(|role| operator(&node, role, role));
    let domain = json!({ "name": "bolt.test", "customer": "bolt", "route": server.route() });
    for (call, body, expected) in [
        ("customer/add", json!({ "id": "bolt", "contacts": ["a@b.test"] }), [200, 403, 403]),
        ("domain/add", domain, [200, 403, 403]),
        ("domain/recipients", json!({ "name": "bolt.test", "entries": ["a"] }), [200, 403, 403]),
        ("domain/recipients", json!({ "name": "bolt.test", "add": ["b"] }), [200, 403, 200]),
        ("domain/maintenance", json!({ "name": "bolt.test", "over": true }), [200, 403, 403]),
        (
            "domain/maintenance",
            json!({ "name": "acme.test", "more": ["bolt.test"], "over": true }),
            [200, 403, 403],
        ),
        ("domain/show", json!({ "name": "bolt.test" }), [200, 200, 200]),
        ("customer/link", json!({ "id": "bolt" }), [200, 403, 200]),
        ("trace", json!({}), [403, 200, 200]),
        ("queue/list", json!({}), [403, 200, 200]),
        ("blacklist/show", json!({ "address": "gone@acme.test" }), [403, 200, 200]),
        ("queue/retry", json!({ "all": true }), [403, 403, 200]),
        ("settings/list", json!({}), [403, 200, 200]),
        ("settings/set", json!({ "name": "site.title", "value": "x" }), [403, 403, 403]),
        ("operator/list", json!({}), [403, 403, 403]),
    ] {
        let found = roles.each_ref().map(|(token, _)| api(&node, token, call, &body).status);
        assert_eq!(found, expected, "{call} {body}");
    }

    let [billing, reader, _] = roles.each_ref().map(|(_, link)| log_in(&node, link));
    let recipient = "/recipients?address=gone@acme.test";
    for path in ["/mail?to=acme.test", "/blacklist", recipient] {
        assert_eq!(page(&node, &billing, path).status, 403, "{path}");
        assert!(page(&node, &reader, path).body.contains("gone@acme.test"), "{path}");
    }
    assert_eq!([&billing, &reader].map(|who| page(&node, who, "/quarantine").status), [403, 200]);
    let link = customer_link(&node, &roles[0].0, "acme");
    let pages = ["/", "/queue", "/customers", "/customers/acme", "/hosts", "/hosts/mx1"];
    let pages = pages.map(|path| page(&node, &billing, path));
    for shown in pages.iter().chain([&curl(node.http(), &link, &[])]) {
        assert_eq!(shown.status, 200, "{shown:?}");
        for hidden in ["gone@", "carol@", "href=\"/mail", "href=\"/blacklist"] {
            assert!(!shown.body.contains(hidden), "{hidden}: {shown:?}");
        }
    }
    assert_eq!(curl(node.http(), &format!("{link}/mail?since=today"), &[]).status, 403);
    assert_eq!(curl(node.http(), &format!("{link}/quarantine"), &[]).status, 403);
}

#[test]
fn a_customer_link_has_the_rights_of_its_operator_and_ends_with_it() {
    let (node, _server) = node_with_mail();
    let (token, _) = operator(&node, "jane", "support");
    let janes = customer_link(&node, &token, "acme");
    let own = text(&node.json(&["customer", "link", "acme"]), "link");
    let post = |link: &str, form: &str, fields: &str| {
        curl(node.http(), &format!("{link}/{form}"), &["-d", fields]).status
    };
    // The first character of the secret, in another spelling.
    let encoded = format!("/customer/%{:02x}{}", janes.as_bytes()[10], &janes[11..]);
    for (form, fields) in [
        ("senders", "domain=acme.test&sender=spam.test&rule=block"),
        ("lifetime", "domain=acme.test&days=10"),
        ("maintenance", "domain=acme.test&starts=&hours=1"),
    ] {
        assert_eq!([&janes, &encoded].map(|link| post(link, form, fields)), [403; 2], "{form}");
        assert!(post(&own, form, fields) < 400, "{form}");
    }
    let search = || curl(node.http(), &format!("{janes}/mail?since=today"), &[]);
    assert!(search().body.contains("carol@partner.test"));
    assert!(post(&janes, "unblock", "address=gone@acme.test") < 400);
    let audit = node.admin(&["cluster", "audit"]);
    let record = audit.lines().find(|line| line.contains("blacklist remove gone@acme.test"));
    assert!(record.is_some_and(|line| line.contains("jane")), "{audit}");

    node.admin(&["operator", "remove", "jane"]);
    operator(&node, "jane", "admin");
    assert_eq!((search().status, curl(node.http(), &own, &[]).status), (404, 200));
}
