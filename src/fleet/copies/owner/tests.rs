//! What the owner knows about its copies, what it reports, and what it permits.

use std::time::Duration;

use mxfleet_base::telemetry::delivery_log::DuplicateCause;
use mxfleet_cluster::settings::CopyRule;
use mxfleet_delivery::worker::DeliveryPermit;

use super::destinations::SENT_JUST_NOW;
use super::intents::{Intent, Standing, Step, patience};
use super::placement::{Candidate, Fault};
use super::*;
use crate::copies::evidence::Activity;
use crate::copies::findings::Findings;
use crate::copies::messages::Listed;
use crate::copies::previous::Running;
use crate::copies::protocol::Loss;

const SEND: Step = Step::Done(DeliveryPermit::Send);
const HOSTS: &[Candidate] = &[Candidate { id: 3, is_in_same_zone: false, round_trip: None }];

fn id(micros: u64) -> EntryId {
    EntryId::new(micros, 1).unwrap()
}

/// An owner whose messages 1 to 3 have copies at rest on host 2.
fn owner() -> Owner {
    let mut owner = Owner::default();
    owner.checked(&[2], Vec::new());
    (1..=3).for_each(|micros| owner.copied(2, id(micros), false, Instant::now()));
    owner
}

fn declare(owner: &mut Owner, micros: u64, is_late: bool) -> Step {
    let intent = Intent { id: id(micros), to: &"a.test".into(), is_late, may_copy: true };
    let standing = || Standing { is_current: true, is_sole_owner: true, others: vec![2] };
    owner.declare_intent(intent, standing, Instant::now())
}

/// The tombstones that a host gets and confirms now.
fn tombstones(owner: &mut Owner, host: HostId) -> Vec<EntryId> {
    let releases = owner.releases_for(host, |_| true);
    owner.released(host, &releases);
    releases.ended
}

#[test]
fn a_tombstone_reaches_the_holder_or_else_a_witness() {
    let mut owner = owner();
    owner.ended(&[id(1), id(9)], HOSTS);
    assert_eq!(tombstones(&mut owner, 3), [id(9)], "it has no copy");
    owner.report_failed(2, HOSTS);
    assert_eq!([2, 3].map(|host| tombstones(&mut owner, host)), [[id(1)]; 2]);
    owner.ended(&[id(2)], HOSTS);
    assert_eq!(tombstones(&mut owner, 3), [id(2)]);
    assert_eq!(owner.departed([id(3)].into_iter()), [(2, vec![id(3)])].into());
    assert!(!owner.may_hold(2, id(3)), "a message that has not ended releases nothing");
}

#[test]
fn a_copy_that_is_stored_during_its_release_counts_as_missing_or_is_released_again() {
    let mut owner = Owner::default();
    owner.copy_unconfirmed(3, id(1), false);
    owner.ended(&[id(2)], HOSTS);
    let releases = owner.releases_for(3, |_| true);
    (1..=2).for_each(|micros| owner.copied(3, id(micros), false, Instant::now()));
    owner.released(3, &releases);
    assert_eq!(owner.lacking(&[id(1)], &[3]), [id(1)]);
    assert_eq!(tombstones(&mut owner, 3), [id(2)]);
    assert!(owner.uninformed(true).is_empty());
}

#[test]
fn holders_learn_which_messages_are_being_delivered() {
    let (mut owner, start) = (owner(), Instant::now());
    let at = |ms| start + Duration::from_millis(ms);
    owner.copied(2, id(4), true, start);
    owner.delivering([id(4), id(7)], at(500)); // one has no copy
    owner.delivering([], at(1400));
    assert!(owner.uninformed(true).is_empty(), "a new copy is active");
    owner.delivering([], at(1500));
    assert!(owner.uninformed(false).is_empty());
    assert_eq!(owner.take_outdated(2), [id(4)]);

    owner.delivering([id(4)], at(9000));
    owner.outdate(&[id(4)]); // the report of its state has failed
    assert_eq!((owner.intents_for(2), owner.take_outdated(2)), (Some(vec![id(4)]), vec![]));
    assert_eq!(owner.uninformed(false), [2], "until it has answered");
    owner.intents_received(2, &[id(4)], &[], Duration::ZERO);
    assert!(owner.uninformed(true).is_empty());
    owner.delivering([], at(10_000));
    assert_eq!(owner.take_outdated(2), [id(4)]);
}

#[test]
fn the_evidence_of_a_crash_stays_until_its_messages_are_checked() {
    let running = |boot: &str, list: &[&str]| Running {
        boot: boot.into(),
        unreachable: list.iter().map(|to| (*to).into()).collect(),
    };
    let (boot, crashed) = ("new".into(), Some(running("old", &["a.test", "b.test"])));
    let previous = Previous { boot, crashed, gap_us: 2..3, ..Previous::default() };
    let (mut owner, now) = (Owner::new(previous.into()), Instant::now());
    assert_eq!([1, 3].map(|it| declare(&mut owner, it, false)), [Step::Await, Step::Checkpoint]);
    assert_eq!(owner.checkpoint(now), Some(running("old", &["b.test"])));
    owner.destinations.recorded(running("old", &["b.test"]));
    assert_eq!(declare(&mut owner, 3, false), SEND, "new mail goes on");

    let mut listing = owner.answered(2, 7, 0).unwrap();
    for (id, activity) in [(id(1), Activity::Active), (id(2), Activity::AtRest)] {
        owner.listed(&mut listing, Listed { id, activity, open: 1, is_outgoing: false }, Some(1));
    }
    assert_eq!([1, 2].map(|micros| owner.suspect(id(micros)).is_some()), [true, false]);
    assert_eq!(owner.take_outdated(2), []);
    owner.checked(&[2], vec![id(1)]);
    assert_eq!(declare(&mut owner, 1, false), Step::Await);
    assert_eq!((owner.intents_for(2), owner.take_outdated(2)), (Some(vec![id(1)]), vec![id(2)]));
    assert_eq!(owner.checkpoint(now), Some(running("new", &[])));
}

#[test]
fn a_holder_that_has_restarted_first_learns_which_copies_only_wait() {
    let mut owner = owner();
    owner.reconciled(2, 7);
    let (mut listing, activity) = (owner.answered(2, 8, 0).unwrap(), Activity::Unreported);
    for (id, open) in [(id(1), 1), (id(2), 2), (id(3), 1)] {
        owner.listed(&mut listing, Listed { id, activity, open, is_outgoing: false }, Some(1));
    }
    owner.delivering([id(3)], Instant::now());
    assert_eq!((owner.take_unchanged(2), owner.take_outdated(2).len()), (vec![id(1)], 2));
}

#[test]
fn a_listing_is_repeated_if_a_copy_may_have_arrived_meanwhile() {
    let mut owner = Owner::default();
    assert!(owner.answered(2, 7, 0).is_some());
    owner.copy_unconfirmed(2, id(1), false);
    owner.reconciled(2, 7);
    assert_eq!([7, 7, 8].map(|it| owner.answered(2, it, 0).is_some()), [true, false, true]);
    let later = (0..2 * peer::LATE_COPY_SURVEYS).filter_map(|_| owner.answered(2, 7, 0));
    assert_eq!(later.count(), 1, "a listing may overtake the call that stores the copy");
}

#[test]
fn orphans_wait_for_a_silent_host_until_the_limit() {
    let (mut owner, start, limit) = (Owner::default(), Instant::now(), Duration::from_secs(60));
    for (waited, waits) in [(Duration::ZERO, true), (limit / 2, true), (limit, false)] {
        assert!(owner.answered(2, 7, 0).is_some(), "the holder is listed again");
        assert_eq!(owner.postpone(2, limit, start + waited), waits);
        assert_eq!(owner.reconciled(2, 7), !waits);
        assert_eq!(owner.reconciled_with().is_empty(), waits, "the holder is not safe to stop");
        assert_eq!(owner.check_due(), Some(vec![2]), "the rest of the queue is checked meanwhile");
    }
    assert!(owner.answered(2, 7, 0).is_none());
    assert!(owner.postpone(2, limit, start + limit), "later orphans wait anew");
}

#[test]
fn a_copy_on_a_host_that_leaves_is_kept_until_there_is_another() {
    let mut owner = owner();
    owner.copied(3, id(1), false, Instant::now());
    assert_eq!(owner.lacking(&[id(1), id(2)], &[3]), [id(2)]);
    owner.release_others(&[3], |_| false);
    assert_eq!(owner.releases_for(2, |_| true).surplus, [id(1)]);
    owner.release_others(&[], |_| false);
    assert_eq!(owner.holders_of(id(2)), [2], "it only does not answer at the moment");
    owner.release_others(&[], |holder| holder == 2);
    assert!(owner.holders_of(id(2)).is_empty(), "no other host can have it");
    owner.forget_hosts(|holder| holder == 2);
    assert!(owner.uninformed(true).is_empty() && owner.holders_of(id(1)) == [3]);
}

#[test]
fn a_transfer_is_a_delivery_intent_for_the_other_holders() {
    let mut owner = owner();
    owner.copied(3, id(1), false, Instant::now());
    owner.handing_over(3, id(1));
    assert_eq!([2, 3].map(|host| owner.intents_for(host)), [Some(vec![id(1)]), None]);
}

#[test]
fn deliveries_wait_for_a_silent_holder_only_once() {
    let mut owner = owner();
    assert_eq!([false, true].map(|late| declare(&mut owner, 1, late)), [Step::Await, Step::Copy]);
    assert_eq!(declare(&mut owner, 2, false), Step::Copy);
    owner.intents_received(2, &[id(1), id(2)], &[], patience());
    assert_eq!(declare(&mut owner, 2, false), SEND);
    assert_eq!(owner.intents_for(2), Some(vec![]), "it is called until it answers in time");
    owner.intents_received(2, &[], &[], Duration::ZERO);
    assert_eq!(declare(&mut owner, 3, false), Step::Await);
}

#[test]
fn a_message_whose_copy_is_missing_waits_and_is_marked_if_a_host_cannot_be_asked() {
    let (mut owner, mut findings) = (owner(), Findings::default());
    assert_eq!(declare(&mut owner, 1, false), Step::Await);
    owner.intents_received(2, &[id(1)], &[id(1)], Duration::ZERO);
    findings.missing.insert(2);
    let verdicts = owner.judge(&[id(1), id(2)], &findings, None);
    assert_eq!(verdicts.marks, [(id(1), DuplicateCause::HostUnreachable)].into());
    assert_eq!(declare(&mut owner, 1, false), Step::Done(DeliveryPermit::Wait));
    owner.verified(&verdicts.cleared);
    assert_eq!(declare(&mut owner, 1, false), SEND);
}

#[test]
fn a_host_that_is_cut_off_marks_a_message_whose_unconfirmed_copy_lacks_the_intent() {
    let mut owner = owner();
    owner.copy_unconfirmed(3, id(4), false);
    owner.copy_unconfirmed(3, id(5), true);
    let intents =
        [(5, "a", false), (4, "a", false), (4, "a", true), (4, "a", false), (4, "b", false)];
    let steps = intents.map(|(micros, to, is_late)| {
        let intent = Intent { id: id(micros), to: &to.into(), is_late, may_copy: true };
        let standing = || Standing { is_current: false, is_sole_owner: false, others: vec![2] };
        owner.declare_intent(intent, standing, Instant::now())
    });
    let mark = || Step::Done(DeliveryPermit::Mark(DuplicateCause::HostUnreachable));
    assert_eq!(steps, [SEND, Step::Await, mark(), SEND, mark()]);
}

#[test]
fn a_host_that_is_declared_lost_during_its_start_delivers_only_new_mail() {
    let mut owner = Owner::new(Previous { gap_us: 2..3, ..Previous::default() }.into());
    owner.checked(&[], Vec::new());
    let steps = [1, 3].map(|micros| {
        let intent = Intent { id: id(micros), to: &"a".into(), is_late: false, may_copy: true };
        let standing = || Standing { is_current: true, is_sole_owner: false, others: vec![2] };
        owner.declare_intent(intent, standing, Instant::now())
    });
    assert_eq!(steps, [Step::Done(DeliveryPermit::Wait), SEND]);
}

#[test]
fn a_host_that_has_not_listed_its_copies_counts_as_a_silent_holder_of_older_mail() {
    let mut owner = Owner::new(Previous { gap_us: 2..3, ..Previous::default() }.into());
    owner.checked(&[], Vec::new());
    let cut_off = |owner: &mut Owner| {
        let intent = Intent { id: id(1), to: &"a".into(), is_late: false, may_copy: true };
        let standing = || Standing { is_current: false, is_sole_owner: false, others: vec![2] };
        owner.declare_intent(intent, standing, Instant::now())
    };
    assert_eq!(cut_off(&mut owner), Step::Done(DeliveryPermit::Wait));
    assert_eq!(declare(&mut owner, 1, false), Step::Copy);
    owner.reconciled(2, 7);
    assert_eq!([cut_off(&mut owner), declare(&mut owner, 1, false)], [SEND, SEND]);
}

#[test]
fn a_destination_works_from_a_message_until_no_server_accepts_a_connection() {
    let (mut owner, to, now) = (owner(), &"a.test".into(), Instant::now());
    owner.destinations.sending(to, now);
    owner.destinations.unreachable(to, now);
    assert!(owner.destinations.works(to), "another connection may still be sending");
    owner.destinations.unreachable(to, now + SENT_JUST_NOW);
    assert!(!owner.destinations.works(to));
    assert!(owner.checkpoint(now).unwrap().unreachable.contains("a.test"));
}

#[test]
fn the_first_host_is_chosen_unless_it_is_short_of_space_or_far() {
    // The best of the hosts 0, 1, ..., given their room and their latency in milliseconds.
    let best = |hosts: &[(u64, u64)]| {
        let (mut owner, mut candidates) = (Owner::default(), Vec::new());
        for (id, (room, ms)) in (0..).zip(hosts) {
            owner.measured(id, *room, Instant::now());
            candidates.push(Candidate {
                id,
                is_in_same_zone: false,
                round_trip: Some(Duration::from_millis(*ms)),
            });
        }
        owner.choose_holder(&candidates, &[], CopyRule::Prefer)
    };
    assert_eq!(best(&[]), None);
    assert_eq!(best(&[(300, 4), (900, 1)]), Some(0), "they are similar");
    assert_eq!(best(&[(100, 1), (900, 30)]), Some(1), "space comes first");
    assert_eq!(best(&[(900, 30), (100, 1), (500, 9)]), Some(2));
}

#[test]
fn a_message_is_a_reason_for_a_test_and_only_a_test_excludes_a_host() {
    let (mut owner, now) = (Owner::default(), Instant::now());
    let chosen = |owner: &Owner| owner.choose_holder(HOSTS, &[], CopyRule::Prefer);
    owner.doubt(3);
    assert_eq!(owner.begin_tests(HOSTS, now), [3]);
    assert!(!owner.tested(3, None, now), "a slow copy does not make it an avoided host");
    owner.avoid(3, now);
    assert_eq!((chosen(&owner), owner.begin_tests(HOSTS, now)), (Some(3), vec![3]));
    owner.tested(3, Some(Fault::Failed), now);
    assert_eq!(chosen(&owner), None);
}

#[test]
fn a_disputed_message_waits_until_it_is_settled_or_retried_or_its_time_is_over() {
    let (mut owner, limit) = (owner(), Duration::from_mins(10));
    let exposed = owner.exposed_to(&[2], &[1, 2, 3, 9].map(id));
    assert_eq!(exposed, [1, 2, 3].map(id), "no host can have taken over the last one");
    owner.suspended.extend(&exposed);
    assert!(owner.end_wait(vec![id(2)]).is_empty(), "it has only just begun to wait");
    owner.dispute(Loss { host: 1, epoch: 7 }, exposed);
    assert_eq!(
        [1, 9].map(|one| declare(&mut owner, one, false)),
        [Step::Done(DeliveryPermit::Wait), SEND]
    );
    owner.settle(&[id(1)]);
    assert_eq!((owner.resume(), owner.end_wait(vec![id(2)])), (vec![id(1)], vec![id(2)]));
    assert_eq!((owner.isolated(), owner.disputed(limit).unwrap().1), (1, vec![id(3)]));
    owner.ran_for(limit);
    assert_eq!((owner.disputed(limit), owner.resume()), (None, vec![id(3)]));
}

#[test]
fn an_intent_stays_valid_until_a_distant_holder_has_answered() {
    let mut owner = owner();
    assert_eq!(declare(&mut owner, 1, false), Step::Await);
    let round_trip = 2 * reports::SETTLED_AFTER;
    owner.delivering([], Instant::now() + round_trip);
    owner.intents_received(2, &[id(1)], &[], round_trip);
    assert_eq!(declare(&mut owner, 1, false), SEND);
}
