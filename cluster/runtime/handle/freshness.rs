//! Checks whether this node's copy of the replicated state is current.
//!
//! A node asks the leader for the end of its log, and waits until it has applied that entry. The
//! leader answers only while a quorum acknowledges it, and reports how long ago that was: until
//! then, no other leader can have committed anything. The same call compares clocks
//! (`raft/time.rs`).

use std::sync::atomic::Ordering;
use std::time::Duration;

use mxfleet_util::{AgreedTime, FleetClock, UnixTime};
use tokio::time::{Instant, sleep, timeout_at};

use crate::handle::{Cluster, Mode};
use crate::node::Node;
use crate::node::position::leader_position;
use crate::timers;
use crate::transport::wire::{Answer, Ask};

/// The timeout for asking the leader and catching up.
const CHECK_TIMEOUT: Duration = timers::round_trips(8);
/// The pause between two checks while a caller waits for the state to become current.
const PAUSE: Duration = Duration::from_millis(50);

impl Cluster {
    /// Returns whether this node's state was current in the last few seconds. If not, a row may
    /// have been added or changed, so no permanent decision may depend on the state. The call is
    /// cheap.
    pub fn is_current(&self) -> bool {
        match &self.shared.mode {
            Mode::Node(_) => {
                self.shared.view.state_age().is_some_and(|ago| ago < timers::freshness_period())
            }
            Mode::Detached(memory) => !memory.is_outdated.load(Ordering::Relaxed),
        }
    }

    /// Returns whether this node's state has been outdated for longer than an election explains.
    /// The call is cheap.
    pub fn is_stale(&self) -> bool {
        let view = &self.shared.view;
        !self.is_current()
            && view.state_age().unwrap_or(view.started.elapsed()) > timers::quorum_timeout()
    }

    /// Waits until this node's state includes everything committed before this call. Returns false
    /// if that is not certain after `within`, for example without a quorum.
    pub async fn catch_up(&self, within: Duration) -> bool {
        self.check_until(within, |_| true).await
    }

    /// Waits like `catch_up`, but requires a quorum to answer after this call instead of relying on
    /// the leader's lease. This costs a wait for the next heartbeat, but returns false on a leader
    /// that has just been cut off.
    pub async fn confirm_quorum(&self, within: Duration) -> bool {
        let begun = Instant::now();
        self.check_until(within, |confirmed| confirmed >= begun).await
    }

    async fn check_until(&self, within: Duration, is_recent: impl Fn(Instant) -> bool) -> bool {
        if self.node().is_err() {
            return true;
        }
        let deadline = Instant::now() + within;
        loop {
            if timeout_at(deadline, check(self.clone()))
                .await
                .ok()
                .flatten()
                .is_some_and(&is_recent)
            {
                return true;
            }
            if Instant::now() + PAUSE >= deadline || self.shared.view.halt.is_set() {
                return false;
            }
            sleep(PAUSE).await;
        }
    }

    /// Returns a time that has certainly passed, even if all clocks have just jumped ahead. Use it
    /// to delete or end things permanently. `wall_time` is the reading of this host's clock.
    pub fn settled_time(&self, wall_time: UnixTime) -> UnixTime {
        self.node().map_or(wall_time, |_| self.shared.view.time.settled())
    }

    /// Returns `wall_time`, the reading of this host's clock, or the agreed time if other hosts
    /// agree that the clock is wrong.
    pub fn corrected_time(&self, wall_time: UnixTime) -> UnixTime {
        self.shared.view.time.correct(wall_time)
    }

    /// Pairs `wall_time`, the reading of this host's clock, with the fleet's agreed time. A
    /// detached state agrees with any clock.
    pub fn clock(&self, wall_time: UnixTime) -> FleetClock {
        let agreed = self.node().map(|_| self.shared.view.time.now());
        FleetClock::new(wall_time, agreed.unwrap_or(AgreedTime::new(wall_time)))
    }
}

/// Checks once whether the state is current. If it is, returns the instant at which a quorum last
/// acknowledged the leader.
pub(crate) async fn check(cluster: Cluster) -> Option<Instant> {
    let (asked, view) = (Instant::now(), &cluster.shared.view);
    let (length, lease_age) =
        ask_leader_position(cluster.node().ok()?, asked + CHECK_TIMEOUT).await?;
    timeout_at(asked + CHECK_TIMEOUT, view.wait_for_index(length)).await.ok()?;
    let confirmed = asked.checked_sub(lease_age).filter(|_| !view.replica.differs())?;
    view.set_current(confirmed);
    Some(confirmed)
}

/// Asks the leader for its last log index, and for the time since a quorum acknowledged it.
async fn ask_leader_position(node: &Node, deadline: Instant) -> Option<(u64, Duration)> {
    let local = (node.config.clock)();
    let time = &node.forwarder.view.time;
    let leader = node.forwarder.proposer.leader()?;
    let answer = if leader == node.id() {
        leader_position(&node.forwarder.proposer, time, local)
    } else {
        let ask = node.forwarder.ask(leader, Ask::Position { clock: local });
        tokio::select! {
            biased; // keeps simulations repeatable
            answer = timeout_at(deadline, ask) => answer.ok()?.ok()?,
            () = node.forwarder.wait_for_other_leader(leader) => return None,
        }
    };
    let Answer::Position { last_index, lease_age, time: agreed } = answer else { return None };
    if leader != node.id() {
        time.update_from_leader(agreed, local);
    }
    Some((last_index, lease_age))
}
