//! The jobs of one destination, and which of them is started next.

use std::collections::VecDeque;
use std::hash::Hash;
use std::sync::Arc;

use mxfleet_base::share::Party;
use mxfleet_base::smtp::Destination;
use mxfleet_state::HostId;

use super::concurrency::ConcurrencyWindow;
use super::heap::{Heap, Order};
use super::job::{Lane, Slab};
use super::terms::{Addressing, ConnectionLimit};
use super::time::ScheduleTime;
use super::turns::Turns;

/// The order in which lanes with due jobs are served. Fresh mail gets half of the turns.
const LANES: [Lane; 4] = [Lane::Fresh, Lane::Waiting, Lane::Fresh, Lane::Backlog];
/// The most reputable jobs of a destination that may be started out of turn. Only the newest are
/// remembered, which bounds the work: a longer queue of reputable jobs is not caused by junk.
const PREFERRED_MAX: usize = 64;

/// The concurrency window and the failures of a destination that has been suspended. The throttle
/// outlasts the suspension, so that the backlog starts slowly.
#[derive(Debug)]
pub(super) struct Throttle {
    pub(super) concurrency: ConcurrencyWindow,
    /// The server at which the destination last failed, if the error should name it.
    pub(super) relay: Option<Arc<str>>,
}

/// The jobs of one destination, sorted into lanes, and the state of its connections.
#[derive(Debug)]
pub(super) struct DestinationQueue {
    pub(super) destination: Destination,
    /// Who is charged for the destination's connections.
    pub(super) party: Party,
    /// The number of the server to which the destination's connections lead.
    pub(super) server: u32,
    pub(super) limit: ConnectionLimit,
    pub(super) addressing: Addressing,
    /// The destination's own concurrency window; `None` until the destination is first suspended.
    pub(super) throttle: Option<Box<Throttle>>,
    fresh: Heap,
    backlog: Heap,
    waiting: Heap,
    age: Heap,
    /// The position in [`LANES`] of the lane that is served next.
    next_lane: usize,
    pub(super) turns: Turns,
    /// The slots of due jobs that may be started out of turn (`priority.rs`), oldest first.
    pub(super) preferred: VecDeque<u32>,
    /// When the last pause after an unconfirmed delivery ends.
    pub(super) unconfirmed_until: ScheduleTime,
    pub(super) held: u32,
    pub(super) running: u32,
    pub(super) recipients: u64,
    /// The number of queued unknown recipients that wait for the first reply of the server.
    pub(super) guesses: u64,
    /// The number of queued messages for each host that accepted some. There is nearly always only
    /// one host.
    pub(super) origins: Vec<(HostId, u32)>,
    /// The total size of the messages that are queued for the destination.
    pub(super) bytes: u64,
    /// The number of current connections, whether opening, busy or closing.
    pub(super) connections: u32,
    /// When a message was last accepted for the destination.
    pub(super) arrived_at: ScheduleTime,
    /// When an attempt last ended. A job that is started and given back was not attempted.
    pub(super) attempted_at: ScheduleTime,
    /// When the schedule must next update the destination, because a job or a probe becomes due.
    pub(super) alarm_at: ScheduleTime,
    /// Whether the destination is in its server's queue for a new connection.
    pub(super) is_waiting: bool,
    /// Whether the destination waits for room in its share instead (`parties.rs`).
    pub(super) is_parked: bool,
}

impl DestinationQueue {
    pub(super) fn new(
        destination: Destination,
        server: u32,
        limit: ConnectionLimit,
        party: Party,
    ) -> Self {
        Self {
            destination,
            party,
            server,
            limit,
            addressing: Addressing::default(),
            throttle: None,
            fresh: Heap::new(Order::Lane(Lane::Fresh)),
            backlog: Heap::new(Order::Lane(Lane::Backlog)),
            waiting: Heap::new(Order::Lane(Lane::Waiting)),
            age: Heap::new(Order::Age),
            next_lane: 0,
            turns: Turns::default(),
            preferred: VecDeque::new(),
            unconfirmed_until: ScheduleTime::EPOCH,
            held: 0,
            running: 0,
            recipients: 0,
            guesses: 0,
            origins: Vec::new(),
            bytes: 0,
            connections: 0,
            arrived_at: ScheduleTime::EPOCH,
            attempted_at: ScheduleTime::EPOCH,
            alarm_at: ScheduleTime::MAX,
            is_waiting: false,
            is_parked: false,
        }
    }

    /// Adds a job to `lane`. The job must not be in any lane.
    pub(super) fn enter_lane<K: Copy + Ord + Hash>(
        &mut self,
        slab: &mut Slab<K>,
        slot: u32,
        lane: Lane,
    ) {
        if matches!(lane, Lane::Fresh | Lane::Backlog) && slab[slot].turn.is_reputable() {
            if self.preferred.len() == PREFERRED_MAX {
                self.preferred.pop_front();
            }
            self.preferred.push_back(slot);
        }
        match lane {
            Lane::Held => self.held += 1,
            Lane::Running | Lane::RunningToHold => self.running += 1,
            Lane::Vacant => {}
            Lane::Fresh | Lane::Backlog | Lane::Waiting => {
                self.lane(lane).push(slab, slot);
                self.age.push(slab, slot);
                return; // the heap has stored the position
            }
        }
        slab[slot].place = super::job::LanePosition::new(lane, 0);
    }

    /// Removes a job from its lane.
    pub(super) fn leave_lane<K: Copy + Ord + Hash>(&mut self, slab: &mut Slab<K>, slot: u32) {
        match slab[slot].place.lane() {
            Lane::Held => self.held -= 1,
            Lane::Running | Lane::RunningToHold => self.running -= 1,
            Lane::Vacant => {}
            lane => {
                self.lane(lane).remove(slab, slot);
                self.age.remove(slab, slot);
                self.preferred.retain(|other| *other != slot);
            }
        }
    }

    /// Chooses the next due job, serving the lanes in turn, and returns its slot. The job stays in
    /// its lane.
    pub(super) fn choose<K>(&mut self, slab: &Slab<K>, now: ScheduleTime) -> Option<u32> {
        for step in 0..LANES.len() {
            let lane = (self.next_lane + step) % LANES.len();
            if let Some(slot) = self.head(slab, LANES[lane], now) {
                self.next_lane = (lane + 1) % LANES.len();
                self.turns.begin(slab[slot].turn);
                return Some(slot);
            }
        }
        None
    }

    /// Returns whether a job is due, so that [`DestinationQueue::choose`] would find one.
    pub(super) fn has_due<K>(&self, slab: &Slab<K>, now: ScheduleTime) -> bool {
        !self.fresh.is_empty()
            || !self.backlog.is_empty()
            || self.head(slab, Lane::Waiting, now).is_some()
    }

    /// Returns the destination's own concurrency window and failures, if it has ever been
    /// suspended.
    pub(super) fn concurrency(&self) -> Option<&ConcurrencyWindow> {
        self.throttle.as_ref().map(|throttle| &throttle.concurrency)
    }

    pub(super) fn concurrency_mut(&mut self) -> Option<&mut ConcurrencyWindow> {
        self.throttle.as_mut().map(|throttle| &mut throttle.concurrency)
    }

    /// Returns whether the destination has a due job, and its throttle allows a new connection.
    pub(super) fn needs_connection<K>(&self, slab: &Slab<K>, now: ScheduleTime) -> bool {
        self.concurrency().is_none_or(|concurrency| concurrency.may_open(now))
            && self.has_due(slab, now)
    }

    /// Returns the next time at which a job or a probe becomes due, so that the destination may
    /// need a connection.
    pub(super) fn next_alarm<K>(&self, slab: &Slab<K>, now: ScheduleTime) -> Option<ScheduleTime> {
        let probe_at =
            self.concurrency().and_then(ConcurrencyWindow::failing).map(|failing| failing.probe_at);
        self.next_due(slab).into_iter().chain(probe_at).filter(|at| *at > now).min()
    }

    /// Returns the slots of the first `count` due jobs of each lane.
    pub(super) fn upcoming<K: Ord>(
        &self,
        slab: &Slab<K>,
        now: ScheduleTime,
        count: usize,
    ) -> impl Iterator<Item = u32> {
        let due = [&self.fresh, &self.backlog].map(|lane| lane.first(slab, count));
        let waiting = self.waiting.first(slab, count);
        let is_due = move |slot: &u32| slab[*slot].due_at <= now;
        due.into_iter().flatten().chain(waiting.into_iter().filter(is_due))
    }

    /// Returns the first job of a lane, if that job is due.
    fn head<K>(&self, slab: &Slab<K>, lane: Lane, now: ScheduleTime) -> Option<u32> {
        let is_due = |slot: &u32| slab[*slot].due_at <= now;
        match lane {
            Lane::Fresh => self.fresh.peek(),
            Lane::Waiting => self.waiting.peek().filter(is_due),
            _ => self.backlog.peek(),
        }
    }

    /// Makes all waiting jobs due.
    pub(super) fn wake_all<K: Copy + Ord + Hash>(&mut self, slab: &mut Slab<K>, now: ScheduleTime) {
        let waiting = std::mem::replace(&mut self.waiting, Heap::new(Order::Lane(Lane::Waiting)));
        for slot in waiting.iter() {
            slab[slot].due_at = slab[slot].due_at.min(now);
            self.backlog.push(slab, slot);
        }
    }

    /// Returns the oldest job, if it may expire. A job that is due gets an attempt first, unless
    /// the destination is failing.
    pub(super) fn oldest_to_expire<K>(&self, slab: &Slab<K>, is_failing: bool) -> Option<u32> {
        let slot = self.age.peek()?;
        let waits = slab[slot].place.lane() == Lane::Waiting;
        (waits || is_failing).then_some(slot)
    }

    /// Returns the first job that was accepted while the destination worked, and has had no
    /// attempt.
    pub(super) fn first_fresh(&self) -> Option<u32> {
        self.fresh.peek()
    }

    /// Returns the oldest job that is neither held nor running.
    pub(super) fn oldest(&self) -> Option<u32> {
        self.age.peek()
    }

    /// Returns the number of jobs of the destination, including held and running jobs.
    pub(super) fn messages(&self) -> usize {
        self.queued() + self.held as usize + self.running as usize
    }

    /// Returns the number of jobs that are neither held nor running.
    pub(super) fn queued(&self) -> usize {
        self.age.len()
    }

    /// Returns the number of jobs in the fresh and backlog lanes, which are all due.
    pub(super) fn due(&self) -> usize {
        self.fresh.len() + self.backlog.len()
    }

    /// Returns when the first waiting job is due.
    pub(super) fn next_due<K>(&self, slab: &Slab<K>) -> Option<ScheduleTime> {
        self.waiting.peek().map(|slot| slab[slot].due_at)
    }

    /// Returns since when due jobs have had no attempt. The time is in the future while no job is
    /// due.
    pub(super) fn stuck_since<K>(&self, slab: &Slab<K>) -> Option<ScheduleTime> {
        let heads = [&self.fresh, &self.backlog, &self.waiting];
        let due_at = heads.into_iter().filter_map(Heap::peek).map(|slot| slab[slot].due_at).min();
        due_at.map(|due_at| due_at.max(self.attempted_at))
    }

    /// Returns whether the destination has neither jobs nor connections, and so can be removed.
    pub(super) fn is_empty(&self) -> bool {
        self.queued() == 0 && self.held == 0 && self.running == 0 && self.connections == 0
    }

    #[cfg(test)]
    pub(super) fn bytes(&self) -> usize {
        let heaps = [&self.fresh, &self.backlog, &self.waiting, &self.age];
        heaps.into_iter().map(Heap::len).sum::<usize>() * size_of::<u32>()
    }

    fn lane(&mut self, lane: Lane) -> &mut Heap {
        match lane {
            Lane::Fresh => &mut self.fresh,
            Lane::Waiting => &mut self.waiting,
            _ => &mut self.backlog,
        }
    }
}
