//! The trace of a host outlives it.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;

use crate::support::disk::Disk;
use crate::support::eventually;
use crate::support::fleet::{Fleet, assert_fails, on_loopback};
use crate::support::load::{Load, Plan};
use crate::support::node::{Node, Setup, http_get};
use crate::support::pages::Visitor;
use crate::support::sink::{Action, Sink, Step};

/// Drains and takeovers wait for several rounds of other hosts.
const TIMEOUT: Duration = Duration::from_secs(90);

/// The answer of `trace`, also if nothing is found.
fn trace(node: &Node, words: &[&str]) -> Value {
    let found = node.try_admin(&[&["trace", "--output", "json"], words].concat());
    serde_json::from_slice(&found.stdout).unwrap_or_else(|_| panic!("{found:?}"))
}

fn rows(node: &Node, words: &[&str]) -> Vec<Value> {
    trace(node, &[words, &["--limit", "5000"]].concat())["rows"].as_array().unwrap().clone()
}

/// Send a message, and return its queue ID.
fn send(node: &Node, from: &str, to: &[&str]) -> String {
    eventually("the domains", TIMEOUT, || {
        node.client().envelope(from, to).iter().all(|reply| reply.code == 250)
    });
    let reply = node.client().deliver(from, to, b"From: somebody\r\n\r\nhello\r\n");
    eventually("an attempt", TIMEOUT, || rows(node, &["--status", "queued"]).is_empty());
    reply.text.rsplit(' ').next().unwrap().to_owned()
}

fn change(node: &Node, words: &[&str]) {
    eventually(&words.join(" "), TIMEOUT, || node.try_admin(words).status.success());
}

fn await_retired(node: &Node, name: &str) {
    eventually("the drain", TIMEOUT, || {
        let shown = node.try_admin(&["host", "show", name, "--output", "json"]).stdout;
        serde_json::from_slice::<Value>(&shown).is_ok_and(|host| host["state"] == "retired")
    });
}

/// Drain the host at this position, or destroy it, and remove it. The last one gets the commands.
fn remove(fleet: &mut Fleet, at: usize, is_drained: bool) {
    let mut leaving = fleet.nodes.remove(at);
    let (name, node) = (leaving.name().to_owned(), fleet.nodes.last().unwrap());
    if is_drained {
        change(node, &["host", "drain", &name]);
        await_retired(node, &name);
    }
    leaving.kill();
    if !is_drained {
        change(node, &["host", "retire", &name, "--force"]);
    }
    change(node, &["cluster", "remove", &name]);
}

#[test]
fn every_outcome_is_found_once_after_all_hosts_were_replaced() {
    let (server, mut fleet) = (Sink::start(), Fleet::start(3));
    fleet.nodes[0].serve("acme.test", &server.route());
    let first = send(&fleet.nodes[0], "carol@partner.test", &["first@acme.test"]);
    fleet.nodes[0].client().envelope("hr@partner.test", &["x@elsewhere.test"]);
    let mut acked = BTreeMap::new();
    // The second host keeps the records of the first one, and is destroyed as soon as it has left.
    for (number, is_drained) in [(1, true), (2, false), (3, true)] {
        let to = format!("via{number}@acme.test");
        let plan = Plan { connections: 4, first: number << 32, ..Plan::to(&to) };
        let load = Load::start(fleet.nodes[0].smtp(), &plan);
        fleet.join(&on_loopback(&format!("mx{}", number + 3)));
        fleet.await_voters(3);
        eventually("some mail", TIMEOUT, || load.count() >= 100);
        remove(&mut fleet, 0, is_drained);
        acked.insert(to, load.stop().len());
        fleet.await_voters(3);
    }
    let node = &fleet.nodes[0];
    let mut received: BTreeMap<String, BTreeMap<String, usize>> = BTreeMap::new();
    fleet.nodes.iter().for_each(|node| node.deliver_all(TIMEOUT));
    // The server has the queue ID of each message in the Received field.
    server.each(|message| {
        let text = String::from_utf8_lossy(&message.text);
        let id = text.split_once(" id ").unwrap().1[..first.len()].to_owned();
        received.entry(message.to()[0].to_owned()).or_default().insert(id, 1);
    });
    for (to, count) in acked {
        let mut found = BTreeMap::new();
        for row in rows(node, &["--to", &to, "--status", "delivered"]) {
            *found.entry(row["id"].as_str().unwrap().to_owned()).or_default() += 1;
        }
        assert!(found.len() >= count, "{to}: {} of {count}", found.len());
        assert_eq!(found, received[&to], "{to}");
    }
    let story = node.admin(&["trace", &first]);
    assert!(story.contains("mx1 accepted") && story.contains("mx1 delivered it"), "{story}");
    let rejected = rows(node, &["--from", "hr@partner.test", "--status", "rejected"]);
    assert_eq!((rejected.len(), &rejected[0]["host"]), (1, &"mx1".into()), "{rejected:?}");
    // A result that is not cut at its limit covers all times.
    let all = trace(node, &["--from", "hr@partner.test"]);
    let [gap] = &all["gaps"].as_array().unwrap()[..] else { panic!("{}", all["problems"]) };
    assert_eq!((&gap["host"], &gap["has_outcomes"]), (&"mx2".into(), &true.into()), "{gap}");
    assert_eq!(trace(node, &["--host", "mx1"])["problems"], serde_json::json!([]));
}

#[test]
fn customers_see_their_own_part_and_an_erased_address_does_not_come_back() {
    let (server, mut fleet) = (Sink::start(), Fleet::start(3));
    for domain in ["acme.test", "bolt.test"] {
        fleet.nodes[0].serve(domain, &server.route());
    }
    let id = send(&fleet.nodes[2], "carol@partner.test", &["info@acme.test", "secret@bolt.test"]);
    send(&fleet.nodes[2], "dora@partner.test", &["info@acme.test"]);
    fleet.nodes[2].terminate();
    eventually("the records of a host that is down", TIMEOUT, || {
        rows(&fleet.nodes[1], &["--status", "delivered"]).len() == 3
    });
    let problems = trace(&fleet.nodes[1], &[])["problems"].to_string();
    assert!(problems.contains("mx3 did not answer; its records since 2"), "{problems}");
    fleet.await_leader();
    let forget = fleet.nodes[0].try_admin(&["forget", "dora@partner.test", "--yes"]);
    assert_fails(&forget, "mx3 erased nothing");
    fleet.nodes[2].begin();
    fleet.nodes[2].await_ready();
    remove(&mut fleet, 2, true);
    let node = &fleet.nodes[1];
    let all = trace(node, &["--status", "delivered"]);
    assert_eq!((all["rows"].as_array().unwrap().len(), &all["is_complete"]), (3, &true.into()));
    assert!(!all.to_string().contains("dora"), "{all}");
    let page = node.json(&["customer", "link", "acme"])["link"].as_str().unwrap().to_owned();
    for path in ["mail?from=partner.test".to_owned(), format!("mail/{id}")] {
        let (_, text) = http_get(node.http(), &format!("{page}/{path}")).unwrap();
        assert!(text.contains("info@acme.test") && !text.contains("bolt.test"), "{text}");
    }
}

#[test]
fn a_drain_waits_for_a_full_disk_also_after_restarts() {
    let (server, mut disk) = (Sink::start(), Disk::memory(200));
    let limits = vec![("disk_reserve_bytes", "1000000".to_owned())];
    let small = Setup { data_dir: Some(disk.path().join("data")), limits, ..on_loopback("mx2") };
    let mut fleet = Fleet::with(&[on_loopback("mx1"), small, on_loopback("mx3")]);
    fleet.nodes[0].serve("acme.test", &server.route());
    // Of the other two, only mx1 has the records of mx3 so far.
    let id = send(&fleet.nodes[2], "carol@partner.test", &["info@acme.test"]);
    let spare = disk.path().join("spare");
    std::fs::write(&spare, vec![0; 1_900_000]).unwrap();
    disk.fill();
    std::fs::remove_file(spare).unwrap(); // enough for the replicated state
    change(&fleet.nodes[0], &["host", "drain", "mx3"]);
    for _ in 0..2 {
        eventually("the obstacle", TIMEOUT, || {
            let drain = &fleet.nodes[0].json(&["host", "show", "mx3"])["drain"];
            let obstacle = "mx2 to store the trace: the free disk space is reserved for mail";
            drain["step"] == "trace" && drain["waits_for"] == obstacle
        });
        fleet.nodes[2].kill();
        fleet.nodes[2].begin();
        eventually("the drained node", TIMEOUT, || {
            fleet.nodes[2].try_admin(&["host", "list"]).status.success()
        });
    }
    assert!(!fleet.nodes[0].try_admin(&["host", "retire", "mx3"]).status.success());
    disk.free();
    await_retired(&fleet.nodes[0], "mx3");
    fleet.nodes[2].kill();
    fleet.nodes[0].kill();
    let story = fleet.nodes[1].admin(&["trace", &id]);
    assert!(story.contains("mx3 delivered it"), "{story}");
}

#[test]
fn what_was_lost_with_a_host_is_named() {
    let server = Sink::scripted(|step| match step {
        Step::Rcpt(_) => Action::Reply("450 4.2.1 mailbox busy".into()),
        _ => Action::Default,
    });
    let mut fleet = Fleet::start(3);
    fleet.nodes[0].admin(&["settings", "set", "host.lost_after", "1h"]);
    fleet.nodes[0].serve("acme.test", &server.route());
    fleet.nodes[0].admin(&["settings", "set", "spool.copies", "off"]);
    let page = fleet.nodes[0].json(&["customer", "link", "acme"])["link"].clone();
    fleet.await_same_state();
    // The host that keeps its records is down when the message arrives.
    fleet.nodes[0].kill();
    let id = send(&fleet.nodes[2], "carol@partner.test", &["info@acme.test"]);
    fleet.nodes[2].kill();
    fleet.nodes[0].begin();
    fleet.nodes[0].await_ready();
    remove(&mut fleet, 2, false);
    let (node, named) = (&fleet.nodes[1], "mx3 was removed; its records from 2");
    for words in [&["trace", &id][..], &["trace", "--to", "info@acme.test"]] {
        let found = node.try_admin(words);
        assert_fails(&found, named);
        assert_fails(&found, "in the remaining records");
    }
    for path in ["mail?to=acme.test".to_owned(), format!("mail/{id}")] {
        Visitor::at(node.http(), page.as_str().unwrap()).get(&format!("/{path}")).says(named);
    }
    assert_eq!(trace(node, &["--until", "1d"])["is_complete"], true);
}
