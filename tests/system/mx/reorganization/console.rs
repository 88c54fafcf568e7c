//! An admin retires a host and two MX names in Chromium, without a command, while a real Postfix
//! sends mail by the MX records in BIND. Two days pass when the test sets the clocks ahead.

use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Instant;

use jiff::{SignedDuration, Timestamp};

use super::world::{Zones, number, send_in_turn};
use super::{CUSTOMERS, LONG, NEW, OLD, ZONE, domain};
use crate::support::browser::{Browser, Screen, assert_accessible};
use crate::support::ca::Ca;
use crate::support::dns::tsig_key;
use crate::support::fixtures::access::run;
use crate::support::fleet::{Fleet, on_loopback};
use crate::support::node::{Node, Setup, http_get};
use crate::support::postfix::Postfix;
use crate::support::process::with_clock_in;
use crate::support::sink::Sink;
use crate::support::{eventually, scratch};

const HOSTS: [&str; 3] = ["ash", "birch", "cedar"];
/// The first two move when they are notified, the third when it is reminded, and the last one is
/// suspended.
const IDS: [&str; 4] = ["early", "eager", "late", "gone"];

fn address(at: usize) -> Ipv4Addr {
    Ipv4Addr::new(127, 20, 11, u8::try_from(at + 1).unwrap())
}

fn start_fleet(zones: &Zones, key: &str, ca: &Ca, clock: &Path) -> Fleet {
    let fleet = Fleet::with(&[0, 1, 2].map(|at| Setup {
        ip: Some(address(at)),
        dns: Some(zones.server.address()),
        tsig_key: Some(key.to_owned()),
        wrapper: with_clock_in(clock),
        ..on_loopback(HOSTS[at])
    }));
    let (node, server) = (&fleet.nodes[1], zones.server.address());
    for setting in [
        &format!("mx.zone {ZONE}"),
        &format!("mx.dns_primary {server}"),
        &format!("mx.dns_servers {server}"),
        "mx.ttl_during_move 1s",
        "mx.ttl 2s",
        "mx.survey_interval 1s",
        "mx.traffic_interval 1s",
        "mx.unused_after 3s",
        "service.address help@people.test",
    ] {
        run(node, &format!("settings set {setting}"));
    }
    let (cert, key) = ca.issue(&[&OLD[..], &NEW[..]].concat());
    run(node, &format!("name cert add --cert {} --key {}", cert.display(), key.display()));
    for (at, host) in HOSTS.into_iter().enumerate() {
        run(node, &format!("host set {host} --address {}", address(at)));
    }
    for (name, host) in OLD[..2].iter().zip(HOSTS) {
        run(node, &format!("name add {name} --host {host}"));
        eventually(name, LONG, || node.json(&["name", "show", name])["state"] == "active");
    }
    fleet
}

fn add_customers(node: &Node, zones: &Zones, people: &Sink, mailboxes: &Sink) {
    run(node, "customer add people --contact x@people.test");
    run(node, &format!("domain add people.test --customer people --route {}", people.route()));
    run(node, "customer suspend people");
    for id in IDS {
        zones.obey(&domain(id), &format!("IN MX 10 {}.\nIN MX 20 {}.", OLD[0], OLD[1]));
        run(node, &format!("customer add {id} --contact {id}@people.test"));
        let route = mailboxes.route();
        run(node, &format!("domain add {} --customer {id} --route {route}", domain(id)));
    }
    run(node, "customer suspend gone");
}

struct Admin(Browser);

impl Admin {
    /// Use the first link or button whose text begins with `words`, with the keyboard.
    fn press(&self, words: &str) -> &Self {
        self.0.press_enter_on(words);
        assert_accessible(&self.0);
        self
    }

    /// Enter a value in the field with this label.
    fn set(&self, label: &str, value: &str) -> &Self {
        self.0.evaluate(&format!(
            "const field = [...document.querySelectorAll('label')]
                 .find(one => one.textContent.startsWith({label:?})).control;
             if (field.type == 'checkbox') field.click(); else field.value = {value:?};"
        ));
        self
    }

    fn text(&self) -> String {
        let text = self.0.evaluate("return document.querySelector('main').innerText");
        Vec::from_iter(text.as_str().unwrap().split_whitespace()).join(" ")
    }

    #[track_caller]
    fn sees(&self, words: &str) -> &Self {
        assert!(self.text().contains(words), "no {words:?} in {}", self.text());
        self
    }

    /// Wait without touching the page, which must update by itself.
    fn waits_for(&self, words: &str) -> &Self {
        let deadline = Instant::now() + LONG;
        eventually(words, LONG * 2, || self.text().contains(words) || Instant::now() > deadline);
        self.sees(words)
    }
}

fn in_hours(hours: i64) -> String {
    (Timestamp::now() + SignedDuration::from_hours(hours)).strftime("%FT%R").to_string()
}

/// Running hosts distrust a jump of their clocks for an hour, so they are stopped for it.
fn let_two_days_pass(fleet: &mut Fleet, clock: &Path) {
    fleet.nodes.iter_mut().for_each(|node| assert!(node.terminate().success()));
    std::fs::write(clock, "+49h").unwrap();
    fleet.nodes.iter_mut().for_each(Node::restart);
}

fn plan_everything(admin: &Admin) {
    admin.press("Hosts").press("Add an MX name").set("Name", NEW[0]).set("Host", "cedar");
    admin.press("Add MX name").sees("was added").waits_for(&format!("{} active", NEW[0]));
    admin.press(&format!("Move {}", OLD[1])).set("Host", "cedar").press("Continue");
    admin.sees("DNS changes now").press("Move").waits_for(&format!("{} redirected cedar", OLD[1]));

    admin.press("ash").press("Drain").set("Start", &in_hours(24)).press("Show the plan");
    admin.sees(&format!("{} birch", OLD[0])).press("Schedule the drain").sees("Its drain begins");

    admin.press("Migration").press("Plan a migration").set(OLD[0], "").set(OLD[1], "");
    admin.set("On birch", NEW[1]).set("End", &in_hours(9 * 24)).set("Reason", "We are moving.");
    admin.press("Show the plan").sees("late missing").sees("none while it is suspended");
    admin.press("Announce").sees("we write to 3 customers").sees("We are moving.");
    admin.press("Announce").sees("The migration is announced");
}

#[test]
fn a_host_and_two_names_are_retired_with_only_a_browser() {
    let (folder, key) = (scratch(), tsig_key("mxfleet"));
    let (clock, ca) = (folder.path().join("clock"), Ca::new(folder.path()));
    std::fs::write(&clock, "+0").unwrap();
    let mut zones = Zones::start(&[(ZONE, ""), (CUSTOMERS, ""), ("test", "")], &key, folder.path());
    zones.use_clock_in(&clock);
    let mut fleet = start_fleet(&zones, &key, &ca, &clock);
    let (people, mailboxes) = (Sink::start(), Sink::start());
    add_customers(&fleet.nodes[1], &zones, &people, &mailboxes);
    let postfix = Postfix::that_sends_by_mx(zones.server.on_port_53(), ca.file());
    let mail =
        send_in_turn(&postfix, IDS[..3].iter().map(|id| format!("u@{}", domain(id))).collect());
    let emails = |id: &str| {
        let all =
            people.received().into_iter().filter(|it| it.to() == [format!("{id}@people.test")]);
        let all = all.map(|it| String::from_utf8_lossy(&it.text).into_owned());
        Vec::from_iter(all.filter(|text| text.contains("IN MX")))
    };

    let admin = Admin(Browser::open(Screen { width: 1280, dark: false }));
    let link = fleet.nodes[1].json(&["operator", "add", "jane", "--role", "admin"])["link"].clone();
    let secret = link.as_str().unwrap().rsplit('/').next().unwrap();
    admin.0.go(&format!("http://{}/login/{secret}", fleet.nodes[1].console()));
    plan_everything(&admin);
    admin.waits_for("Notified 3 of 3 customers");
    let status = http_get(fleet.nodes[1].http(), "/").unwrap().1;
    assert!(status.contains("ash will be taken out of service"), "{status}");
    IDS[..2].iter().for_each(|id| zones.obey(&domain(id), &emails(id)[0]));
    admin.waits_for("Changed their records 2 of 3");
    admin.sees("late missing Its MX records still have an old name").sees("delivered");
    admin.press("Finish now").sees("may lose mail").press("Cancel").press("Hosts").press("ash");

    let_two_days_pass(&mut fleet, &clock);
    admin.waits_for("ash can be switched off");
    // The page has gone on asking while the hosts were stopped.
    let complaints = admin.0.complaints();
    assert!(complaints.iter().all(|it| it.contains("ERR_CONNECTION_REFUSED")), "{complaints:?}");
    assert!(fleet.nodes[0].terminate().success());
    eventually("the reminder", LONG, || emails("late").len() == 2);
    zones.obey(&domain("late"), &emails("late")[1]);
    admin.press("Migration").waits_for("Changed their records 3 of 3");
    eventually("the last mail by an old name", LONG, || !admin.text().contains("still arrives"));
    admin.press("Finish now").sees("No active customer uses an old name").press("Finish now");
    admin.sees("The migration is finished");
    eventually("the old names to go", LONG, || {
        OLD[..2].iter().all(|it| zones.server.ask(it, "A").is_empty())
    });

    let sent = mail.stop();
    eventually("all mail", LONG, || mailboxes.count() >= sent);
    fleet.nodes[1..].iter().for_each(|node| node.await_empty_queue(LONG));
    let mut arrived = Vec::from_iter(mailboxes.received().iter().map(|it| number(&it.text)));
    arrived.sort_unstable();
    assert_eq!(arrived, Vec::from_iter(0..sent));
    assert_eq!(IDS.map(|id| emails(id).len()), [1, 1, 2, 0]);
    assert_eq!(admin.0.complaints(), Vec::<String>::new());
}
