//! When the directory of a customer breaks, its server rejects every recipient. No recipient with
//! recent deliveries is listed, and an alert is raised.

use std::sync::atomic::Ordering;

use crate::support::fixtures::broken_directory::{TEXT, listed, server, user};
use crate::support::fleet::{Fleet, on_loopback};
use crate::support::node::{Node, Setup};
use crate::support::{SOON, eventually};

const USERS: usize = 6;
const FROZEN: &str = "mxfleet_blacklist_frozen_domains";

/// Send messages to one recipient through all nodes, and wait until every node has the results.
fn send(fleet: &Fleet, to: &str, times: usize) {
    for n in 0..times {
        let node = &fleet.nodes[n % 3];
        let reply = node.client().deliver(&format!("s{n}@sender.test"), &[to], TEXT);
        assert_eq!(reply.code, 250, "{reply:?}");
    }
    settle(fleet);
}

fn settle(fleet: &Fleet) {
    for node in &fleet.nodes {
        node.await_empty_queue(SOON);
        eventually("events that are counted", SOON, || {
            node.json(&["blacklist", "stats"])["unreported"] == 0
        });
    }
}

fn await_listed(fleet: &Fleet, expected: &[&str]) {
    for node in &fleet.nodes {
        eventually(&format!("{expected:?} listed"), SOON, || listed(node) == expected);
    }
}

#[test]
fn a_broken_directory_lists_no_active_recipient_and_raises_an_alert() {
    let (sink, broken) = server();
    let fleet = Fleet::start(3);
    let [first, second, third] = &fleet.nodes[..] else { panic!("three nodes") };
    first.serve("acme.test", &sink.route());
    for node in &fleet.nodes {
        let is_served =
            || node.client().envelope("a@sender.test", &["any@acme.test"])[1].code == 250;
        eventually("the domain at every node", SOON, is_served);
    }
    // Normal operation: an attack, and mail for valid recipients.
    send(&fleet, "guess-old@acme.test", 10);
    await_listed(&fleet, &["guess-old@acme.test"]);
    for n in 0..USERS {
        send(&fleet, &user(n), 2);
        let is_trusted =
            |node: &Node| node.json(&["blacklist", "show", &user(n)])["trusted_until"].is_string();
        eventually("a trusted user", SOON, || fleet.nodes.iter().all(is_trusted));
    }
    assert_eq!(second.metric(FROZEN), 0.0, "an attack is no broken directory");

    broken.store(true, Ordering::SeqCst);
    for n in 0..USERS {
        send(&fleet, &user(n), 12);
    }
    send(&fleet, "seldom@acme.test", 12);
    await_listed(&fleet, &["guess-old@acme.test"]);
    for node in &fleet.nodes {
        eventually("an alarm", SOON, || node.metric(FROZEN) == 1.0);
        eventually("the count", SOON, || node.metric("mxfleet_blacklist_freezes_total") >= 1.0);
        eventually("the count", SOON, || node.metric("mxfleet_blacklist_withheld_total") >= 1.0);
    }
    let frozen = &third.json(&["blacklist", "stats"])["frozen_domains"][0];
    assert_eq!(frozen["domain"], "acme.test");
    let why = frozen["reason"].as_str().unwrap();
    assert!(why.contains("recipients that it had accepted before"), "{why}");
    assert_eq!(
        first.json(&["blacklist", "show", "seldom@acme.test"])["rejections"],
        serde_json::json!([])
    );

    // After the repair the domain is unfrozen automatically, guesses are listed again, and mail is
    // delivered.
    broken.store(false, Ordering::SeqCst);
    second.admin(&["settings", "set", "blacklist.unfreeze_after", "1s"]);
    for node in &fleet.nodes {
        eventually("the end of the frost", SOON, || node.metric(FROZEN) == 0.0);
    }
    send(&fleet, "guess-new@acme.test", 10);
    await_listed(&fleet, &["guess-new@acme.test", "guess-old@acme.test"]);
    let before = sink.count();
    (0..USERS).for_each(|n| send(&fleet, &user(n), 1));
    assert_eq!(sink.count(), before + USERS);
}

/// Without earlier deliveries, nothing shows that the directory is broken.
#[test]
fn a_callout_clears_recipients_that_were_listed_during_an_outage() {
    let (sink, broken) = server();
    let limits = [("blacklist_check_delay", "\"1ms\""), ("blacklist_doubt_delay", "\"1h\"")];
    let limits = limits.map(|(name, value)| (name, value.to_owned())).to_vec();
    let setup = |name| Setup { limits: limits.clone(), ..on_loopback(name) };
    let fleet = Fleet::with(&["mx1", "mx2", "mx3"].map(setup));
    let users = [0, 1, 2].map(user);
    let users = users.each_ref().map(String::as_str);
    fleet.nodes[0].serve("acme.test", &sink.route());
    let code = |node: &Node, to: &str| node.client().envelope("a@sender.test", &[to])[1].code;
    for node in &fleet.nodes {
        eventually("the domain at every node", SOON, || code(node, "any@acme.test") == 250);
    }
    broken.store(true, Ordering::SeqCst);
    for to in users.iter().chain(&["guess@acme.test"]) {
        send(&fleet, to, 10);
    }
    await_listed(&fleet, &["guess@acme.test", users[0], users[1], users[2]]);
    broken.store(false, Ordering::SeqCst);

    for (node, to) in fleet.nodes.iter().zip(users) {
        assert_eq!(code(node, to), 550, "the message that starts the check is refused");
    }
    assert_eq!(code(&fleet.nodes[0], "guess@acme.test"), 550);
    await_listed(&fleet, &["guess@acme.test"]);
    for (node, to) in fleet.nodes.iter().zip(users) {
        assert_eq!(code(node, to), 250);
        let check = node.json(&["blacklist", "show", to])["last_check"].clone();
        assert_eq!(check["accepted"], true);
        assert!(check["reply"].as_str().unwrap().starts_with("250 "), "{check}");
        eventually("the metric", SOON, || {
            node.metric("mxfleet_blacklist_corrections_total") == 3.0
        });
    }
    let shows = |node: &Node| {
        let check = node.json(&["explain", "rcpt", "guess@acme.test"])["last_check"].clone();
        check["accepted"] == false && check["reply"].as_str().unwrap().contains("User unknown")
    };
    eventually("the reply at every node", SOON, || fleet.nodes.iter().all(shows));
}

#[test]
fn operators_freeze_and_thaw_a_domain() {
    let (sink, _) = server();
    let fleet = Fleet::start(3);
    let [first, second, _] = &fleet.nodes[..] else { panic!("three nodes") };
    first.serve("acme.test", &sink.route());
    first.admin(&["blacklist", "freeze", "Acme.Test"]);
    send(&fleet, "guess@acme.test", 10);
    assert_eq!(
        second.json(&["blacklist", "show", "guess@acme.test"])["rejections"],
        serde_json::json!([])
    );
    let stats = second.admin(&["blacklist", "stats"]);
    assert!(stats.contains("acme.test") && stats.contains("frozen by an operator"), "{stats}");
    second.admin(&["blacklist", "unfreeze", "acme.test"]);
    send(&fleet, "guess@acme.test", 10);
    await_listed(&fleet, &["guess@acme.test"]);
}
