//! The statistics equal what senders and servers have counted, whatever happens to the hosts.

use std::time::Duration;

use serde_json::{Value, json};

use crate::support::fleet::{Fleet, assert_fails, on_loopback};
use crate::support::node::{Node, http_post};
use crate::support::process::output;
use crate::support::sink::{Action, Sink, Step};
use crate::support::{eventually, free_address};

/// Drains and takeovers wait for several rounds of other hosts.
const TIMEOUT: Duration = Duration::from_secs(90);

fn stats(node: &Node, words: &[&str]) -> Value {
    node.json(&[&["stats"], words].concat())
}

/// The first answer that all hosts have contributed to.
fn complete(node: &Node) -> Value {
    let mut found = Value::Null;
    eventually("an answer of all hosts", TIMEOUT, || {
        found = stats(node, &[]);
        found["problems"] == json!([])
    });
    found
}

/// The sum of a field in all rows, such as `/rejected/filter`.
fn sum(stats: &Value, field: &str) -> u64 {
    let rows = stats["rows"].as_array().unwrap().iter();
    rows.filter_map(|row| row.pointer(field)?.as_u64()).sum()
}

/// Wait until the accepted, delivered and failed recipients are these.
fn await_counts(node: &Node, words: &[&str], expected: [u64; 3]) -> Value {
    let (mut found, mut last) = (Value::Null, None);
    eventually(&format!("{expected:?} for {words:?}"), TIMEOUT, || {
        found = stats(node, words);
        let counts = ["/accepted", "/delivered", "/failed"].map(|field| sum(&found, field));
        if last.replace(counts) != Some(counts) {
            println!("{words:?}: {counts:?}");
        }
        counts == expected
    });
    found
}

fn send(node: &Node, to: &[&str]) {
    let reply = node.client().deliver("carol@partner.test", to, b"Subject: x\r\n\r\nhello\r\n");
    assert_eq!(reply.code, 250, "{reply:?}");
}

fn change(node: &Node, words: &[&str]) {
    eventually(&words.join(" "), TIMEOUT, || node.try_admin(words).status.success());
}

/// One client causes more rejections than the trace records one by one.
fn be_rejected(node: &Node, from: &str, domain: &str, count: usize) {
    for number in 0..count {
        // A host whose state is not current defers the recipient, which has a reason of its own.
        eventually("a rejection", TIMEOUT, || {
            node.client().envelope(from, &[&format!("nobody{number}@{domain}")])[1].code >= 500
        });
    }
}

/// The status code and the answer of the HTTP API.
fn call_api(node: &Node, token: &str, body: &Value) -> (u16, Value) {
    let (url, key) = (format!("http://{}/api/v1/stats", node.console()), format!("Bearer {token}"));
    let (key, body) = (format!("Authorization: {key}"), body.to_string());
    let answer = output("curl", &["-s", "-w", "\n%{http_code}", "-H", &key, "-d", &body, &url]);
    let (body, code) = answer.trim().rsplit_once('\n').unwrap();
    (code.parse().unwrap(), serde_json::from_str(body).unwrap())
}

#[test]
fn each_customer_has_the_figures_of_its_own_mail() {
    let server = Sink::scripted(|step| match step {
        Step::Rcpt(to) if to.contains("full@") => Action::Reply("552 5.2.2 mailbox full".into()),
        _ => Action::Default,
    });
    let mut fleet = Fleet::start(3);
    let (node, route) = (&fleet.nodes[0], server.route());
    for domain in ["acme.test", "bolt.test"] {
        node.serve(domain, &route);
    }
    let list = node.folder().join("users.txt");
    std::fs::write(&list, "jane\njoe\nfull\n").unwrap();
    node.admin(&["domain", "set", "acme.test", "--recipients", list.to_str().unwrap()]);
    node.admin(&["domain", "add", "other.test", "--alias-of", "acme.test"]);
    node.admin(&["domain", "add", "*.bolt.test", "--customer", "bolt", "--route", &route]);
    node.admin(&["sender", "block", "spam.test"]);
    let token = node.json(&["operator", "add", "tool", "--role", "customer:acme"])["token"].clone();
    fleet.await_same_state();
    for node in &fleet.nodes {
        send(node, &["jane@ACME.test", "joe@other.test", "a@bolt.test", "b@shop.bolt.test"]);
        be_rejected(node, "a@partner.test", "Acme.test", 20);
        be_rejected(node, "a@spam.test", "x.bolt.test", 2);
        be_rejected(node, "a@partner.test", "stranger.test", 3);
    }
    let node = &fleet.nodes[1];
    assert_eq!(sum(&complete(node), "/accepted"), 12, "visible right after the mail");
    send(node, &["full@acme.test"]);
    // A notification is generated mail.
    node.admin(&["settings", "set", "site.url", "https://status.relay.example"]);
    http_post(node.http(), "/customer", "of=acme.test").unwrap();
    eventually("the notification", TIMEOUT, || {
        node.try_admin(&["trace", "--to", "ops@acme.test"]).status.success()
    });
    await_counts(node, &[], [13, 12, 1]);
    let all = complete(node);
    let mut received = 0;
    server
        .each(|message| received += message.to().iter().filter(|to| !to.contains("ops@")).count());
    assert_eq!((received, &all["gaps"]), (12, &json!([])));
    assert_eq!(all["counted_since"], Value::Null);
    for (words, counts, rejected) in [
        (&["--period", "month"][..], [13, 12, 1], [60, 6, 9]),
        (&["--period", "hour"], [13, 12, 1], [60, 6, 9]),
        (&["--host", "mx2"], [5, 4, 1], [20, 2, 3]),
        (&["--customer", "acme"], [7, 6, 1], [60, 0, 0]),
        (&["--customer", "bolt"], [6, 6, 0], [0, 6, 0]),
        (&["--domain", "acme.test"], [4, 3, 1], [60, 0, 0]),
        (&["--domain", "other.test"], [3, 3, 0], [0, 0, 0]),
        (&["--domain", "*.bolt.test", "--period", "month"], [3, 3, 0], [0, 6, 0]),
    ] {
        let found = await_counts(node, words, counts);
        let reasons = ["unknown_recipient", "filter", "relay_denied"];
        assert_eq!(reasons.map(|why| sum(&found, &format!("/rejected/{why}"))), rejected);
    }
    let table = node.admin(&["stats"]);
    let total: Vec<&str> = table.lines().last().unwrap().split_whitespace().take(5).collect();
    let rejected = (75 + sum(&all, "/rejected/temporary")).to_string();
    assert_eq!(total, ["total", "13", "12", "1", &rejected]);
    assert_fails(&node.try_admin(&["stats", "--domain", "stranger.test"]), "stranger.test");

    let ask = |body: Value| call_api(node, token.as_str().unwrap(), &body);
    assert_eq!(sum(&ask(json!({})).1, "/accepted"), 7);
    for foreign in [json!({ "customer": "bolt" }), json!({ "domain": "bolt.test" })] {
        assert_eq!(ask(foreign).0, 404);
    }
    node.admin(&["domain", "set", "bolt.test", "--customer", "acme", "--route", &route]);
    send(node, &["a@bolt.test"]);
    assert_eq!(sum(&ask(json!({ "domain": "bolt.test" })).1, "/accepted"), 1);
    await_counts(node, &["--customer", "bolt"], [6, 6, 0]);
}

#[test]
fn the_figures_outlive_a_restart_a_drain_and_a_loss() {
    let (server, mut fleet) = (Sink::start(), Fleet::start(3));
    fleet.nodes[0].admin(&["settings", "set", "host.lost_after", "10s"]);
    fleet.nodes[0].serve("acme.test", &free_address().to_string());
    fleet.await_same_state();
    for node in &fleet.nodes {
        (0..5).for_each(|_| send(node, &["jane@acme.test", "joe@acme.test"]));
        be_rejected(node, "a@partner.test", "stranger.test", 1);
    }
    await_counts(&fleet.nodes[0], &["--domain", "acme.test"], [30, 0, 0]);
    assert_eq!(complete(&fleet.nodes[0])["queued"], 30);
    fleet.nodes[1].terminate();
    fleet.nodes[1].restart();

    // The queue of mx3 is transferred, and its counts stay.
    change(&fleet.nodes[0], &["host", "drain", "mx3"]);
    eventually("the drain", TIMEOUT, || {
        let shown = fleet.nodes[0].try_admin(&["host", "show", "mx3", "--output", "json"]).stdout;
        serde_json::from_slice::<Value>(&shown).is_ok_and(|host| host["state"] == "retired")
    });
    fleet.nodes.remove(2).kill();
    change(&fleet.nodes[0], &["cluster", "remove", "mx3"]);
    let drained = complete(&fleet.nodes[1]);
    assert_eq!([sum(&drained, "/accepted"), sum(&drained, "/rejected/relay_denied")], [30, 3]);
    assert_eq!((&drained["gaps"], &drained["queued"]), (&json!([]), &json!(30)));
    fleet.join(&on_loopback("mx4"));
    fleet.await_voters(3);

    // The mail of mx1 is taken over.
    eventually("copies of all mail", TIMEOUT, || {
        fleet.nodes[..2].iter().all(|node| node.metric("mxfleet_messages_without_copy") == 0.0)
    });
    fleet.nodes[0].kill();
    let silent = await_counts(&fleet.nodes[2], &[], [30, 0, 0]);
    assert!(silent["problems"].to_string().contains("mx1 did not answer"), "{silent}");
    change(&fleet.nodes[1], &["domain", "set", "acme.test", "--route", &server.route()]);
    eventually("all mail", TIMEOUT, || {
        fleet.nodes[1..].iter().for_each(Node::retry_all);
        server.count() >= 15
    });
    let mut received = 0;
    server.each(|message| received += message.to().len() as u64);
    let all = await_counts(&fleet.nodes[2], &["--period", "month"], [30, received, 0]);
    assert_eq!(sum(&all, "/rejected/relay_denied"), 3);

    // Only the new host is left, which has none of that mail in its own rows.
    eventually("the counts on the new host", TIMEOUT, || {
        fleet.nodes[1].process().signal("STOP");
        let alone = stats(&fleet.nodes[2], &["--customer", "acme"]);
        fleet.nodes[1].process().signal("CONT");
        let is_complete = [sum(&alone, "/accepted"), sum(&alone, "/delivered")] == [30, received];
        std::thread::sleep(Duration::from_secs(if is_complete { 0 } else { 2 }));
        is_complete
    });
}
