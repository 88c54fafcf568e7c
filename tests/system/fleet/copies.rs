//! Messages are copied to a second host before they are acknowledged, and survive the first one.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::partition::Site;
use crate::support::disk::Disk;
use crate::support::fixtures::copies::{
    MESSAGES, count, deferring, deliver, deliveries, queued, sum,
};
use crate::support::fleet::{Fleet, on_loopback};
use crate::support::load::{Load, Plan, tally};
use crate::support::node::{Node, Setup};
use crate::support::sink::{Action, Sink, Step};
use crate::support::{Rng, SOON, eventually};

/// The first queue ID in a text.
fn queue_id(text: &str) -> Option<&str> {
    let is_id = |word: &&str| word.len() == 13 && word.bytes().all(|b| b.is_ascii_alphanumeric());
    text.split([' ', '\t', '\r', '\n', ';', ':']).find(is_id)
}

#[test]
fn a_host_that_is_cut_off_delivers_only_what_no_other_host_has() {
    let is_down = Arc::new(AtomicBool::new(true));
    let mut site = Site::with(deferring(&is_down), None);
    let nodes = &site.fleet.nodes;
    nodes[0].admin(&["settings", "set", "host.lost_after", "10s"]);
    nodes[0].admin(&["settings", "set", "spool.copies", "require"]);
    site.fleet.await_same_state();
    let nodes = &site.fleet.nodes;
    (1..=MESSAGES).for_each(|number| deliver(&nodes[1], number, &["late@acme.test"]));
    nodes[0].admin(&["settings", "set", "spool.copies", "prefer"]);
    site.fleet.await_same_state();
    let nodes = &site.fleet.nodes;
    site.network.cut(1, 0);
    site.network.cut(1, 2);
    let others = [&nodes[0], &nodes[2]];
    eventually("the takeover", Duration::from_secs(60), || queued(&others) == MESSAGES);

    is_down.store(false, Ordering::Relaxed);
    deliver(&nodes[1], 0, &["late@acme.test"]);
    let has_arrived = || site.sink.received().iter().any(|found| found.number() == Some(0));
    eventually("new mail of the host that is cut off", SOON, has_arrived);
    let isolated = nodes[1].admin(&["queue", "list", "--host", "mx2"]).matches("isolated").count();
    assert_eq!(isolated as u64, MESSAGES);
    others.iter().for_each(|node| node.deliver_all(SOON));
    site.network.heal();
    eventually("the return", SOON, || !nodes[0].admin(&["host", "list"]).contains("lost"));
    nodes[1].await_empty_queue(SOON);
    let all = (0..=MESSAGES).map(|number| ((Some(number), "late@acme.test".to_owned()), 1));
    assert_eq!(deliveries(&site.sink), all.collect(), "each message once");
}

#[test]
fn a_message_that_a_lost_host_may_have_delivered_is_named() {
    let (hangs, is_down) = (Arc::new(AtomicBool::new(true)), Arc::new(AtomicBool::new(true)));
    let (hanging, deferring) = (Arc::clone(&hangs), Arc::clone(&is_down));
    let (at_dot, dots) = std::sync::mpsc::channel();
    let server = Sink::scripted(move |step| match step {
        Step::Rcpt(to) if to.contains("late") && deferring.load(Ordering::Relaxed) => {
            Action::Reply("450 4.2.1 later".into())
        }
        Step::Dot => {
            at_dot.send(()).unwrap();
            while hanging.load(Ordering::Relaxed) {
                std::thread::sleep(Duration::from_millis(20));
            }
            Action::Default
        }
        _ => Action::Default,
    });
    let mut fleet = Fleet::start(3);
    let one = &fleet.nodes[0];
    one.serve("acme.test", &server.route());
    one.admin(&["settings", "set", "queue.retry_min", "5m"]);
    deliver(one, 1, &["late@acme.test"]);
    let others = [&fleet.nodes[1], &fleet.nodes[2]];
    eventually("the first result", SOON, || sum(&others, |node| count(node, "updated")) > 0.0);
    deliver(one, 2, &["early@acme.test"]);
    dots.recv_timeout(SOON).expect("the server has the message");

    fleet.nodes[0].kill();
    for flag in [&hangs, &is_down] {
        flag.store(false, Ordering::Relaxed);
    }
    let [_, two, three] = &fleet.nodes[..] else { panic!("three nodes") };
    let retire = ["host", "retire", "mx1", "--force"];
    eventually("a leader", SOON, || two.try_admin(&retire).status.success());
    let others = [two, three];
    eventually("the takeover", SOON, || sum(&others, |node| count(node, "taken_over")) == 2.0);
    // The two messages may have different holders.
    assert_eq!(sum(&others, |node| count(node, "possible_duplicate")), 1.0);
    others.iter().for_each(|node| node.deliver_all(SOON));
    let expected = [(1, "late@acme.test", 1), (2, "early@acme.test", 2)];
    let expected = expected.map(|(number, to, times)| ((Some(number), to.to_owned()), times));
    assert_eq!(deliveries(&server), expected.into_iter().collect());
    for (to, is_possible) in [("late@acme.test", false), ("early@acme.test", true)] {
        let found = two.admin(&["trace", "--to", to]);
        let history = two.admin(&["trace", queue_id(&found).unwrap()]);
        assert!(history.contains("taken over from mx1"), "{history}");
        assert_eq!(history.contains("may have delivered it already"), is_possible, "{history}");
    }
}

/// `MXFLEET_LOSSES=100 tests/run system is_lost_with_any_host` destroys 100 hosts.
#[test]
fn no_acknowledged_message_is_lost_with_any_host() {
    let losses = std::env::var("MXFLEET_LOSSES").map_or(2, |text| text.parse().unwrap());
    let (server, mut fleet, mut rng) = (Sink::start(), Fleet::start(3), Rng::new(15));
    fleet.nodes[0].serve("acme.test", &server.route());
    fleet.nodes[0].admin(&["settings", "set", "spool.copies", "require"]);
    fleet.await_same_state();
    let (mut acked, mut named) = (Vec::new(), BTreeSet::new());
    for loss in 0..losses {
        let load = |(place, node): (u64, &Node)| {
            let first = (loss * 3 + place) * 1_000_000;
            Load::start(node.smtp(), &Plan { first, ..Plan::to("user@acme.test") })
        };
        let loads: Vec<Load> = (0..).zip(&fleet.nodes).map(load).collect();
        std::thread::sleep(Duration::from_millis(500 + rng.roll() % 3000));
        let mut lost = fleet.nodes.remove(rng.below(3));
        let survivors: Vec<&Node> = fleet.nodes.iter().collect();
        lost.kill();
        std::fs::remove_dir_all(lost.folder()).unwrap();
        let retire = ["host", "retire", lost.name(), "--force"];
        eventually("a leader", SOON, || fleet.nodes[0].try_admin(&retire).status.success());
        acked.extend(loads.into_iter().flat_map(Load::stop));
        eventually("the takeover", SOON, || {
            sum(&survivors, |node| node.metric("mxfleet_message_copies")) == 0.0
                && queued(&survivors) == 0
        });
        let remove = ["cluster", "remove", lost.name(), "--force"];
        eventually("its removal", SOON, || fleet.nodes[0].try_admin(&remove).status.success());
        fleet.join(&on_loopback(&format!("mx{}", 4 + loss)));
        fleet.await_voters(3);
        fleet.await_same_state();
        for node in &fleet.nodes {
            let log = std::fs::read_to_string(node.delivery_log()).unwrap();
            let marked = log.lines().filter(|line| line.contains("may have delivered it already"));
            named.extend(marked.map(|line| queue_id(line).unwrap().to_owned()));
        }
    }
    let tally = tally(&acked, &server, |_| 600);
    let (duplicated, possible) = (tally.duplicated.len(), named.len());
    println!("{} acknowledged, {duplicated} twice, {possible} possible", acked.len());
    assert_eq!(tally.lost, Vec::<u64>::new());
    server.each(|message| {
        if tally.duplicated.contains_key(&message.number().unwrap()) {
            let text = String::from_utf8_lossy(&message.text);
            let id = queue_id(text.split_once(" id ").unwrap().1).unwrap();
            assert!(named.contains(id), "{id} arrived twice without a mark");
        }
    });
}

#[test]
fn copies_go_to_another_zone_and_domains_can_do_without() {
    let is_down = Arc::new(AtomicBool::new(true));
    let server = Sink::with(deferring(&is_down));
    let mut fleet = Fleet::start(3);
    let one = &fleet.nodes[0];
    for domain in ["acme.test", "plain.test"] {
        one.serve(domain, &server.route());
    }
    one.admin(&["domain", "set", "plain.test", "--copies", "off"]);
    for (host, zone) in [("mx1", "east"), ("mx2", "east"), ("mx3", "west")] {
        one.admin(&["host", "set", host, "--zone", zone]);
    }
    fleet.await_same_state();
    let [one, two, three] = &fleet.nodes[..] else { panic!("three nodes") };
    (1..=MESSAGES).for_each(|number| deliver(one, number, &["late@acme.test"]));
    deliver(one, 0, &["late@plain.test"]);
    let copies = |node: &Node| node.metric("mxfleet_message_copies");
    eventually("the copies", SOON, || copies(three) == MESSAGES as f64);
    assert_eq!(copies(two), 0.0, "it is in the same zone");
    for (to, lacks_copy) in [("late@acme.test", false), ("late@plain.test", true)] {
        eventually("the trace", SOON, || {
            let found = one.try_admin(&["trace", "--to", to]).stdout;
            let found = String::from_utf8(found).unwrap();
            let history = queue_id(&found).map(|id| one.admin(&["trace", id]));
            history.is_some_and(|text| text.contains("No other host has a copy") == lacks_copy)
        });
    }

    // Messages are not sent again to a host that has a copy.
    one.admin(&["host", "drain", "mx1"]);
    eventually("an empty host", Duration::from_secs(60), || one.queued() == 0);
    let received =
        |node: &Node| node.metric("mxfleet_messages_transferred_total{direction=\"received\"}");
    eventually("their new owners", SOON, || sum(&[two, three], received) == (MESSAGES + 1) as f64);
    assert!(received(three) >= MESSAGES as f64);
    assert_eq!(count(one, "stored"), (MESSAGES + 1) as f64);
    is_down.store(false, Ordering::Relaxed);
    for node in [two, three] {
        node.deliver_all(SOON);
    }
    assert_eq!(deliveries(&server).len() as u64, MESSAGES + 1);
}

#[test]
fn a_domain_with_its_own_rule_has_copies_after_their_host_has_left() {
    let is_down = Arc::new(AtomicBool::new(true));
    let server = Sink::with(deferring(&is_down));
    let mut fleet = Fleet::start(3);
    let one = &fleet.nodes[0];
    for domain in ["acme.test", "plain.test"] {
        one.serve(domain, &server.route());
    }
    one.admin(&["settings", "set", "spool.copies", "off"]);
    one.admin(&["domain", "set", "acme.test", "--copies", "require"]);
    fleet.await_same_state();
    let one = &fleet.nodes[0];
    (1..=MESSAGES).for_each(|number| deliver(one, number, &["late@acme.test"]));
    deliver(one, 0, &["late@plain.test"]);
    let copies = |node: &Node| node.metric("mxfleet_message_copies");
    let holder = if copies(&fleet.nodes[1]) > 0.0 { 1 } else { 2 };
    fleet.nodes[holder].kill();
    let lost = fleet.nodes.remove(holder);
    let retire = ["host", "retire", lost.name(), "--force"];
    eventually("a leader", SOON, || fleet.nodes[0].try_admin(&retire).status.success());
    fleet.nodes[0].admin(&["cluster", "remove", lost.name()]);
    eventually("new copies", SOON, || copies(&fleet.nodes[1]) == MESSAGES as f64);
}

#[test]
fn a_host_that_stops_leaves_no_copies_of_delivered_mail() {
    let (server, mut fleet) = (Sink::start(), Fleet::start(2));
    fleet.nodes[0].serve("acme.test", &server.route());
    fleet.await_same_state();
    for number in 1..=5 {
        deliver(&fleet.nodes[0], number, &["info@acme.test"]);
        server.await_count(usize::try_from(number).unwrap(), SOON);
        fleet.nodes[0].terminate();
        let copies = || fleet.nodes[1].metric("mxfleet_message_copies");
        eventually("no copies, although the host is down", SOON, || copies() == 0.0);
        fleet.nodes[0].restart();
    }
}

#[test]
fn hosts_that_cannot_store_copies_delay_new_mail_once() {
    let mut disk = Disk::memory(1000);
    let full = Setup { data_dir: Some(disk.path().join("data")), ..on_loopback("mx2") };
    let mut fleet = Fleet::with(&[on_loopback("mx1"), full, on_loopback("mx3")]);
    let server = Sink::start();
    fleet.nodes[0].serve("acme.test", &server.route());
    fleet.await_same_state();
    deliver(&fleet.nodes[0], 0, &["info@acme.test"]);
    assert_eq!(count(&fleet.nodes[0], "stored"), 1.0);

    disk.fill();
    fleet.nodes[2].process().signal("STOP"); // it accepts calls, but does not answer them
    let one = &fleet.nodes[0];
    (1..=MESSAGES).for_each(|number| deliver(one, number, &["info@acme.test"]));
    assert_eq!(count(one, "stored"), 1.0);
    one.await_empty_queue(SOON);

    disk.free();
    eventually("copies on the repaired host", SOON, || {
        deliver(one, 1, &["info@acme.test"]);
        count(one, "stored") > 1.0
    });
    let log = std::fs::read_to_string(one.log()).unwrap();
    for host in ["mx2", "mx3"] {
        let times = log.matches(&format!("host {host} did not store a copy")).count();
        assert_eq!(times, 1, "the failure of {host} is logged once, not for each message: {log}");
    }
}

#[test]
fn copies_go_to_a_host_with_much_more_free_space() {
    let disk = Disk::memory(1000);
    let small = Setup { data_dir: Some(disk.path().join("data")), ..on_loopback("mx2") };
    let (server, fleet) =
        (Sink::start(), Fleet::with(&[on_loopback("mx1"), small, on_loopback("mx3")]));
    fleet.nodes[0].serve("acme.test", &server.route());
    eventually("copies on the third host", SOON, || {
        deliver(&fleet.nodes[0], 1, &["info@acme.test"]);
        std::thread::sleep(Duration::from_millis(500));
        count(&fleet.nodes[2], "released") > 0.0
    });
}
