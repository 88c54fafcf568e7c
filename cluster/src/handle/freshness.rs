//! Whether this node's state is current.
//!
//! A node asks the leader for the end of its log, and waits until it has applied that entry. The
//! leader answers only while a quorum acknowledges it, and reports how long ago that was: until
//! then, no other leader can have committed anything. The same call compares clocks
//! (`raft/time.rs`).

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};

use crate::clocks::{AgreedTime, FleetClock, UnixTime};
use crate::handle::{Cluster, Mode};
use crate::node::Node;
use crate::node::position::leader_position;
use crate::timers;
use crate::transport::wire::{Answer, Ask};

/// The timeout for asking the leader and catching up.
const CHECK_TIMEOUT: Duration = timers::round_trips(8);
/// The pause between two checks of a waiting caller.
const PAUSE: Duration = Duration::from_millis(50);

impl Cluster {
    /// Whether this node's state was current in the last few seconds. If not, a row may have been
    /// added or changed, so no permanent decision must depend on it. Cheap.
    pub fn is_current(&self) -> bool {
        match &self.shared.mode {
            Mode::Node(_) => {
                self.shared.view.state_age().is_some_and(|ago| ago < timers::current_for())
            }
            Mode::Detached(memory) => !memory.is_outdated.load(Ordering::Relaxed),
        }
    }

    /// Whether this node's state has not been current for longer than an election explains. Cheap.
    pub fn is_stale(&self) -> bool {
        let view = &self.shared.view;
        !self.is_current() && view.state_age().unwrap_or(view.started.elapsed()) > timers::quorum()
    }

    /// Wait until this node's state includes everything committed before this call. Returns false
    /// if that is not certain after `within`, for example without a quorum.
    pub async fn catch_up(&self, within: Duration) -> bool {
        self.check_until(within, |_| true).await
    }

    /// The same without reliance on the leader's lease: a quorum must answer after this call. So it
    /// fails on a leader that has just been cut off, but it waits for the next heartbeat.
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
            if timeout_at(deadline, check(self)).await.ok().flatten().is_some_and(&is_recent) {
                return true;
            }
            if Instant::now() + PAUSE >= deadline || self.shared.view.halt.is_set() {
                return false;
            }
            sleep(PAUSE).await;
        }
    }

    /// A time that has certainly passed, even if all clocks have just jumped ahead: for what is
    /// deleted or ended for good. This host's clock shows `wall_time`.
    pub fn settled_time(&self, wall_time: UnixTime) -> UnixTime {
        self.node().map_or(wall_time, |_| self.shared.view.time.settled())
    }

    /// The time of this host's clock, unless other hosts agree that it is wrong.
    pub fn corrected_time(&self, wall_time: UnixTime) -> UnixTime {
        self.shared.view.time.correct(wall_time)
    }

    /// Compare this host's clock, which shows `wall_time`, with the fleet's. A detached state agrees
    /// with any clock.
    pub fn clock(&self, wall_time: UnixTime) -> FleetClock {
        let agreed = self.node().map(|_| self.shared.view.time.now());
        FleetClock { wall_time, agreed: agreed.unwrap_or(AgreedTime::new(wall_time)) }
    }
}

/// Check once whether the state is current. If it is, returns when a quorum last confirmed that.
pub(crate) async fn check(cluster: &Cluster) -> Option<Instant> {
    let (asked, view) = (Instant::now(), &cluster.shared.view);
    let (length, lease_age) = ask(cluster.node().ok()?, asked + CHECK_TIMEOUT).await?;
    timeout_at(asked + CHECK_TIMEOUT, view.reached(length)).await.ok()?;
    let confirmed = asked.checked_sub(lease_age).filter(|_| !view.replica.differs())?;
    view.set_current(confirmed);
    Some(confirmed)
}

/// The end of the leader's log, and the time since a quorum acknowledged the leader.
async fn ask(node: &Node, deadline: Instant) -> Option<(u64, Duration)> {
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
            () = node.forwarder.another_leads(leader) => return None,
        }
    };
    let Answer::Position { last_index, lease_age, time: agreed } = answer else { return None };
    if leader != node.id() {
        time.update_from_leader(agreed, local);
    }
    Some((last_index, lease_age))
}
