//! Drains at a later date, and the reminder before the end of a migration.

use mxfleet_util::codec;
use mxfleet_util::duration::DAY;

use super::*;
use crate::schedule::ScheduleCommand;

const REMIND: Command = Command::Schedule(ScheduleCommand::Remind);

fn schedule(n: usize, starts_at: UnixTime, deadline: Option<UnixTime>) -> Command {
    ScheduleCommand::Drain { name: host(n), starts_at, deadline }.into()
}

impl Bench {
    fn scheduled(&self, n: usize) -> Option<UnixTime> {
        let row = self.state.scheduled_drain(self.state.hosts().named(&host(n)).unwrap());
        row.map(|row| row.starts_at)
    }

    fn notices(&self) -> Vec<(String, NoticeStatus)> {
        self.state.notices().iter().map(|row| (row.title.clone(), row.status(self.now))).collect()
    }

    fn is_reminder_due(&self) -> bool {
        self.state.due_commands(self.now).contains(&REMIND)
    }
}

#[test]
fn a_scheduled_drain_has_one_notice_until_the_host_is_retired() {
    let mut bench = Bench::new(4, 2);
    let title = "mx2 will be taken out of service".to_owned();
    bench.must(schedule(2, bench.now + DAY, None));
    assert_eq!(bench.must(schedule(2, bench.now + DAY, None)), 0);
    bench.must(schedule(2, bench.now + 2 * DAY, None));
    bench.state = bench.state.restored();
    assert_eq!(bench.scheduled(2), Some(bench.now + 2 * DAY));
    assert_eq!(bench.notices(), [(title.clone(), NoticeStatus::Planned)]);

    bench.now += 2 * DAY;
    bench.must(bench.drain(2));
    assert_eq!((bench.scheduled(2), bench.notices()[0].1), (None, NoticeStatus::Open));
    assert!(bench.why(schedule(2, bench.now + DAY, None)).contains("out of service already"));
    bench.must(HostCommand::Retire { name: host(2), force: true, moves: Vec::new() }.into());
    assert_eq!(bench.notices(), [(title, NoticeStatus::Resolved)]);
}

#[test]
fn resuming_a_host_cancels_its_scheduled_drain() {
    let mut bench = Bench::new(4, 2);
    let resume = || Command::from(HostCommand::Resume { name: host(2) });
    assert!(bench.why(schedule(2, bench.now, None)).contains("in the past"));
    assert!(bench.why(schedule(2, bench.now + DAY, Some(bench.now + DAY))).contains("deadline"));
    bench.must(schedule(2, bench.now + DAY, None));
    assert_eq!((bench.must(resume()), bench.must(resume()), bench.scheduled(2)), (1, 0, None));
    let title = "Canceled: mx2 will be taken out of service".to_owned();
    assert_eq!(bench.notices(), [(title, NoticeStatus::Resolved)]);
}

#[test]
fn the_reminder_is_due_once_a_week_before_the_end() {
    let mut bench = Bench::announced();
    bench.notify_all();
    let ends_at = bench.state.migrations().newest().unwrap().ends_at;
    bench.now = ends_at - 7 * DAY - SECOND;
    assert!(!bench.is_reminder_due() && bench.ask(REMIND).is_err());
    bench.now += SECOND;
    assert!(bench.is_reminder_due() && bench.must(REMIND) > 0);
    assert_eq!(bench.state.migrations().newest().unwrap().rounds, 2);
    bench.state = bench.state.restored();
    assert!(!bench.is_reminder_due() && bench.ask(REMIND).is_err());
}

#[test]
fn nobody_is_reminded_right_after_the_announcement_or_after_moving() {
    let mut bench = Bench::new(4, 2);
    bench.must(plan(&[1], &[(5, 1)], bench.now + 5 * DAY));
    bench.must(announce());
    bench.settle();
    bench.notify_all();
    assert!(!bench.is_reminder_due());
    bench.now += 2 * DAY;
    for customer in ["c1", "c2"] {
        bench.must(surveyed_with(customer, Survey::Moved { at: bench.now }, &[5]));
    }
    assert!(bench.is_reminder_due());
    assert_eq!((bench.must(REMIND), bench.state.migrations().newest().unwrap().rounds), (0, 1));
}

#[test]
fn a_snapshot_from_before_the_table_opens() {
    let parts = Bench::new(4, 2).state.parts();
    let table = codec::encode(codec::Kind::SnapshotTable, &35_u16).unwrap();
    let earlier = parts.into_iter().take_while(|part| *part != table);
    assert_eq!(State::load(&mut earlier.map(Ok)).unwrap().hosts().iter().count(), 4);
}
