//! Explores every order of events for one message on three hosts, with the real `merge` and
//! `rules`.
//!
//! A record that was ever written may reach any host at any later time, any number of times, or
//! never. Hosts are asked one by one, and their replies may be outdated when they are used. Disks
//! sync at once, and all hosts have the same replicated state; the simulator covers those delays.

use mxfleet_spool::{MessageRecord, Ownership};
use mxfleet_state::HostId;
use rustc_hash::FxHashMap;

use super::rules::{self, Decision, Replies, Reply, TakeoverFacts, VerificationFacts};

const HOSTS: [HostId; 3] = [0, 1, 2];

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Host {
    /// The record of the message, which implies its text.
    record: Option<Ownership>,
    has_tombstone: bool,
    /// `Some` if the message must be verified, with `VerificationFacts::is_contested`.
    unverified: Option<bool>,
    /// What the hosts have replied to the present record.
    replies: [Option<Reply>; 3],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Fault {
    /// An owner is declared lost although it runs, and may return.
    Loss,
    /// A disk becomes empty, or as it was at the beginning.
    Disk,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Fleet {
    hosts: [Host; 3],
    /// All versions so far. They are in the network forever.
    written: Vec<Ownership>,
    lost: Option<HostId>,
    /// Transfers and changes of the holder that may still happen.
    changes: u8,
    /// The fault that may still happen.
    fault: Option<Fault>,
    deliveries: u8,
    is_marked: bool,
}

type Merge = fn(&MessageRecord, &MessageRecord) -> MessageRecord;

fn open(ownership: Ownership) -> MessageRecord {
    MessageRecord::new(ownership, vec![None])
}

impl Host {
    fn known(self) -> Option<MessageRecord> {
        if self.has_tombstone { Some(MessageRecord::Ended) } else { self.record.map(open) }
    }
}

impl Fleet {
    fn host(&mut self, at: HostId) -> &mut Host {
        &mut self.hosts[usize::from(at)]
    }

    /// As `Context::merge_record`.
    fn learn(&mut self, merge: Merge, at: HostId, theirs: &MessageRecord) {
        let Host { record: Some(old), unverified, .. } = *self.host(at) else { return };
        let record = merge(&open(old), theirs).ownership();
        if record != Some(old) {
            let is_contested = old.owner() != at || unverified == Some(true);
            let unverified = record.filter(|it| it.owner() == at).map(|_| is_contested);
            *self.host(at) =
                Host { record, has_tombstone: record.is_none(), unverified, ..Host::default() };
        }
    }

    fn write(&mut self, at: HostId, next: Ownership) {
        *self.host(at) = Host { record: Some(next), ..Host::default() };
        if !self.written.contains(&next) {
            self.written.push(next);
        }
    }

    /// As `Context::exchange`.
    fn ask(&mut self, merge: Merge, at: HostId, other: HostId, record: Ownership) {
        self.learn(merge, other, &open(record));
        let reply = match self.host(other).known() {
            Some(theirs) if theirs != open(record) => return self.learn(merge, at, &theirs),
            Some(_) => Reply::Same,
            None => Reply::Missing,
        };
        // Replies that can lead to no decision would only multiply the states.
        let owner = record.owner();
        let of_owner =
            if other == owner { Some(reply) } else { self.host(at).replies[usize::from(owner)] };
        let is_vacant = self.lost == Some(owner) || of_owner == Some(Reply::Missing);
        let is_useful =
            owner == at || is_vacant || record.holder() != Some(at) && reply == Reply::Same;
        let is_binding = is_useful && self.lost != Some(at) && self.lost != Some(other);
        self.host(at).replies[usize::from(other)] = is_binding.then_some(reply);
    }

    /// The states after one step of a host, or of the network at that host.
    fn steps(&self, merge: Merge, at: HostId, next: &mut Vec<Self>) {
        let mut step = |change: &dyn Fn(&mut Self)| {
            let mut after = self.clone();
            change(&mut after);
            next.extend((after != *self).then_some(after));
        };
        let host = self.hosts[usize::from(at)];
        for late in self.written.iter().copied() {
            step(&|it| it.learn(merge, at, &open(late)));
            if host.known().is_none() && late.owner() != at && self.lost != Some(late.owner()) {
                step(&|it| it.host(at).record = Some(late));
            }
        }
        if self.lost == Some(at) {
            step(&|it| it.declare(None));
        }
        let Some(record) = host.record else { return };
        let others = HOSTS.into_iter().filter(|other| *other != at);
        let is_in_charge = record.owner() == at && host.unverified.is_none();
        for other in others.clone().filter(|other| !is_in_charge || record.holder() == Some(*other))
        {
            step(&|it| it.ask(merge, at, other, record));
        }
        let reply = |other| (other, host.replies[usize::from(other)].unwrap_or(Reply::Unknown));
        let replies: Replies = others.clone().map(reply).collect();
        match host.unverified {
            _ if record.owner() != at => {
                step(&|it| it.take_over(at, record, &replies));
                if rules::may_delete(record, true, &replies) {
                    step(&|it| *it.host(at) = Host::default());
                }
            }
            Some(is_contested) => step(&|it| it.verify(at, record, is_contested, &replies)),
            None => step(&|it| it.deliver(at, record, &replies)),
        }
        let may_change = is_in_charge && self.changes > 0 && self.lost != Some(at);
        for other in
            others.filter(|other| may_change && self.hosts[usize::from(*other)].record.is_some())
        {
            let holder = (record.holder() != Some(other)).then(|| record.with_holder(Some(other)));
            for next in holder.into_iter().chain([record.with_owner(other)]) {
                step(&|it| {
                    it.write(at, next);
                    it.changes -= 1;
                });
            }
        }
        match self.fault {
            Some(Fault::Loss) if record.owner() == at => step(&|it| it.declare(Some(at))),
            Some(Fault::Disk) => {
                for record in [None, Some(self.written[0])] {
                    let unverified = record.filter(|it| it.owner() == at).map(|_| false);
                    step(&|it| {
                        (*it.host(at), it.fault) =
                            (Host { record, unverified, ..Host::default() }, None)
                    });
                }
            }
            Some(Fault::Loss) | None => {}
        }
    }

    /// A host is declared lost, and does not notice that before its return.
    fn declare(&mut self, lost: Option<HostId>) {
        for at in HOSTS.into_iter().filter(|at| lost != Some(*at)) {
            self.host(at).replies = [None; 3];
        }
        if let Some(at) = self.lost {
            self.host(at).unverified =
                self.host(at).record.filter(|it| it.owner() == at).map(|_| true);
        }
        (self.lost, self.fault) = (lost, None);
    }

    fn take_over(&mut self, at: HostId, record: Ownership, replies: &Replies) {
        let (is_lost, is_promise_valid) =
            (self.lost == Some(record.owner()), record.holder() == Some(at));
        let vacancy = TakeoverFacts {
            is_lost,
            is_promise_valid,
            is_overdue: is_lost,
            is_holder_overdue: false,
        };
        let decision = rules::take_over(record, vacancy, replies);
        if decision != Decision::Wait && self.lost != Some(at) {
            self.write(at, record.with_owner(at));
            self.host(at).unverified = Some(false);
            self.is_marked |= decision == Decision::MarkAndDeliver;
        }
    }

    fn verify(&mut self, at: HostId, record: Ownership, is_contested: bool, replies: &Replies) {
        let claim = VerificationFacts {
            is_contested,
            lost_at: None,
            may_be_lost: false,
            is_overdue: false,
        };
        let decision = rules::verify(record, claim, replies);
        let is_asked =
            replies.iter().all(|(host, it)| *it != Reply::Unknown || self.lost == Some(*host));
        if is_asked && decision != Decision::Wait {
            *self.host(at) = Host { record: Some(record), ..Host::default() };
            self.is_marked |= decision == Decision::MarkAndDeliver;
        }
    }

    fn deliver(&mut self, at: HostId, record: Ownership, replies: &Replies) {
        let is_informed = |holder| replies[&holder] == Reply::Same || self.lost == Some(holder);
        if record.is_parked() {
            self.write(at, record.with_parked(false));
        } else if record.holder().is_none_or(is_informed) {
            *self.host(at) = Host { has_tombstone: true, ..Host::default() };
            self.deliveries += 1;
        }
    }
}

/// Returns the number of states, or the first promise that is broken.
fn explore(merge: Merge, changes: u8, fault: Option<Fault>) -> Result<usize, String> {
    let first = Ownership::new(0, Some(1)).with_parked(true);
    let hosts = HOSTS.map(|at| Host { record: (at < 2).then_some(first), ..Host::default() });
    let start = Fleet {
        hosts,
        written: vec![first],
        lost: None,
        changes,
        fault,
        deliveries: 0,
        is_marked: false,
    };
    let (mut numbers, mut todo) = (
        FxHashMap::from_iter([(start.clone(), 0)]),
        std::collections::VecDeque::from([(start, 0)]),
    );
    // For each state, those that lead to it.
    let (mut origins, mut delivered) = (vec![Vec::new()], Vec::new());
    while let Some((fleet, number)) = todo.pop_front() {
        if fleet.deliveries == 0 && fleet.hosts.iter().all(|host| host.record.is_none()) {
            return Err(format!("the message is lost: {fleet:?}"));
        } else if fleet.deliveries > 1 && (fleet.fault == fault || !fleet.is_marked) {
            return Err(format!("a duplicate has no cause or no mark: {fleet:?}"));
        }
        delivered.extend((fleet.deliveries > 0).then_some(number));
        let mut next = Vec::new();
        let is_decided = fleet.deliveries > 0 && fleet.is_marked && fleet.fault != fault;
        HOSTS.into_iter().filter(|_| !is_decided).for_each(|at| fleet.steps(merge, at, &mut next));
        for after in next {
            let to = *numbers.entry(after).or_insert_with_key(|after| {
                todo.push_back((after.clone(), origins.len()));
                origins.push(Vec::new());
                origins.len() - 1
            });
            origins[to].push(number);
        }
    }
    let mut is_stuck = vec![true; origins.len()];
    while let Some(number) = delivered.pop() {
        is_stuck[number] = false;
        delivered.append(&mut origins[number]);
    }
    let stuck = numbers.iter().find(|(_, number)| is_stuck[**number]);
    stuck.map_or(Ok(numbers.len()), |(fleet, _)| Err(format!("the message is stuck: {fleet:?}")))
}

/// `MODEL_DEPTH=1` adds a transfer or a new holder to each test. That makes some 300,000 states,
/// except with the fault of a disk: that search is too large to finish.
fn depth() -> u8 {
    std::env::var("MODEL_DEPTH").map_or(0, |depth| depth.parse().unwrap())
}

#[test]
fn transfers_and_new_holders_neither_lose_nor_repeat_a_message() {
    println!("{} states", explore(MessageRecord::merge, 1 + depth(), None).unwrap());
}

#[test]
fn a_takeover_from_a_running_host_loses_nothing_and_marks_its_duplicate() {
    println!("{} states", explore(MessageRecord::merge, depth(), Some(Fault::Loss)).unwrap());
}

#[test]
fn an_empty_or_reverted_disk_loses_nothing_and_marks_its_duplicate() {
    println!("{} states", explore(MessageRecord::merge, depth(), Some(Fault::Disk)).unwrap());
}

#[test]
fn the_model_fails_if_a_merge_ignores_versions() {
    assert!(explore(|own, _| own.clone(), 1, None).is_err());
}
