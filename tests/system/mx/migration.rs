//! Migrations: notifications to customers, surveys of their MX records, reminders, and an end
//! without lost mail.

use std::collections::{BTreeMap, BTreeSet};

use crate::support::calendar::Calendar;
use crate::support::dns::{NameServer, Software};
use crate::support::fleet::{Fleet, on_loopback};
use crate::support::node::{Node, Setup, http_get};
use crate::support::sink::{Action, Sink, Step};
use crate::support::{SOON, eventually};
use jiff::{Timestamp, ToSpan};
use serde_json::Value;

/// How often a leader is killed while notifications go out.
const KILLS: usize = 6;
/// Notifications of one node on their way at a time.
const CONNECTIONS: usize = 2;

const OLD: &str = "mx-a.relay.test";

/// Two nodes that ask `dns`, a name on each, published by hand.
fn fleet(dns: &NameServer) -> Fleet {
    fleet_of(dns, on_loopback)
}

fn fleet_of(dns: &NameServer, base: impl Fn(&str) -> Setup) -> Fleet {
    let limits = vec![("outbound_connections_max", CONNECTIONS.to_string())];
    let setup = |name| Setup { dns: Some(dns.address()), limits: limits.clone(), ..base(name) };
    let fleet = Fleet::with(&[setup("mx1"), setup("mx2")]);
    let node = &fleet.nodes[0];
    for (setting, value) in [
        ("mx.zone", "relay.test"),
        ("mx.survey_interval", "1s"),
        ("mx.unused_after", "1s"),
        ("service.address", "support@relay.test"),
    ] {
        node.admin(&["settings", "set", setting, value]);
    }
    for (host, address, name) in
        [("mx1", "127.0.0.11", OLD), ("mx2", "127.0.0.12", "mx-b.relay.test")]
    {
        node.admin(&["host", "set", host, "--address", address]);
        node.admin(&["name", "add", name, "--host", host, "--published"]);
    }
    fleet
}

/// Customers with a domain and a contact in it.
fn add_customers(node: &Node, sink: &Sink, customers: &[&str]) {
    for customer in customers {
        let domain = format!("{customer}.test");
        let contact = format!("ops@{domain}");
        node.admin(&["customer", "add", customer, "--contact", &contact]);
        let words = ["domain", "add", &domain, "--customer", customer, "--route", &sink.route()];
        node.admin(&words);
    }
}

fn plan(node: &Node, ends: &str) {
    node.admin(&[
        "migration",
        "plan",
        "--retire",
        OLD,
        "--introduce",
        "mx-c.relay.test=mx1",
        "--ends",
        ends,
        "--text",
        "mx1 leaves its data center.",
    ]);
}

fn announce(node: &Node) {
    node.admin(&["migration", "announce"]);
    let words = ["name", "point", "mx-c.relay.test", "mx1", "--published"];
    node.admin(&words);
}

fn status(node: &Node) -> BTreeMap<String, Value> {
    let status = node.json(&["migration", "status"]);
    let rows = status["customers"].as_array().unwrap();
    rows.iter().map(|row| (row["customer"].as_str().unwrap().to_owned(), row.clone())).collect()
}

fn await_notification(node: &Node, customer: &str) {
    let is_sent = || status(node)[customer]["notified"] == "sent";
    eventually(&format!("the notification to {customer}"), SOON, is_sent);
}

#[test]
fn every_active_customer_whose_records_are_unknown_gets_a_notification_with_its_names() {
    let dns = NameServer::start(Software::Bind, &[("other.test", "")]);
    let sink = Sink::start();
    let fleet = fleet(&dns);
    let (one, two) = (&fleet.nodes[0], &fleet.nodes[1]);
    add_customers(one, &sink, &["acme", "bolt", "sleepy"]);
    one.admin(&["customer", "suspend", "sleepy"]);
    plan(two, "35d");
    one.admin(&["migration", "announce"]);
    assert!(sink.received().is_empty(), "not before the new name is in DNS");
    two.admin(&["name", "point", "mx-c.relay.test", "mx1", "--published"]);
    eventually("two notifications", SOON, || sink.count() == 2);
    await_notification(two, "acme");
    await_notification(two, "bolt");
    let rows = status(one);
    assert_eq!(rows["sleepy"]["notified"], "not yet");
    let notifications = sink.received();
    assert_eq!(notifications.len(), 2, "one each");
    for notification in notifications {
        let text = String::from_utf8(notification.text.clone()).unwrap();
        let customer = notification.to()[0].split(['@', '.']).nth(1).unwrap().to_owned();
        let names = rows[&customer]["after"].as_array().unwrap();
        assert_eq!(notification.from(), "", "no automaton answers it");
        for part in [
            "Auto-Submitted: auto-generated\r\n",
            "From: \"Mail relay\" <support@relay.test>\r\n",
            "mx1 leaves its data center.\r\n",
            &format!("{customer}.test.  IN MX 10 {}.", names[0].as_str().unwrap()),
        ] {
            assert!(text.contains(part), "{part:?} is not in\n{text}");
        }
    }
}

#[test]
fn a_customer_with_old_records_is_reminded_and_keeps_the_old_names() {
    // bolt has moved before; acme moves when its zone is changed.
    let old = format!("@ MX 10 {OLD}.");
    let new = "@ MX 10 mx-c.relay.test.";
    let mut dns =
        NameServer::start(Software::Bind, &[("acme.test", old.as_str()), ("bolt.test", new)]);
    let sink = Sink::start();
    let calendar = Calendar::at(&Timestamp::now().to_string());
    let fleet = fleet_of(&dns, |name| calendar.setup(name));
    let node = &fleet.nodes[1];
    add_customers(node, &sink, &["acme", "bolt"]);
    // After a jump of its clocks by over five minutes, the fleet would end nothing for an hour.
    plan(node, "4m");
    announce(node);
    await_notification(node, "acme");
    eventually("the survey", SOON, || {
        let rows = status(node);
        rows["acme"]["why"] == "its MX records still have an old name"
            && rows["bolt"]["would_break"] == false
    });
    let (_, page) = http_get(node.http(), "/help/mx?domain=acme.test").unwrap();
    assert!(page.contains("works until"), "{page}");
    node.admin(&["migration", "remind"]);
    eventually("a reminder", SOON, || sink.count() == 2);
    let reminder = String::from_utf8(sink.received()[1].text.clone()).unwrap();
    assert!(reminder.contains("Subject: Reminder: "), "{reminder}");
    assert!(reminder.contains("acme.test.  IN MX 10"), "{reminder}");
    calendar.set(Timestamp::now() + 4.minutes());
    eventually("the date has come", SOON, || {
        let finish = node.try_admin(&["migration", "finish"]);
        String::from_utf8_lossy(&finish.stderr).contains("1 customer would lose mail: acme")
    });
    assert_eq!(node.json(&["name", "show", OLD])["state"], "retiring", "nobody broke");
    eventually("the notice is updated on the date", SOON, || {
        let updates = node.json(&["notice", "list"])[0]["updates"].as_array().unwrap().clone();
        updates.iter().any(|row| row["text"].as_str().unwrap().contains("The date has come"))
    });
    assert_eq!(node.metric("mxfleet_migration_overdue_customers"), 1.0);
    dns.replace("acme.test", new);
    eventually("the migration ends by itself", SOON, || {
        node.json(&["migration", "status"])["state"] == "finished"
    });
    assert_eq!(node.json(&["notice", "list"])[0]["state"], "resolved");
    assert_eq!(sink.count(), 2, "bolt was never written to");
}

#[test]
fn a_suspended_customer_is_listed_at_the_end_and_notified_when_it_is_resumed() {
    // acme's records have a name of its own, an alias of ours.
    let alias = format!("@ MX 10 mx\nmx CNAME {OLD}.");
    let relay = "mx-a A 127.0.0.11\nmx-b A 127.0.0.12";
    let zones = [("acme.test", alias.as_str()), ("relay.test", relay)];
    let dns = NameServer::start(Software::Bind, &zones);
    let sink = Sink::start();
    let fleet = fleet(&dns);
    let node = &fleet.nodes[1];
    add_customers(node, &sink, &["acme"]);
    node.admin(&["customer", "suspend", "acme"]);
    plan(node, "35d");
    announce(node);
    eventually("the survey", SOON, || status(node)["acme"]["records"] == "old");
    let row = status(node)["acme"].clone();
    assert_eq!((&row["suspended"], &row["would_break"]), (&true.into(), &false.into()), "{row}");
    let table = node.admin(&["migration", "status"]);
    assert!(table.contains("1 suspended customer would lose mail when resumed"), "{table}");
    assert!(table.contains("when it is resumed: its MX records still have an old name"), "{table}");
    let finish = node.try_admin(&["migration", "finish", "--force"]);
    let printed = String::from_utf8_lossy(&finish.stderr);
    assert!(printed.contains("(acme) may still use them"), "{printed}");
    assert_eq!(sink.count(), 0, "it is suspended");
    node.admin(&["customer", "resume", "acme"]);
    eventually("a notification", SOON, || sink.count() == 1);
    let notification = String::from_utf8(sink.received()[0].text.clone()).unwrap();
    assert!(
        notification.contains("Subject: Action required: change your MX records now"),
        "{notification}"
    );
    assert!(notification.contains("acme.test.  IN MX 10 mx-"), "{notification}");
}

#[test]
fn notified_customers_get_the_cancellation() {
    // acme moves, and bolt leaves, so the new name lives for acme only.
    let old = format!("@ MX 10 {OLD}.");
    let new = "@ MX 10 mx-c.relay.test.\n@ MX 20 mx-b.relay.test.";
    let other = "@ MX 10 mail.bolt.test.";
    let mut dns = NameServer::start(Software::Bind, &[("acme.test", &old), ("bolt.test", &old)]);
    let sink = Sink::start();
    let fleet = fleet(&dns);
    let node = &fleet.nodes[1];
    add_customers(node, &sink, &["acme", "bolt"]);
    plan(node, "35d");
    node.admin(&["migration", "announce"]);
    let waits = node.admin(&["migration", "status"]);
    assert!(
        waits.contains("emails are waiting for mx-c.relay.test, which waits for the DNS update"),
        "{waits}"
    );
    node.admin(&["name", "point", "mx-c.relay.test", "mx1", "--published"]);
    await_notification(node, "acme");
    await_notification(node, "bolt");
    dns.replace("acme.test", new);
    dns.replace("bolt.test", other);
    eventually("the survey", SOON, || {
        let rows = status(node);
        rows["acme"]["records"] == "moved" && rows["bolt"]["records"] == "elsewhere"
    });
    assert_eq!(status(node)["bolt"]["would_break"], false);
    node.admin(&["migration", "cancel"]);
    eventually("two more notifications", SOON, || sink.count() == 4);
    for notification in &sink.received()[2..] {
        let text = String::from_utf8(notification.text.clone()).unwrap();
        assert!(text.contains("Subject: Canceled: change of MX names\r\n"), "{text}");
        assert!(text.contains("can stay as they are") && !text.contains("IN MX"), "{text}");
    }
    assert_eq!(node.json(&["name", "show", "mx-c.relay.test"])["state"], "active", "acme uses it");
    assert_eq!(node.json(&["name", "show", OLD])["state"], "active");
}

#[test]
fn every_customer_gets_its_notification_although_leaders_are_killed() {
    let dns = NameServer::start(Software::Bind, &[("other.test", "")]);
    let sink = Sink::start();
    let mut fleet = fleet(&dns);
    let customers: Vec<String> = (0..150).map(|n| format!("c{n}")).collect();
    let names: Vec<&str> = customers.iter().map(String::as_str).collect();
    add_customers(&fleet.nodes[0], &sink, &names);
    plan(&fleet.nodes[0], "35d");
    announce(&fleet.nodes[0]);
    for round in 0..KILLS {
        let mark = sink.count() + 10;
        eventually("some notifications", SOON, || sink.count() >= mark.min(customers.len()));
        let leader = fleet.await_leader();
        fleet.nodes[leader].kill();
        fleet.nodes[leader].restart();
        println!("kill {round}: {} notifications so far", sink.count());
    }
    let mut ids = BTreeMap::<String, BTreeSet<String>>::new();
    // A lost notification stops the count, while a busy machine only slows it.
    for count in 1..=customers.len() {
        eventually(&format!("notifications for {count} customers"), SOON, || {
            for notification in sink.received() {
                let text = String::from_utf8(notification.text.clone()).unwrap();
                let id = text.lines().find(|line| line.starts_with("Message-ID: ")).unwrap();
                ids.entry(notification.to()[0].to_owned()).or_default().insert(id.to_owned());
            }
            ids.len() >= count
        });
    }
    assert!(
        ids.values().all(|ids| ids.len() == 1),
        "a repeated notification has the same ID: {ids:?}"
    );
}

#[test]
fn the_status_names_the_customers_who_were_not_reached() {
    let dns = NameServer::start(Software::Bind, &[("other.test", "")]);
    let sink = Sink::scripted(|step| match step {
        Step::Rcpt(to) if to.contains("ops@bolt") => Action::Reply("550 5.1.1 has left".into()),
        Step::Rcpt(to) if to.contains("gone@") => Action::Reply("550 5.1.1 has left".into()),
        Step::Rcpt(to) if to.contains("ops@slow") => Action::Reply("450 4.2.0 greylisted".into()),
        _ => Action::Default,
    });
    let fleet = fleet(&dns);
    let node = &fleet.nodes[1];
    add_customers(node, &sink, &["acme", "bolt", "slow"]);
    let contacts = ["--contact", "ops@acme.test", "--contact", "gone@acme.test"];
    node.admin(&[&["customer", "set", "acme"], &contacts[..]].concat());
    plan(node, "35d");
    announce(node);
    let states = || ["acme", "bolt", "slow"].map(|id| status(node)[id]["notified"].clone());
    eventually("the results", SOON, || states() == ["sent", "failed", "deferred"]);
    let shown = node.admin(&["migration", "status"]);
    assert!(shown.contains("1 sent, 1 failed, 1 queued"), "{shown}");
    assert!(shown.contains("  bolt: failed: 550 5.1.1 has left"), "{shown}");
    node.admin(&["customer", "set", "bolt", "--contact", "it@bolt.test"]);
    node.admin(&["migration", "remind"]);
    await_notification(node, "bolt");
}
