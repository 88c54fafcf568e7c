//! Floods of the audit log, and erasing.

use super::*;
use crate::AuditEvent;
use crate::parts::testing::{pieces_of, restored};

const NOW: UnixTime = UnixTime::from_ms(1_800_000_000_000);
/// Long records, more than the largest section holds.
const FLOOD: usize = shares::CHANGES_BYTES_MAX / WHAT_BYTES_MAX;

fn add(log: &mut AuditLog, kind: AuditKind, host: &str, actor: &str, what: &str) {
    let events = vec![AuditEvent::new(kind, NOW, actor, what)];
    let request = Request::new(1, "node", NOW, Command::Audit(events));
    log.record((1, NOW), Some(host), &request, Ok(Vec::new()));
}

fn flood(log: &mut AuditLog, kind: AuditKind, host: &str, actor: impl Fn(usize) -> String) {
    (0..FLOOD).for_each(|n| add(log, kind, host, &actor(n), &format!("{n:0600}")));
}

fn count(log: &AuditLog, what: &str) -> usize {
    log.iter().filter(|entry| entry.record.what == what).count()
}

#[test]
fn a_flood_pushes_out_only_the_oldest_records_of_its_actor() {
    let mut log = AuditLog::default();
    for actor in ["root at mx1", "customer bolt"] {
        (0..1000).for_each(|_| add(&mut log, AuditKind::Change, "mx1", actor, "evidence"));
    }
    flood(&mut log, AuditKind::Change, "mx1", |n| format!("billing at mx1 (way {n})"));
    flood(&mut log, AuditKind::Change, "mx1", |_| "customer acme".to_owned());
    assert_eq!(count(&log, "evidence"), 2000);
    let bytes: usize = log.iter().map(shares::size).sum();
    assert!(bytes <= shares::CHANGES_BYTES_MAX + shares::SECTION_BYTES_MAX, "{bytes}");
    let of_acme = log.iter().filter(|entry| entry.record.actor == "customer acme");
    let ids: Vec<u64> = of_acme.map(|entry| entry.id).collect();
    assert_eq!(ids[0], 2000 + 2 * FLOOD as u64);
    let fitting = shares::SECTION_BYTES_MAX / WHAT_BYTES_MAX;
    assert!(ids.len() > fitting * 2 / 3 && ids.windows(2).all(|pair| pair[0] == pair[1] + 1));
}

#[test]
fn a_source_pushes_out_nothing_of_admins_or_of_other_sources() {
    let mut log = AuditLog::default();
    for actor in ["root at mx1", "source git at mx1", "source root, run by root at mx1"] {
        add(&mut log, AuditKind::Change, "mx1", actor, "evidence");
    }
    flood(&mut log, AuditKind::Change, "mx1", |_| "source root at mx1".to_owned());
    assert_eq!(count(&log, "evidence"), 3);
}

#[test]
fn many_actors_push_out_nothing_of_other_kinds_of_operators_or_of_other_hosts() {
    let mut log = AuditLog::default();
    (0..1000).for_each(|_| add(&mut log, AuditKind::Change, "mx1", "root at mx1", "evidence"));
    flood(&mut log, AuditKind::FailedLogin, "mx1", |n| format!("2001:db8:{n:x}::"));
    flood(&mut log, AuditKind::Change, "mx1", |n| format!("customer c{n}"));
    flood(&mut log, AuditKind::Change, "mx3", |n| format!("thief{n} as root at mx3"));
    assert_eq!(count(&log, "evidence"), 1000);
}

#[test]
fn a_restored_log_gives_up_the_same_records() {
    let mut log = AuditLog::default();
    flood(&mut log, AuditKind::Search, "mx1", |n| format!("user{}", n % 7));
    let mut restored = restored(&log);
    for log in [&mut log, &mut restored] {
        (0..FLOOD / 4).for_each(|_| add(log, AuditKind::Search, "mx2", "jane", &"x".repeat(500)));
    }
    assert!(pieces_of(&log) == pieces_of(&restored));
}

#[test]
fn an_event_from_a_wrong_clock_is_not_old_at_once() {
    let login =
        Command::Audit(vec![AuditEvent::new(AuditKind::Login, UnixTime::EPOCH, "jane", "login")]);
    let mut state = State::default();
    state.apply(1, &Request::new(1, "node", NOW, login)).unwrap();
    assert_eq!(state.audit_entries().next().unwrap().record.at, NOW - DELAY_MAX);
}

#[test]
fn an_erased_address_leaves_the_searches_but_they_remain() {
    let mut log = AuditLog::default();
    let search = "trace --from <Ann@a.test> --to joann@a.test";
    add(&mut log, AuditKind::Search, "mx1", "jane", search);
    log.erase(&State::default().person("ann@a.test"));
    assert_eq!(count(&log, "trace --from ***@a.test --to joann@a.test"), 1);
}
