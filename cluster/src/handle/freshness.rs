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
use crate::transport::wire::{Answer, Ask};

/// A state that was current this recently counts as current. Longer than an election.
const CURRENT_FOR: Duration = Duration::from_secs(3);
/// The timeout for asking the leader and catching up.
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause between two checks of a waiting caller.
const PAUSE: Duration = Duration::from_millis(50);

impl Cluster {
    /// Whether this node's state was current in the last three seconds. If not, a row may have been
    /// added or changed, so no permanent decision must depend on it. Cheap.
    pub fn is_current(&self) -> bool {
        match &self.shared.mode {
            Mode::Node(_) => self.shared.view.state_age().is_some_and(|ago| ago < CURRENT_FOR),
            Mode::Detached(memory) => !memory.is_outdated.load(Ordering::Relaxed),
        }
    }

    /// Wait until this node's state includes everything committed before this call. Returns false
    /// if that is not certain after `within`, for example without a quorum.
    pub async fn catch_up(&self, within: Duration) -> bool {
        if self.node().is_err() {
            return true;
        }
        let begun = Instant::now();
        let deadline = begun + within;
        loop {
            let _ = timeout_at(deadline, check(self)).await; // the result is in the view
            if self.shared.view.state_age().is_some_and(|ago| begun.elapsed() >= ago) {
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

/// Check once whether the state is current.
pub(crate) async fn check(cluster: &Cluster) {
    let Ok(node) = cluster.node() else { return };
    let asked = Instant::now();
    let Some((length, acknowledged)) = ask(node, asked + CHECK_TIMEOUT).await else { return };
    let view = &cluster.shared.view;
    if timeout_at(asked + CHECK_TIMEOUT, view.reached(length)).await.is_ok()
        && !view.replica.differs()
        && let Some(at) = asked.checked_sub(acknowledged)
    {
        view.set_current(at);
    }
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
        timeout_at(deadline, ask).await.ok()?.ok()?
    };
    let Answer::Position { last_index, lease_age, time: agreed } = answer else { return None };
    if leader != node.id() {
        time.update_from_leader(agreed, local);
    }
    Some((last_index, lease_age))
}
