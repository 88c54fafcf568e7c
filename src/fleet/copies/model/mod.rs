//! Explores every order of events for one message on three hosts: copies, announcements, takeovers
//! and a transfer, while hosts are slow, crash or are cut off, and one disk is destroyed or rolled
//! back. The functions of `protocol.rs` and `evidence.rs` decide. Bugs that are injected on purpose
//! show that a violation would be found.
//!
//! A call is one step, and further hosts without copies provide the quorum.

mod faults;
mod steps;

use mxfleet_cluster::simulation::sample_or_full;
use mxfleet_spool::Hold;
use rustc_hash::FxHashSet;

use self::faults::FAULTS_MAX;
use super::evidence::Activity;

const HOSTS: [u16; 3] = [0, 1, 2];

/// A bug that the exploration must find.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Bug {
    /// An owner releases the copy of a message that it does not have.
    AbsenceIsEvidence,
    /// An owner that returns deletes what was taken over.
    ReturnDeletes,
    /// Avoided hosts are not tested, although no other is left.
    TestsWait,
    /// A message without a copy is not counted at its 250.
    NotCounted,
    /// An owner that returns ignores that it was lost.
    LossIgnored,
    /// Holders do not learn of deliveries.
    NotAnnounced,
    /// A host that starts marks nothing.
    SurvivorsNotMarked,
    /// The sender of a transfer deletes its message when the receiver has answered.
    SenderDeletes,
    /// The sender of a transfer waits for a receiver that is lost.
    SenderWaits,
    /// The receiver of a transfer takes the message for lost until it is handed over.
    ReceiverIsHasty,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
enum Link {
    #[default]
    Up,
    /// It reaches only the customer's server. `is_late`: for `spool.isolation_wait`.
    Cut {
        is_late: bool,
    },
    Down,
    Destroyed,
}

/// What a host has on its disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
struct Disk {
    entry: Option<Hold>,
    /// The message has a tombstone.
    has_ended: bool,
    /// It is in the log of delivery intents.
    has_intent: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
struct Host {
    disk: Disk,
    /// Its entry before the last change, to which a snapshot can return.
    earlier: Option<Hold>,
    link: Link,
    /// In the replicated state.
    is_lost: bool,
    is_leaving: bool,
    /// Of its copy; `None` if that is at rest.
    activity: Option<Activity>,
    /// The hosts that it believes to have a copy.
    holders: [bool; 3],
    /// It has not asked the others since its start, or since a copy was missing.
    is_unchecked: bool,
    /// Its machine has restarted.
    may_lack_intent: bool,
    is_suspended: bool,
    /// `spool.isolation_wait` is over, and it has not returned.
    has_waited: bool,
    /// The customer's server has the message, and this host has not recorded it.
    is_sending: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
struct World {
    bug: Option<Bug>,
    hosts: [Host; 3],
    /// The first host avoids the others, as after their restarts.
    are_avoided: bool,
    is_acknowledged: bool,
    /// It was counted as a message without a copy.
    is_counted: bool,
    /// Two disks have had it at the same time.
    was_copied: bool,
    /// Two stand for more.
    deliveries: u8,
    is_marked: bool,
    /// The host that has sent it while it had no copy, until another one knows of the end. If that
    /// disk fails, nobody can know of the delivery: the guide names this limit.
    unwitnessed: Option<u16>,
    /// The crashes and partitions so far.
    outages: u8,
    /// A holder has stored a copy after its owner had stopped waiting.
    was_slow: bool,
    has_drained: bool,
    has_disk_failed: bool,
}

impl World {
    fn host(&self, id: u16) -> &Host {
        &self.hosts[usize::from(id)]
    }

    fn at(&mut self, id: u16) -> &mut Host {
        &mut self.hosts[usize::from(id)]
    }

    fn with(&self, change: impl FnOnce(&mut Self)) -> Self {
        let mut next = self.clone();
        change(&mut next);
        next.was_copied |= next.disks() > 1;
        for (host, before) in next.hosts.iter_mut().zip(&self.hosts) {
            if next.has_disk_failed {
                host.earlier = None;
            } else if host.disk.entry != before.disk.entry {
                host.earlier = before.disk.entry;
            }
        }
        next
    }

    fn has(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    /// The number of disks with the message.
    fn disks(&self) -> usize {
        self.hosts.iter().filter(|host| host.disk.entry.is_some()).count()
    }

    /// `can_go_on`: a host has a step to take.
    fn violation(&self, can_go_on: bool) -> Option<&'static str> {
        let is_waiting = self.is_acknowledged && self.deliveries == 0;
        let is_healed = self.hosts.iter().all(|h| matches!(h.link, Link::Up | Link::Destroyed));
        let is_alone = self.is_acknowledged && !self.was_copied;
        let has_failed = self.outages > 0 || self.has_disk_failed;
        let violations = [
            (is_waiting && self.was_copied && self.disks() == 0, "the message is lost"),
            (is_alone && !self.is_counted, "a message without a copy is not counted"),
            (is_alone && self.outages == 0 && !self.has_drained, "no host was asked for a copy"),
            (self.deliveries > 1 && !self.is_marked, "a duplicate is not marked"),
            (self.is_marked && !has_failed, "a duplicate is possible although no host has failed"),
            (is_healed && !can_go_on && self.disks() > 0, "the message stays forever"),
        ];
        violations.into_iter().find_map(|(is_violated, what)| is_violated.then_some(what))
    }
}

/// The first violation that can be reached, with the states that lead to it, and the number of
/// states that were reached.
fn explore(bug: Option<Bug>, faults_max: u8) -> (Option<(&'static str, Vec<World>)>, usize) {
    let first = World { bug, are_avoided: true, ..World::default() };
    let (mut seen, mut reached) = (FxHashSet::from_iter([first.clone()]), vec![(first, 0)]);
    let mut at = 0;
    while let Some((world, _)) = reached.get(at) {
        let mut next = steps::all(world);
        next.retain(|next| next != world);
        if let Some(violation) = world.violation(!next.is_empty()) {
            let steps = std::iter::successors(Some(at), |at| (*at > 0).then(|| reached[*at].1));
            let mut path: Vec<World> = steps.map(|step| reached[step].0.clone()).collect();
            path.reverse();
            return (Some((violation, path)), seen.len());
        }
        next.extend(faults::all(world, faults_max));
        // After a marked delivery, nothing can be lost or be an unmarked duplicate.
        next.retain(|next| next.deliveries == 0 || !next.is_marked);
        let new = next.into_iter().filter(|next| seen.insert(next.clone()));
        reached.extend(new.map(|next| (next, at)));
        at += 1;
    }
    (None, seen.len())
}

#[test]
fn a_message_with_a_copy_is_never_lost_and_duplicates_are_marked() {
    let (violation, seen) = explore(None, sample_or_full(2, FAULTS_MAX));
    if let Some((violation, path)) = violation {
        let path: Vec<String> = path.iter().map(|world| format!("{world:?}")).collect();
        panic!("{violation}:\n{}", path.join("\n"));
    }
    println!("{seen} states");
    assert!(seen > 10_000, "only {seen} states were reached");
}

#[test]
fn the_exploration_finds_each_known_bug() {
    for (bug, violation) in [
        (Bug::AbsenceIsEvidence, "the message is lost"),
        (Bug::ReturnDeletes, "the message is lost"),
        (Bug::TestsWait, "no host was asked for a copy"),
        (Bug::NotCounted, "a message without a copy is not counted"),
        (Bug::LossIgnored, "a duplicate is not marked"),
        (Bug::NotAnnounced, "a duplicate is not marked"),
        (Bug::SurvivorsNotMarked, "a duplicate is not marked"),
        (Bug::SenderDeletes, "the message is lost"),
        (Bug::SenderWaits, "the message stays forever"),
        (Bug::ReceiverIsHasty, "a duplicate is possible although no host has failed"),
    ] {
        let (found, _) = explore(Some(bug), FAULTS_MAX);
        assert_eq!(found.map(|(found, _)| found), Some(violation), "{bug:?}");
    }
}
