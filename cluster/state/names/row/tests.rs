//! Moves of a name, and what DNS caches may still have.

use mxfleet_util::duration::{HOUR, MILLISECOND, MINUTE};
use mxfleet_util::testing::EPOCH;

use super::*;

const TTL: Ttl = Ttl { normal_s: 3600, low_s: 60 };

fn active() -> MxName {
    let mut name = MxName::new("mx-a.relay.example", 1);
    name.point(Some(1), EPOCH, false, EPOCH);
    name.observe(Some(1), 3600, EPOCH);
    assert_eq!((name.status(), name.observed_host), (NameStatus::Active, Some(1)));
    name
}

#[test]
fn a_move_is_done_once_dns_answers_it_and_the_old_host_counts_until_caches_expire() {
    let mut name = active();
    let now = EPOCH + 10 * HOUR;
    name.point(Some(2), now, false, now);
    assert_eq!(name.desired_record(now, TTL), Some((2, 60)));
    assert_eq!(name.observed_host, Some(1), "DNS does not answer it yet");
    name.observe(Some(1), 3600, now);
    assert_eq!(name.observed_host, Some(1), "DNS still answers the old host");
    name.observe(Some(2), 60, now + 5 * MILLISECOND);
    assert_eq!((name.status(), name.observed_host), (NameStatus::Redirected, Some(2)));
    let hosts = |name: &MxName, now| name.possible_hosts(now).collect::<Vec<_>>();
    assert_eq!(hosts(&name, now + HOUR), [2, 1], "the old TTL was an hour");
    assert_eq!(hosts(&name, now + 5 * MILLISECOND + HOUR), [2]);
    assert_eq!(
        name.desired_record(now + 5 * MILLISECOND + HOUR, TTL),
        Some((2, 3600)),
        "raised afterwards"
    );
    name.observe(Some(2), 3600, now + 6 * MILLISECOND + HOUR);
    assert_eq!(hosts(&name, now + 7 * MILLISECOND + HOUR), [2], "which adds no old host");
}

#[test]
fn a_ttl_that_only_some_servers_answered_counts_in_full() {
    let mut name = active();
    name.observe(Some(1), 60, EPOCH + HOUR);
    let now = EPOCH + 10 * HOUR;
    assert_eq!(name.desired_record(now, TTL), Some((1, 3600)), "the normal TTL");
    name.announce_ttl(3600);
    name.announce_ttl(60);
    assert!(!name.has_ttl(3600) && !name.has_ttl(60));
    // Another server was down until the name had moved.
    name.point(Some(2), now, false, now);
    name.observe(Some(2), 60, now + 5 * MILLISECOND);
    assert_eq!(
        name.possible_hosts(now + HOUR).collect::<Vec<_>>(),
        [2, 1],
        "some resolvers cached it for an hour"
    );
    assert_eq!(name.possible_hosts(now + 5 * MILLISECOND + HOUR).collect::<Vec<_>>(), [2]);
    assert!(name.has_ttl(60));
}

#[test]
fn the_ttl_is_lowered_before_a_planned_move() {
    let mut name = active();
    let date = EPOCH + 100 * HOUR;
    name.point(Some(2), date, false, EPOCH + HOUR);
    assert_eq!(name.desired_record(EPOCH + 97 * HOUR, TTL), Some((1, 3600)));
    assert_eq!(name.desired_record(EPOCH + 98 * HOUR, TTL), Some((1, 60)));
    name.observe(Some(1), 60, EPOCH + 98 * HOUR);
    assert_eq!(name.cached_until, EPOCH + 99 * HOUR);
    assert_eq!(name.desired_record(date, TTL), Some((2, 60)));
    name.observe(Some(2), 60, date);
    assert_eq!(name.possible_hosts(date + 59 * SECOND).collect::<Vec<_>>(), [2, 1]);
    assert_eq!(name.possible_hosts(date + MINUTE).collect::<Vec<_>>(), [2]);
}

#[test]
fn a_move_cancelled_half_way_counts_both_hosts_until_caches_expire() {
    let mut name = active();
    let now = EPOCH + 10 * HOUR;
    name.point(Some(2), now, false, now);
    name.cancel_move(now + MILLISECOND);
    assert_eq!(name.desired_host(), Some(1));
    assert!(name.possible_hosts(now + MILLISECOND).any(|host| host == 2), "a server may answer 2");
    name.observe(Some(1), 60, now + 2 * MILLISECOND);
    assert!(
        name.possible_hosts(now + 3 * MILLISECOND).any(|host| host == 2),
        "and resolvers may have it"
    );
    assert_eq!(name.possible_hosts(now + 2 * MILLISECOND + HOUR).collect::<Vec<_>>(), [1]);
}

#[test]
fn a_name_can_point_elsewhere_until_its_planned_move() {
    let mut name = active();
    let (now, date) = (EPOCH + 10 * HOUR, EPOCH + 100 * HOUR);
    let later = PendingMove { to: Some(2), starts_at: date, rehome: true, meanwhile: None };
    name.point_until(Some(1), &later, now);
    assert_eq!(name.pending, Some(later.clone()), "DNS answers 1 already");
    name.point(Some(2), now, true, now);
    name.observe(Some(2), 60, now);
    name.point_until(Some(1), &later, now + MILLISECOND);
    assert_eq!(name.desired_record(now + MILLISECOND, TTL), Some((1, 60)));
    assert_eq!((name.desired_host(), name.is_moving(now + MILLISECOND)), (Some(2), true));
    name.observe(Some(1), 60, now + 2 * MILLISECOND);
    assert_eq!(name.pending, Some(later));
    assert_eq!((name.observed_host, name.is_moving(now + 2 * MILLISECOND)), (Some(1), false));
    assert_eq!(name.desired_record(now + 2 * MILLISECOND, TTL), Some((1, 3600)));
    name.observe(Some(2), 60, date);
    assert_eq!((name.status(), name.observed_host), (NameStatus::Active, Some(2)));
}

#[test]
fn a_planned_move_does_not_extend_how_long_an_old_host_counts() {
    let mut name = active();
    let (now, date) = (EPOCH + 10 * HOUR, EPOCH + 100 * HOUR);
    name.point(Some(2), now, false, now);
    name.observe(Some(2), 60, now);
    name.point(Some(3), date, false, now + MILLISECOND);
    let hosts = |name: &MxName, now| name.possible_hosts(now).collect::<Vec<_>>();
    assert_eq!(hosts(&name, now + HOUR - MILLISECOND), [2, 3, 1], "the old TTL");
    assert_eq!(hosts(&name, now + HOUR), [2, 3], "and no longer");
    assert_eq!(hosts(&name, date), [2, 3], "nor again at the date");
    name.point(Some(4), date, false, date);
    assert_eq!(hosts(&name, date + MILLISECOND), [2, 4, 3], "a server may answer 3");
}

#[test]
fn a_move_under_way_continues_until_the_next_planned_one() {
    let mut name = active();
    let (now, date) = (EPOCH + 10 * HOUR, EPOCH + 100 * HOUR);
    name.point(Some(2), now, false, now);
    name.point(Some(3), date, false, now + MILLISECOND);
    assert_eq!(name.desired_record(now + MILLISECOND, TTL), Some((2, 60)));
    assert!(name.possible_hosts(date - MILLISECOND).any(|host| host == 2), "a server may answer 2");
    name.observe(Some(2), 60, now + 2 * MILLISECOND);
    assert_eq!((name.observed_host, name.desired_host()), (Some(2), Some(3)));
    let hosts = |name: &MxName, now| name.possible_hosts(now).collect::<Vec<_>>();
    assert_eq!(hosts(&name, now + 2 * MILLISECOND + HOUR), [2, 3]);
}

#[test]
fn cancelling_a_planned_move_restores_the_name() {
    let mut name = active();
    let before = name.clone();
    name.point(Some(2), EPOCH + 100 * HOUR, true, EPOCH + 10 * HOUR);
    name.cancel_move(EPOCH + 11 * HOUR);
    assert_eq!(name, before);
}
