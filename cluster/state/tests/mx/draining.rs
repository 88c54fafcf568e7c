//! Hosts that leave service and return.

use mxfleet_util::duration::DAY;

use super::*;
use crate::tests::{HostCommand, MxName, NameCommand, NameStatus, Presence};

fn left(id: HostId, messages: u64) -> Command {
    counted(id, messages, u64::MAX)
}

/// A host counted its queue after it had applied the log up to `applied`.
fn counted(id: HostId, messages: u64, applied: u64) -> Command {
    Command::Host(HostCommand::QueueRemaining { id, messages, applied })
}

#[test]
fn a_late_count_of_the_queue_does_not_retire_a_resumed_host() {
    let mut bench = Bench::new(0, 0);
    bench.must(bench.drain(1));
    let before = bench.state.applied_index();
    bench.must(Command::Host(HostCommand::Resume { name: host(1) }));
    bench.must(bench.drain(1));
    bench.must(counted(1, 0, before));
    assert!(bench.state.due_commands(bench.now).is_empty(), "it may have mail again");
    bench.must(counted(1, 0, bench.state.applied_index()));
    assert_eq!(bench.state.due_commands(bench.now).len(), 1);
}

#[test]
fn a_retired_host_with_a_new_message_is_not_removed_as_empty() {
    for (messages, expected) in [(1, Presence::RemovedLost), (0, Presence::RemovedEmpty)] {
        let mut bench = Bench::new(0, 0);
        bench.must(bench.drain(1));
        bench.must(left(1, 0));
        for command in bench.state.due_commands(bench.now) {
            bench.must(command);
        }
        assert_eq!(bench.state.hosts().presence(1), Presence::Member, "it may return");
        bench.must(left(1, 1));
        bench.must(left(1, messages));
        bench.must(remove_host(1, false));
        assert_eq!(bench.state.hosts().presence(1), expected);
    }
}

#[test]
fn only_a_retired_host_is_removed_unless_it_is_lost() {
    let mut bench = Bench::new(0, 0);
    let why = bench.why(remove_host(1, false));
    assert!(why.contains("not retired") && why.contains("host drain mx1"), "{why}");
    bench.must(bench.drain(1));
    bench.must(left(1, 5000));
    assert!(bench.why(remove_host(1, false)).contains("not retired"), "with 5000 messages");
    bench.must(left(1, 0));
    for command in bench.state.due_commands(bench.now) {
        bench.must(command);
    }
    bench.must(remove_host(1, false));
    assert!(bench.state.hosts().named("mx1").is_none());

    bench.must(remove_host(2, true));
    assert!(bench.state.hosts().named("mx2").is_none(), "it was lost");
}

#[test]
fn a_lost_host_with_names_must_be_retired_first() {
    let mut bench = Bench::new(4, 0);
    assert!(bench.why(remove_host(1, true)).contains("host retire mx1 --force"));
    let moves = vec![(name(1), host(2))];
    bench.must(Command::Host(HostCommand::Retire { name: host(1), force: true, moves }));
    bench.must(remove_host(1, false));
    bench.settle();
    let row = bench.state.names().get(&name(1)).unwrap();
    assert_eq!((row.home, row.observed_host), (2, Some(2)));
}

fn drain_and_resume(bench: &mut Bench, n: usize, days: u32) {
    bench.must(bench.drain(n));
    bench.settle();
    bench.now += days * DAY;
    for _ in 0..2 {
        // A repeated command changes nothing.
        bench.must(Command::Host(HostCommand::Resume { name: host(n) }));
    }
    bench.settle();
}

fn row(bench: &Bench, n: usize) -> MxName {
    bench.state.names().get(&name(n)).unwrap().clone()
}

#[test]
fn a_name_with_a_planned_move_away_returns_until_its_date() {
    let mut bench = Bench::new(1, 0);
    let date = bench.now + 30 * DAY;
    bench.must(point(1, 2, Some(date), true));
    let before = row(&bench, 1).pending;
    bench.must(bench.drain(1));
    bench.settle();
    assert_eq!(row(&bench, 1).observed_host, Some(2), "it leaves with the drain");
    bench.must(Command::Host(HostCommand::Resume { name: host(1) }));
    let back = row(&bench, 1);
    assert_eq!(back.desired_record(bench.now, bench.state.names().ttl()), Some((1, 60)));
    bench.settle();
    let back = row(&bench, 1);
    let shown = (back.observed_host, back.home, &back.pending);
    assert_eq!(shown, (Some(1), 1, &before), "not 30 days early");

    drain_and_resume(&mut bench, 1, 31);
    let gone = row(&bench, 1);
    assert_eq!(
        (gone.observed_host, gone.home, gone.pending),
        (Some(2), 2, None),
        "its date has come"
    );
}

#[test]
fn a_name_with_a_planned_move_to_a_drained_host_stays() {
    for days in [0, 31] {
        let mut bench = Bench::new(3, 0);
        let date = bench.now + 30 * DAY;
        bench.must(point(3, 1, Some(date), false));
        let before = row(&bench, 3).pending;
        bench.must(bench.drain(1));
        bench.settle();
        assert_eq!(row(&bench, 3).observed_host, Some(3), "it was never here");
        assert_ne!(row(&bench, 3).desired_host(), Some(1), "its new host is drained");
        bench.must(Command::Host(HostCommand::Resume { name: host(1) }));
        bench.settle();
        let back = row(&bench, 3);
        assert_eq!((back.observed_host, &back.pending), (Some(3), &before), "not early");
        drain_and_resume(&mut bench, 1, days);
        let back = row(&bench, 3);
        let arrived = if days > 30 { (Some(1), None) } else { (Some(3), before) };
        assert_eq!((back.observed_host, back.pending), arrived);
    }
}

#[test]
fn a_planned_move_to_a_drained_host_is_dropped() {
    let mut bench = Bench::new(1, 0);
    bench.must(point(1, 2, Some(bench.now + 30 * DAY), false));
    bench.must(bench.drain(1));
    bench.settle();
    bench.must(bench.drain(2));
    bench.settle();
    bench.must(Command::Host(HostCommand::Resume { name: host(1) }));
    bench.settle();
    let back = row(&bench, 1);
    assert_eq!((back.observed_host, back.pending), (Some(1), None));
}

#[test]
fn a_host_of_a_planned_name_can_be_drained() {
    for starts_at in [None, Some(UnixTime::EPOCH + 31 * DAY)] {
        let mut bench = Bench::new(4, 0);
        let (new, on) = (name(5), host(1));
        bench.must(Command::Name(NameCommand::Add { name: new, host: on, starts_at }));
        let mut lost = bench.clone();
        bench.must(bench.drain(1));
        let moved = row(&bench, 5);
        assert_ne!(moved.desired_host(), Some(1));
        assert_eq!(
            moved.pending.map(|pointing| pointing.starts_at > bench.now),
            Some(starts_at.is_some()),
            "the date stays"
        );
        bench.must(Command::Host(HostCommand::Resume { name: host(1) }));
        assert_eq!(row(&bench, 5).desired_host(), Some(1));
        bench.settle();
        bench.now = UnixTime::EPOCH + 40 * DAY;
        bench.settle();
        assert_eq!((row(&bench, 5).observed_host, row(&bench, 5).home), (Some(1), 1));

        let Command::Host(HostCommand::Drain { name, moves, .. }) = lost.drain(1) else {
            panic!("it is a drain");
        };
        lost.must(Command::Host(HostCommand::Retire { name, force: true, moves }));
        assert_ne!(row(&lost, 5).desired_host(), Some(1));
    }
}

#[test]
fn a_host_without_an_address_cannot_resume() {
    let mut bench = Bench::new(1, 0);
    let set = |addresses: &[&str]| {
        let addresses = addresses.iter().map(|ip| ip.parse().unwrap()).collect();
        Command::Host(HostCommand::Set { name: host(1), addresses })
    };
    bench.must(point(1, 2, Some(bench.now + DAY), false));
    assert!(bench.why(set(&[])).contains("MX names point to mx1"), "until tomorrow");
    bench.must(bench.drain(1));
    bench.settle();
    bench.must(set(&[]));
    let resume = Command::Host(HostCommand::Resume { name: host(1) });
    let before = bench.tables();
    assert!(bench.why(resume.clone()).contains("host mx1 has no address"));
    assert!(bench.tables() == before);
    bench.must(set(&["192.0.2.1"]));
    bench.must(resume);
    bench.settle();
    assert_eq!(row(&bench, 1).observed_host, Some(1));
}

#[test]
fn a_drain_does_not_wait_for_planned_moves_between_other_hosts() {
    let mut bench = Bench::new(4, 0);
    bench.must(point(1, 2, None, true));
    bench.publish();
    bench.must(point(1, 3, Some(bench.now + 30 * DAY), false));
    bench.must(bench.drain(1));
    assert!(bench.state.accepts_mail(1, bench.now), "caches have it");
    bench.settle();
    assert!(!bench.state.accepts_mail(1, bench.now), "not for 30 days");
    bench.must(left(1, 0));
    let due = bench.state.due_commands(bench.now);
    assert!(matches!(due.as_slice(), [Command::Host(_)]), "{due:?}");
}

#[test]
fn a_move_cannot_be_cancelled_if_the_old_host_leaves() {
    let stay = || Command::Name(NameCommand::CancelMove { name: name(1) });
    let mut bench = Bench::new(4, 0);
    bench.must(bench.drain(1));
    let (before, why) = (bench.tables(), bench.why(stay()));
    for part in ["host mx1 is being drained", "host resume mx1", "name point mx-1.relay.test HOST"]
    {
        assert!(why.contains(part), "{why}");
    }
    assert!(bench.tables() == before);
    bench.must(Command::Host(HostCommand::Resume { name: host(1) }));
    bench.must(point(1, 2, None, false));
    bench.must(stay());
    bench.settle();
    assert_eq!(row(&bench, 1).observed_host, Some(1), "it is in service again");

    let moves = vec![(name(1), host(2))];
    bench.must(Command::Host(HostCommand::Retire { name: host(1), force: true, moves }));
    assert!(bench.why(stay()).contains("host mx1 is retired"));
    bench.must(remove_host(1, false));
    assert!(bench.why(stay()).contains("points to host 1, which was removed"));
    bench.must(point(1, 3, None, false));
    bench.settle();
    assert_eq!(row(&bench, 1).observed_host, Some(3));
}

#[test]
fn a_retirement_cannot_be_cancelled_if_the_host_leaves() {
    let mut bench = Bench::new(4, 0);
    bench.must(retire(1, bench.now + DAY));
    bench.now += DAY;
    for command in bench.state.due_commands(bench.now) {
        bench.must(command);
    }
    bench.must(bench.drain(1));
    let keep = || Command::Name(NameCommand::CancelRetire { name: name(1) });
    assert!(bench.why(keep()).contains("host mx1 is being drained; `mxfleet host resume mx1`"));
    bench.must(Command::Host(HostCommand::Resume { name: host(1) }));
    bench.must(keep());
    bench.settle();
    assert_eq!(row(&bench, 1).status(), NameStatus::Active);
}

#[test]
fn a_planned_move_does_not_keep_a_name_at_a_drained_host() {
    let mut bench = Bench::new(4, 0);
    bench.must(bench.drain(1));
    let to = row(&bench, 1).desired_host().unwrap();
    let other = if to == 3 { 4 } else { 3 };
    let date = bench.now + 30 * DAY;
    bench.must(point(1, other, Some(date), false));
    bench.settle();
    assert_eq!(row(&bench, 1).observed_host, Some(to), "the drain continues until the date");
    assert!(!bench.state.accepts_mail(1, bench.now));
    bench.now = date;
    bench.settle();
    assert_eq!(row(&bench, 1).observed_host, HostId::try_from(other).ok());
}
