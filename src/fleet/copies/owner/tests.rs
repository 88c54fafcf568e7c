//! What the owner knows about its copies, and what it reports.

use super::*;

fn id(micros: u64) -> EntryId {
    EntryId::new(micros, 1).unwrap()
}

#[test]
fn the_end_of_a_message_reaches_its_holder_or_else_a_witness() {
    let mut ledger = Ledger::default();
    (1..=3).for_each(|micros| ledger.add(2, id(micros), None));
    ledger.finish(id(1), Some(3));
    ledger.finish(id(9), Some(3)); // it has no copy
    assert_eq!([2, 3].map(|host| ledger.released(host, 9).1), [[id(1)], [id(9)]]);
    ledger.confirm(3, &[id(9)], Release::Ended);
    ledger.note_answer(2, false, Some(3));
    assert_eq!(ledger.released(3, 9).1, [id(1)], "its holder does not answer");
    ledger.confirm(3, &[id(1)], Release::Ended);
    ledger.finish(id(2), Some(3));
    assert_eq!(ledger.released(3, 9).1, [id(2)]);
    assert_eq!(ledger.depart(id(3)), [2]);
    assert!(!ledger.may_hold(2, id(3)), "a message that has not ended releases nothing");
}

#[test]
fn a_message_that_is_copied_again_during_its_release_counts_as_missing() {
    let mut ledger = Ledger::default();
    ledger.release(2, id(1), Release::Surplus);
    ledger.add(2, id(1), None);
    ledger.confirm(2, &[id(1)], Release::Surplus);
    assert_eq!(ledger.missing(&[id(1)], &[2].into()), [id(1)]);
}

#[test]
fn a_copy_that_is_stored_during_the_report_of_its_end_is_released_again() {
    let mut ledger = Ledger::default();
    ledger.finish(id(1), Some(2));
    ledger.add(2, id(1), None);
    ledger.confirm(2, &[id(1)], Release::Ended);
    assert_eq!(ledger.released(2, 9).1, [id(1)]);
    ledger.confirm(2, &[id(1)], Release::Ended);
    assert!(ledger.is_empty());
}

#[test]
fn holders_learn_which_messages_are_being_delivered() {
    let (mut ledger, start) = (Ledger::default(), Instant::now());
    let at = |ms| start + Duration::from_millis(ms);
    ledger.add(2, id(1), Some(start));
    [id(1), id(7)].into_iter().for_each(|id| ledger.activate(id, at(500))); // one has no copy
    ledger.settle(at(1400));
    assert!(ledger.uninformed(true).is_empty(), "a new copy is active");
    ledger.settle(at(1500));
    assert!(ledger.uninformed(false).is_empty());
    assert_eq!(ledger.take_outdated(2, 9), [id(1)]);

    ledger.activate(id(1), at(9000));
    ledger.outdate(id(1)); // the report of its state has failed
    assert_eq!((ledger.unannounced(2, 9), ledger.take_outdated(2, 9)), (Some(vec![id(1)]), vec![]));
    assert_eq!(ledger.uninformed(false), [2], "until it has answered");
    ledger.announced(2, &[id(1)]);
    assert!(ledger.uninformed(true).is_empty());
    ledger.settle(at(10_000));
    assert_eq!(ledger.take_outdated(2, 9), [id(1)]);
}

#[test]
fn a_copy_that_was_found_after_a_restart_is_announced_before_its_delivery() {
    let mut ledger = Ledger::default();
    let answers = [1, 3].map(|micros| ledger.announce(id(micros), micros < 3, Instant::now()));
    assert_eq!(answers, [Announcement::Awaited, Announcement::Confirmed], "new mail goes on");
    ledger.add_listed(2, id(1));
    ledger.add_listed(2, id(2));
    ledger.activate(id(1), Instant::now());
    assert_eq!(ledger.unannounced(2, 9), Some(vec![id(1)]));
    assert_eq!(ledger.take_outdated(2, 9), [id(2)]);
}

#[test]
fn a_copy_on_a_host_that_leaves_is_kept_until_there_is_another() {
    let (mut ledger, now) = (Ledger::default(), Instant::now());
    ledger.add(2, id(1), Some(now));
    ledger.add(2, id(2), Some(now));
    let others = [3].into();
    assert_eq!(ledger.missing(&[id(1), id(2)], &others), [id(1), id(2)]);
    ledger.add(3, id(1), Some(now));
    ledger.release_others(&others, |_| false);
    assert_eq!((ledger.holders(id(1)), ledger.holders(id(2))), (vec![3], vec![2]));
    assert_eq!(ledger.released(2, 9).0, [id(1)]);
    ledger.release_others(&HashSet::new(), |_| false);
    assert_eq!(ledger.holders(id(2)), [2], "it only does not answer at the moment");
    ledger.release_others(&HashSet::new(), |holder| holder == 2);
    assert!(ledger.holders(id(2)).is_empty(), "no other host can have it");
    ledger.forget(|holder| holder == 2);
    assert!(ledger.released(2, 9).0.is_empty() && ledger.holders(id(1)) == [3]);
}

#[test]
fn deliveries_wait_for_a_silent_holder_only_once() {
    let (mut ledger, now) = (Ledger::default(), Instant::now());
    (1..=3).for_each(|micros| ledger.add_listed(2, id(micros)));
    assert_eq!(ledger.announce(id(1), false, now), Announcement::Awaited);
    ledger.stop_awaiting(id(1));
    assert_eq!(ledger.announce(id(2), false, now), Announcement::Unanswered);
    ledger.announced(2, &[id(1), id(2)]);
    assert_eq!(ledger.announce(id(2), false, now), Announcement::Confirmed);
    assert_eq!(ledger.unannounced(2, 9), Some(vec![]), "it is called until it answers in time");
    ledger.note_answer(2, true, None);
    assert_eq!(ledger.announce(id(3), false, now), Announcement::Awaited);
}

#[test]
fn a_message_whose_copy_is_missing_is_not_delivered_for_lack_of_a_holder() {
    let (mut ledger, now) = (Ledger::default(), Instant::now());
    ledger.add(2, id(1), None);
    assert_eq!(ledger.announce(id(1), false, now), Announcement::Awaited);
    ledger.miss(2, &[id(1)]);
    assert_eq!(ledger.announce(id(1), false, now), Announcement::Unverified);
}
