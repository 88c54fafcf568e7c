//! Random commands: names point to hosts that accept mail, and cancelling restores the state.

use std::time::Duration;

use mxfleet_util::duration::{DAY, MINUTE, millis};
use proptest::collection::vec;

use super::*;
use crate::tests::{
    CustomerCommand, Host, HostCommand, Migration, MxName, NameCommand, NameStage, Survey,
};

#[derive(Debug, Clone)]
enum Op {
    Add(usize, usize),
    Point(usize, usize, Option<Duration>, bool),
    Stay(usize),
    Retire(usize, Duration),
    Keep(usize),
    Remove(usize),
    Drain(usize),
    Resume(usize),
    MailLeft(usize, u64),
    RetireHost(usize),
    RemoveHost(usize),
    Assign(usize, usize, usize),
    Plan(Vec<usize>, Vec<(usize, usize)>, Duration),
    Announce,
    Finish,
    Cancel,
    Moved(usize),
    Publish,
    Due,
    Later(Duration),
}

fn ops() -> impl Strategy<Value = Op> {
    let (n, h) = (1_usize..10, 1_usize..5);
    let later = prop_oneof![Just(MINUTE), Just(HOUR), Just(DAY), Just(10 * DAY)];
    let ahead = || (1..millis(20 * DAY)).prop_map(Duration::from_millis);
    let date = prop::option::weighted(0.3, ahead());
    prop_oneof![
        2 => (n.clone(), h.clone()).prop_map(|(n, h)| Op::Add(n, h)),
        4 => (n.clone(), h.clone(), date, any::<bool>())
            .prop_map(|(n, h, d, r)| Op::Point(n, h, d, r)),
        2 => n.clone().prop_map(Op::Stay),
        2 => (n.clone(), ahead()).prop_map(|(n, d)| Op::Retire(n, d)),
        1 => n.clone().prop_map(Op::Keep),
        2 => n.clone().prop_map(Op::Remove),
        3 => h.clone().prop_map(Op::Drain),
        3 => h.clone().prop_map(Op::Resume),
        3 => (h.clone(), 0_u64..3).prop_map(|(h, m)| Op::MailLeft(h, m)),
        2 => h.clone().prop_map(Op::RetireHost),
        1 => h.clone().prop_map(Op::RemoveHost),
        2 => (1_usize..6, n.clone(), n.clone()).prop_map(|(c, a, b)| Op::Assign(c, a, b)),
        3 => (vec(n.clone(), 0..3), vec((n, h), 0..3), ahead())
            .prop_map(|(r, i, d)| Op::Plan(r, i, d)),
        3 => Just(Op::Announce),
        1 => Just(Op::Finish),
        2 => Just(Op::Cancel),
        2 => (1_usize..6).prop_map(Op::Moved),
        6 => Just(Op::Publish),
        3 => Just(Op::Due),
        5 => later.prop_map(Op::Later),
    ]
}

/// Events between a change and its cancellation.
fn half_way() -> impl Strategy<Value = Op> {
    prop_oneof![Just(Op::Publish), Just(Op::Later(MINUTE)), Just(Op::Announce)]
}

/// `PROPTEST_CASES` sets a larger number.
fn config() -> ProptestConfig {
    let cases = std::env::var("PROPTEST_CASES").ok().and_then(|cases| cases.parse().ok());
    ProptestConfig {
        cases: cases.unwrap_or(60),
        failure_persistence: None,
        ..ProptestConfig::default()
    }
}

impl Bench {
    fn command(&self, op: &Op) -> Option<Command> {
        let service = |command| Some(Command::Host(command));
        match op {
            Op::Add(n, h) => Some(add(*n, *h)),
            Op::Point(n, h, d, r) => Some(point(*n, *h, d.map(|d| self.now + d), *r)),
            Op::Stay(n) => Some(Command::Name(NameCommand::CancelMove { name: name(*n) })),
            Op::Retire(n, d) => Some(retire(*n, self.now + *d)),
            Op::Keep(n) => Some(Command::Name(NameCommand::CancelRetire { name: name(*n) })),
            Op::Remove(n) => {
                Some(Command::Name(NameCommand::Remove { name: name(*n), force: false }))
            }
            Op::Drain(h) => Some(self.drain(*h)),
            Op::Resume(h) => service(HostCommand::Resume { name: host(*h) }),
            Op::MailLeft(h, messages) => {
                let (id, applied) = (HostId::try_from(*h).unwrap(), self.state.applied_index());
                service(HostCommand::QueueRemaining { id, messages: *messages, applied })
            }
            Op::RetireHost(h) => {
                let (name, force, moves) = (host(*h), false, Vec::new());
                service(HostCommand::Retire { name, force, moves })
            }
            Op::RemoveHost(h) => Some(remove_host(*h, true)),
            Op::Assign(c, a, b) => {
                let names = vec![name(*a), name(*b)];
                Some(Command::Customer(CustomerCommand::AssignNames { id: format!("c{c}"), names }))
            }
            Op::Plan(r, i, d) => Some(plan(r, i, self.now + *d)),
            Op::Announce => Some(announce()),
            Op::Finish => Some(FINISH),
            Op::Cancel => Some(CANCEL),
            Op::Moved(c) => {
                let newest = self.state.migrations().newest()?;
                let survey = Survey::Moved { at: self.now };
                Some(surveyed_for(newest.id, &format!("c{c}"), survey, &[]))
            }
            Op::Publish | Op::Due | Op::Later(_) => None,
        }
    }

    fn run(&mut self, op: &Op) {
        match op {
            Op::Publish => self.publish(),
            Op::Later(pause) => self.now += *pause,
            Op::Due => {
                for command in self.state.due_commands(self.now) {
                    self.must(command);
                }
            }
            op => {
                let Some(command) = self.command(op) else { return };
                let before = self.tables();
                let hosts: Vec<Host> = self.state.hosts().iter().cloned().collect();
                if self.ask(command).is_err() {
                    assert!(self.tables() == before, "a refused command changed something");
                    assert!(self.state.hosts().iter().eq(hosts.iter()));
                }
            }
        }
    }

    /// The command that cancels `op`.
    fn undo(&self, op: &Op) -> Option<Op> {
        Some(match op {
            Op::Point(n, ..) => Op::Stay(*n),
            Op::Retire(n, _) => Op::Keep(*n),
            Op::Drain(h) => Op::Resume(*h),
            Op::Plan(..) | Op::Announce => Op::Cancel,
            _ => return None,
        })
    }
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn no_name_points_to_a_host_out_of_service_after_any_command(ops in vec(ops(), 1..60)) {
        let mut bench = Bench::new(5, 5);
        for op in &ops {
            bench.run(op);
            bench.check()?;
        }
    }

    #[test]
    fn cancelling_at_any_step_returns_to_the_state_before(
        ops in vec(ops(), 0..25),
        change in ops(),
        steps in vec(half_way(), 0..6),
    ) {
        let mut bench = Bench::new(5, 5);
        for op in &ops {
            bench.run(op);
        }
        bench.settle();
        let Some(undo) = bench.undo(&change) else { return Ok(()) };
        // A migration is cancelled as a whole, so it must begin here.
        let open = bench.state.migrations().newest().is_some_and(Migration::is_open);
        if open && matches!(undo, Op::Cancel) {
            return Ok(());
        }
        // A second change of a name replaces a planned one.
        if let Op::Point(n, ..) = &change
            && bench.state.names().get(&name(*n)).is_none_or(|row| {
                row.observed_host.is_none() || row.pending.is_some()
            })
        {
            return Ok(());
        }
        if let Op::Retire(n, _) = &change
            && bench.state.names().get(&name(*n)).is_none_or(|row| row.stage != NameStage::Active)
        {
            return Ok(());
        }
        // The state without the change: other dates may come due.
        let mut twin = bench.clone();
        let command = bench.command(&change).unwrap();
        let at_once = bench.ask(command);
        if at_once.is_err() || at_once == Ok(0) {
            return Ok(());
        }
        let rehomed_at_once = matches!(&change, Op::Point(n, ..)
            if bench.state.names().get(&name(*n)).is_some_and(|row| row.pending.is_none()));
        if rehomed_at_once {
            return Ok(()); // nothing was planned, so there is nothing to cancel
        }
        for step in &steps {
            if matches!(step, Op::Announce) && !matches!(undo, Op::Cancel) {
                continue; // it belongs to another migration
            }
            bench.run(step);
            bench.check()?;
            if !matches!(step, Op::Announce) {
                twin.run(step);
            }
        }
        let done = matches!(&change, Op::Point(n, ..)
            if bench.state.names().get(&name(*n)).is_some_and(|row| row.pending.is_none()));
        if done {
            return Ok(()); // it is done
        }
        // New names that have been published stay.
        for row in bench.state.names().iter().filter(|row| row.observed_host.is_some()) {
            if twin.state.names().get(&row.name).is_none_or(MxName::is_removed) {
                let (name, host) = (row.name.clone(), bench.state.hosts.name_of(row.home));
                twin.must(NameCommand::Add { name, host, starts_at: None }.into());
            }
        }
        let undone = bench.command(&undo).unwrap();
        bench.must(undone);
        bench.check()?;
        for bench in [&mut bench, &mut twin] {
            bench.settle();
        }
        prop_assert_eq!(bench.shape(), twin.shape());
    }
}
