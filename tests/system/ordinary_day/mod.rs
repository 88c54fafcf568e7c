//! A generated day goes through a real Postfix relay and through three hosts with default settings.
//! Good mail that Postfix delivers at once must not wait with us (promise 16), and servers that
//! work must alarm nobody.
//!
//! `DAY_SEED` chooses the day. `plan.rs` generates it, `server.rs` plays the customers' servers,
//! and `sites.rs` starts the two relays.

mod plan;
mod server;
mod sites;

use std::collections::BTreeSet;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use self::plan::{Day, Kind, Mail};
use self::sites::{Site, Sites};
use crate::support::prometheus::{Prometheus, Speed};

/// Postfix has delivered a message at once if it took no longer than this.
const AT_ONCE: Duration = Duration::from_secs(5);
/// How much later than with Postfix such a message may arrive.
const LATER_MAX: Duration = Duration::from_secs(10);
/// The pause between two searches for incidents and alerts.
const WATCH_PAUSE: Duration = Duration::from_secs(10);
/// Late messages whose history is printed.
const HISTORIES_MAX: usize = 5;

/// The last reply of a relay for each recipient of a message.
type Replies = Vec<String>;

#[test]
fn good_mail_never_waits_and_working_servers_alarm_nobody() {
    let seed = std::env::var("DAY_SEED").map_or(1, |seed| seed.parse().unwrap());
    println!("DAY_SEED={seed}");
    let day = Day::generate(seed);
    let sites = Sites::start(&day);
    let prometheus = Prometheus::watching(&sites.fleet, Speed::Production);
    let start = sites.begin_day();
    let (replies, mut alarms) = scope(|threads| {
        let watcher = threads.spawn(|| watch(&sites, &prometheus, start));
        let mut clients = Vec::new();
        for mail in &day.mail {
            sleep(mail.at.saturating_sub(start.elapsed()));
            clients.push([&sites.ours, &sites.postfix].map(|to| threads.spawn(|| to.submit(mail))));
        }
        let replies = clients.into_iter().map(|both| both.map(|client| client.join().unwrap()));
        (replies.collect::<Vec<_>>(), watcher.join().unwrap())
    });
    alarms.extend(sites.notifications());

    let (mut compared, mut faults) = (0, Vec::new());
    for (mail, [ours, _]) in day.mail.iter().zip(&replies).filter(|(m, _)| m.kind == Kind::Good) {
        for (to, reply) in mail.to.iter().zip(ours) {
            let Some(usual) = at_once(&day, &sites.postfix, mail, to) else { continue };
            compared += 1;
            faults.extend(
                fault(&sites.ours, mail, to, reply, usual).map(|what| (mail, to, reply, what)),
            );
        }
    }
    let texts = [&sites.ours, &sites.postfix].map(Site::texts);
    println!("{} messages; {compared} good ones compared; texts: {texts:?}", day.mail.len());
    for (mail, to, reply, what) in faults.iter().take(HISTORIES_MAX) {
        println!("\n{} to {to} at {:?}: {what}", mail.id(), mail.at);
        println!("{:?}\n{}", day.server_of(to), sites.history(mail, reply));
    }
    let is_named = |name: &&String| alarms.iter().any(|alarm| alarm.contains(&format!("\"{name}")));
    for name in day.domains.iter().map(|domain| &domain.name).filter(is_named) {
        let deferred = sites.fleet.nodes[0].admin(&["queue", "list", "--domain", name]);
        println!("\n{name}: {:?}\n{deferred}", day.server_of(&format!("@{name}")));
    }
    assert!(compared > 100, "DAY_SEED={seed}: Postfix has delivered too little");
    assert!(
        faults.is_empty() && alarms.is_empty(),
        "DAY_SEED={seed}: {} of {compared} good messages were not delivered at once; alarms: \
         {alarms:#?}",
        faults.len()
    );
    assert!(texts[0] <= 2 * texts[1], "DAY_SEED={seed}: too many texts");
}

/// The incidents, and the pending and firing alerts, until the last message has had its time.
fn watch(sites: &Sites, prometheus: &Prometheus, start: Instant) -> BTreeSet<String> {
    let mut alarms = BTreeSet::new();
    while start.elapsed() < Day::LENGTH + AT_ONCE + LATER_MAX {
        sleep(WATCH_PAUSE);
        alarms.extend(prometheus.alerts().into_iter().map(|(name, _)| format!("alert {name}")));
        for row in sites.fleet.nodes[0].json(&["domain", "list"]).as_array().unwrap() {
            let (name, incident) = (&row["name"], &row["incident"]);
            if !incident.is_null() {
                alarms.insert(format!("{name}: {} {}", incident["problem"], incident["reply"]));
            }
        }
    }
    alarms
}

/// When Postfix has delivered a message, if it did so at once. Around an outage, chance decides
/// which relay comes in time.
fn at_once(day: &Day, postfix: &Site, mail: &Mail, to: &str) -> Option<Duration> {
    let outage = day.server_of(to).outage.as_ref();
    let is_near = outage.is_some_and(|it| mail.at + LATER_MAX > it.start && mail.at < it.end);
    postfix.arrivals(mail, to).first().copied().filter(|at| *at <= mail.at + AT_ONCE && !is_near)
}

/// What the fleet has done wrong with a message that Postfix has delivered at the time `usual`.
fn fault(ours: &Site, mail: &Mail, to: &str, reply: &str, usual: Duration) -> Option<String> {
    match ours.arrivals(mail, to)[..] {
        _ if !reply.starts_with("250") => Some(format!("the reply was {reply}")),
        [] => Some("it has not arrived".to_owned()),
        [at] if at > usual + LATER_MAX => Some(format!("it is {:?} later", at - usual)),
        [_] => None,
        _ => Some("it has arrived more than once".to_owned()),
    }
}
