//! A generated day goes through a real Postfix relay and through three hosts with default settings.
//!
//! `DAY_SEED` chooses the day. `plan.rs` generates it, `server.rs` plays the customers' servers,
//! `sites.rs` starts the two relays, and `checks.rs` compares them.

mod checks;
mod plan;
mod server;
mod sites;

use std::collections::BTreeSet;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use self::checks::{AT_ONCE, Alarm, LATER_MAX, Outcome, has_incident};
use self::plan::Day;
use self::sites::Sites;
use crate::support::prometheus::{Prometheus, Speed};

/// The pause between two searches for incidents and alerts.
const WATCH_PAUSE: Duration = Duration::from_secs(10);
/// How many faults of each kind are printed.
const FAULTS_SHOWN: usize = 5;

/// The last reply of a relay for each recipient of a message.
type Replies = Vec<String>;

#[test]
fn we_are_as_quick_and_as_quiet_as_postfix_and_alarm_only_with_reason() {
    let seed = std::env::var("DAY_SEED").map_or(1, |seed| seed.parse().unwrap());
    println!("DAY_SEED={seed}");
    let day = Day::generate(seed);
    let sites = Sites::start(&day);
    let prometheus = Prometheus::watching(&sites.fleet, Speed::Production);
    let start = sites.begin_day();
    let (replies, alarms) = scope(|threads| {
        let watcher = threads.spawn(|| watch(&sites, &prometheus, start));
        let mut clients = Vec::new();
        for mail in &day.mail {
            sleep(mail.at.saturating_sub(start.elapsed()));
            clients.push([&sites.ours, &sites.postfix].map(|to| threads.spawn(|| to.submit(mail))));
        }
        let replies = clients.into_iter().map(|both| both.map(|client| client.join().unwrap()));
        (replies.collect(), watcher.join().unwrap())
    });

    let outcome = Outcome { day, sites, replies, alarms };
    let mut faults = [
        ("delays", outcome.delays()),
        ("silences", outcome.silences()),
        ("footprints", outcome.footprints()),
        ("false alarms", outcome.false_alarms()),
        ("missing alarms", outcome.missing_alarms()),
        ("false all-clears", outcome.false_all_clears()),
    ]
    .to_vec();
    faults.retain(|(_, found)| !found.is_empty());
    for (_, found) in &faults {
        found.iter().take(FAULTS_SHOWN).for_each(|fault| println!("\n{fault}"));
    }
    let counts: Vec<_> = faults.iter().map(|(kind, found)| (kind, found.len())).collect();
    assert!(counts.is_empty(), "DAY_SEED={seed}: {counts:?}");
}

/// The incidents, and the pending and firing alerts, until the last message has had its time.
fn watch(sites: &Sites, prometheus: &Prometheus, start: Instant) -> BTreeSet<Alarm> {
    let mut alarms = BTreeSet::new();
    while start.elapsed() < Day::LENGTH + AT_ONCE + LATER_MAX {
        sleep(WATCH_PAUSE);
        alarms.extend(prometheus.alerts().into_iter().map(|(name, _)| Alarm::Alert(name)));
        for row in sites.fleet.nodes[0].json(&["domain", "list"]).as_array().unwrap() {
            let domain = row["name"].as_str().unwrap().to_owned();
            if let Some(reply) = row["incident"]["reply"].as_str() {
                alarms.insert(Alarm::Incident { domain, reply: reply.to_owned() });
            } else if has_incident(&alarms, &domain) {
                alarms.insert(Alarm::Ended { domain });
            }
        }
    }
    alarms
}
