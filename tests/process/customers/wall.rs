//! A customer's token and its link do the same, and reach nothing of another customer.
//!
//! The tests of `src/admin/access` check who is let through. These check what the answers contain.

use serde_json::{Value, json};

use crate::support::fixtures::access::{call, run, text};
use crate::support::fixtures::customer_page::{post, see};
use crate::support::fixtures::quarantine::{await_quarantined, spam_filter};
use crate::support::node::{Node, http_get};
use crate::support::sink::{Action, Sink, Step};
use crate::support::{SOON, eventually};

const RIGHTS: &str = include_str!("../../data/rights.txt");

/// Two customers who share a server and each of their messages: one is deferred, one has failed, and
/// one is in the quarantine. All that is bolt's has its name in it.
struct World {
    node: Node,
    server: Sink,
    token: String,
    link: String,
    quarantined: String,
}

impl World {
    fn new() -> Self {
        let server = Sink::scripted(|step| match step {
            Step::Rcpt(to) if to.contains("gone") => Action::Reply(format!("550 5.1.1 no {to}")),
            Step::Rcpt(to) if to.contains("full") => Action::Reply(format!("452 4.2.2 {to}")),
            _ => Action::Default,
        });
        let node = Node::start();
        run(&node, "settings set blacklist.threshold 1");
        run(&node, &format!("settings set filter.rspamd {}", spam_filter()));
        for domain in ["acme.test", "bolt.test"] {
            node.serve(domain, &server.route());
            run(&node, &format!("domain set {domain} --second-route {}", server.route()));
        }
        for (user, body, code) in [("full", "x", 250), ("gone", "x", 250), ("jane", "spam", 550)] {
            let to = ["bolt", "acme"].map(|id| format!("{user}@{id}.test"));
            let text = format!("From: {user}@shop.test\r\n\r\n{body}\r\n");
            let reply = node.client().deliver("a@shop.test", &[&to[0], &to[1]], text.as_bytes());
            assert_eq!(reply.code, code, "{reply:?}");
        }
        let quarantined = await_quarantined(&node, "jane@shop.test");
        let listed = || node.json(&["blacklist", "list"]).as_array().unwrap().len() == 2;
        eventually("the blacklist", SOON, listed);
        let is_deferred = || run(&node, "queue summary").matches("452 4.2.2").count() == 2;
        eventually("deferred mail", SOON, is_deferred);
        let token =
            text(&node.json(&["operator", "add", "panel", "--role", "customer:acme"]), "token");
        let link = text(&node.json(&["customer", "link", "acme"]), "link");
        Self { node, server, token, link, quarantined }
    }

    fn api(&self, path: &str, fields: &Value) -> (u16, Value) {
        call(self.node.console(), &self.token, path, fields)
    }

    /// All that bolt has, as an operator sees it.
    fn of_bolt(&self) -> [Value; 4] {
        let ids = |kind| {
            let found = self.node.json(&["queue", "list", kind, "--domain", "bolt.test"]);
            found.as_array().unwrap().iter().map(|row| row["id"].clone()).collect()
        };
        let domain = self.node.json(&["domain", "list", "--customer", "bolt"]);
        let blacklist = self.node.json(&["blacklist", "list", "--domain", "bolt.test"]);
        [domain, blacklist, ids("--failed"), ids("--quarantined")]
    }
}

#[test]
fn no_call_of_a_token_shows_or_changes_anything_of_another_customer() {
    let world = World::new();
    let (before, mut seen) = (world.of_bolt(), String::new());
    for line in RIGHTS.lines().filter(|line| !line.starts_with('#')) {
        let Some((words, fields)) = line.find('{').map(|at| line.split_at(at)) else { continue };
        let words: Vec<_> = words.split_whitespace().collect();
        if words[2] == "closed" {
            continue;
        }
        let [foreign, missing, own] = ["bolt", "none", "acme"].map(|id| {
            world.api(words[0], &serde_json::from_str(&fields.replace("CUSTOMER", id)).unwrap())
        });
        // Without a test domain, no test message can be sent.
        assert_eq!(own.0, if fields.contains("\"test\"") { 503 } else { 200 }, "{line}: {own:?}");
        if words[2] == "own" {
            assert_eq!((foreign.0, &foreign), (404, &missing), "{line}");
        }
        assert_eq!(foreign.0, missing.0, "{line}");
        let answers = format!("{} {}", own.1, foreign.1);
        assert!(!answers.contains("bolt"), "{line}: {answers}");
        seen += &answers;
    }
    for own in ["gone@acme.test", "jane@acme.test", "full@acme.test"] {
        assert!(seen.contains(own), "{own} is not in\n{seen}");
    }
    assert_eq!(world.of_bolt(), before);
}

#[test]
fn no_page_or_form_of_a_link_shows_or_changes_anything_of_another_customer() {
    let world = World::new();
    let (before, node, link) = (world.of_bolt(), &world.node, &world.link);
    let message = format!("/mail/{}", world.quarantined);
    for page in ["", "/domains/acme.test", "/mail", &message, "/mail/failures", "/quarantine"]
        .into_iter()
        .chain(["/blacklist", "/blacklist?customer=bolt", "/options", "/setup"])
    {
        let shown = see(node, &format!("{link}{page}"));
        assert!(!shown.contains("bolt"), "{page}: {shown}");
    }
    let id = &world.quarantined;
    for (path, form) in [
        ("/domains/CUSTOMER.test", None),
        ("/tools/smtp?domain=CUSTOMER.test", None),
        ("/mail/failures?to=CUSTOMER.test", None),
        ("/quarantine?to=CUSTOMER.test", None),
        ("/unblock", Some("address=gone@CUSTOMER.test")),
        ("/maintenance", Some("domain=CUSTOMER.test&hours=1")),
        ("/lifetime", Some("domain=CUSTOMER.test&days=10")),
        ("/senders", Some("domain=CUSTOMER.test&sender=shop.test&rule=block")),
        ("/test-message", Some("recipient=jane@CUSTOMER.test")),
        ("/mail/failures", Some("to=CUSTOMER.test")),
        ("/quarantine", Some(&*format!("id={id}&recipient=jane@CUSTOMER.test"))),
    ] {
        let [foreign, missing] = ["bolt", "zero"].map(|id| {
            let path = format!("{link}{}", path.replace("CUSTOMER", id));
            let (status, page) = match form {
                Some(form) => post(node, &path, &form.replace("CUSTOMER", id)),
                None => http_get(node.http(), &path).unwrap(),
            };
            // Each rendering of a form has a random key.
            let parts = page.split(" name=\"once\" value=\"").enumerate();
            let page =
                String::from_iter(parts.map(|(at, part)| &part[if at == 0 { 0 } else { 32 }..]));
            (status, page.replace(id, "CUSTOMER"))
        });
        assert_eq!(foreign, missing, "{path}");
    }
    assert_eq!(world.of_bolt(), before);
}

#[test]
fn a_token_counts_and_releases_only_the_mail_of_its_customer() {
    let world = World::new();
    let (_, summary) = world.api("queue/summary", &json!({}));
    assert_eq!(
        (&summary["result"]["recipients"], &summary["result"]["kept"]),
        (&json!(1), &Value::Null)
    );
    let (status, refusal) = world.api("queue/kept", &json!({ "quarantined": true }));
    assert!(
        status == 403 && text(&refusal, "error").contains("\"customer\": \"acme\""),
        "{refusal}"
    );

    let quarantine = json!({ "customer": "acme", "quarantined": true });
    let (status, refusal) = world.api("queue/retry", &quarantine);
    assert!(status == 403 && text(&refusal, "error").contains("\"id\""), "{refusal}");

    let (_, found) = world.api("queue/kept", &quarantine);
    let release = json!({ "id": found["result"]["first"][0]["id"], "quarantined": true });
    assert_eq!(world.api("queue/retry", &release).1["result"]["changed"], 1);
    assert_eq!(world.server.await_count(1, SOON)[0].to(), ["jane@acme.test"]);
    assert_eq!(world.api("queue/retry", &release).0, 404, "bolt's part is not found");
    assert_eq!(world.of_bolt()[3], json!([world.quarantined]));
    let is_audited = || run(&world.node, "cluster audit").contains("(mail of customer acme)");
    eventually("the customer in the audit log", SOON, is_audited);
}

#[test]
fn a_token_lists_its_recipients_that_are_not_blacklisted_yet() {
    let world = World::new();
    let not_yet = || {
        let (_, rows) = world.api("blacklist/list", &json!({ "not_yet": true }));
        Vec::from_iter(rows.as_array().unwrap().iter().map(|row| text(row, "address")))
    };
    assert_eq!(not_yet(), [""; 0], "it is blacklisted");
    run(&world.node, "settings set blacklist.threshold 5");
    assert_eq!(not_yet(), ["gone@acme.test"]);
    assert!(run(&world.node, "blacklist list --not-yet").contains("gone@bolt.test"));
    let both = json!({ "not_yet": true, "allowed": true });
    assert_eq!(world.api("blacklist/list", &both).0, 403);
}

#[test]
fn a_suspended_customer_can_test_its_servers_but_submit_no_form() {
    let world = World::new();
    let (node, link) = (&world.node, &world.link);
    run(node, "customer suspend acme");
    let page = http_get(node.http(), &format!("{link}/domains/acme.test")).unwrap().1;
    assert!(page.contains("/tools/mx?domain=acme.test"), "{page}");
    assert_eq!(
        http_get(node.http(), &format!("{link}/tools/smtp?domain=acme.test")).unwrap().0,
        200
    );
    for (path, form) in [
        ("deliver", ""),
        ("maintenance", "domain=acme.test&hours=1"),
        ("lifetime", "domain=&days=10"),
        ("senders", "domain=acme.test&sender=shop.test&rule=block"),
        ("test-message", "recipient=jane@acme.test"),
        ("mail/failures", "to=acme.test"),
        ("quarantine", &format!("id={}&recipient=jane@acme.test", world.quarantined)),
    ] {
        let (status, page) = post(node, &format!("{link}/{path}"), form);
        assert_eq!(status, 403, "{path}: {page}");
        assert!(page.contains("Your service is suspended, so nothing can be changed."), "{page}");
    }
}

#[test]
fn a_form_for_all_domains_changes_more_than_fit_into_one_request() {
    let node = Node::start();
    node.serve("acme.test", "192.0.2.1:25");
    node.serve("bolt.test", "192.0.2.1:25");
    let row = |n| format!("[domains.\"d{n}.test\"]\ncustomer = \"acme\"\nroute = \"mx\"\n");
    let file = node.folder().join("domains.toml");
    std::fs::write(&file, (0..900).map(row).collect::<String>()).unwrap();
    node.admin(&["apply", file.to_str().unwrap()]);
    let link = text(&node.json(&["customer", "link", "acme"]), "link");
    assert_eq!(post(&node, &format!("{link}/lifetime"), "domain=&days=14").0, 200);
    let domains = node.json(&["domain", "list"]);
    let changed = domains.as_array().unwrap().iter().filter(|row| row["queue_lifetime"] == "14d");
    assert_eq!(changed.map(|row| text(row, "customer")).collect::<Vec<_>>(), ["acme"; 901]);
}
