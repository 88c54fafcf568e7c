//! The status of copies that operators and customers see: messages without a copy, and recent
//! takeovers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use mxfleet_base::system::clock::wall_time;
use mxfleet_cluster::{Member, MemberState, timers};
use mxfleet_state::HostId;
use mxfleet_util::duration::days;
use tokio::time::timeout;

use crate::copies::Copies;
use crate::copies::context::{Context, STATUS_TIMEOUT};
use crate::copies::error::CopyError;
use crate::copies::messages::{Call, Heartbeat, Status, Takeover};

/// How long a takeover appears in the status.
const SHOWN_FOR: Duration = days(1);
/// How long a host may take to report its status. The time is short because a person waits for the
/// answer.
const TIMEOUT: Duration = timers::round_trips(3);

/// The missing copies and the recent takeovers of all hosts that have answered.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CopyStatus {
    /// The number of messages that lack a copy, by the ID of their host.
    pub without_copy: BTreeMap<HostId, u64>,
    /// The takeovers of the last day, the newest first.
    pub takeovers: Vec<Takeover>,
}

impl Copies {
    /// Collects the status of copies from all `members` that are not down. This takes about a
    /// second at most.
    pub async fn status(&self, members: &[Member]) -> CopyStatus {
        let cx = &self.cx;
        let ask = |host| async move {
            if host == cx.node {
                return (host, Some(cx.status(host)));
            }
            (host, timeout(TIMEOUT, cx.status_of(host)).await.ok().flatten())
        };
        let hosts = members
            .iter()
            .filter(|member| member.state != MemberState::Down)
            .map(|member| member.id);
        let mut all = CopyStatus::default();
        for (host, reply) in join_all(hosts.map(ask)).await {
            if let Some(Status { without_copy, takeovers, .. }) = reply {
                all.without_copy.insert(host, without_copy);
                all.takeovers.extend(takeovers);
            }
        }
        all.takeovers.sort_by_key(|takeover| std::cmp::Reverse(takeover.at));
        all
    }

    /// Returns the number of messages that exist only on `host`: its own messages without a copy on
    /// a host that answers now, and its copies for hosts that do not answer.
    ///
    /// # Errors
    ///
    /// Fails if `host` is another host and does not answer, refuses the call, or sends an invalid
    /// answer.
    pub async fn count_unreplicated(&self, host: HostId) -> Result<u64, CopyError> {
        if host == self.cx.node {
            return Ok(count_unreplicated(&self.cx).await);
        }
        self.cx.ask(host, &Call::Exposure).await
    }
}

/// Returns the number of messages that exist only on this host.
pub(crate) async fn count_unreplicated(cx: &Context) -> u64 {
    // A host that has restarted since the last comparison may have lost data.
    let compared = async |host| {
        let process = cx.status_of(host).await?.process;
        cx.track(|it| it.peer(host).compared_at.and(it.peer(host).process) == Some(process))
            .then_some(host)
    };
    let up = Vec::from_iter(
        join_all(cx.live_peers().into_iter().map(compared)).await.into_iter().flatten(),
    );
    let alone = cx.spool.select(|_, it| it.hosts().all(|host| !up.contains(&host)));
    let mut ids = BTreeSet::from_iter(alone.into_iter().map(|(id, _)| id));
    cx.track(|tracker| ids.extend(tracker.unverified.keys().chain(&tracker.disowned)));
    ids.into_iter()
        .filter(|id| !cx.spool.is_storing(*id) && cx.spool.hold_of(*id).is_some())
        .count() as u64
}

impl Context {
    pub(crate) fn answer_heartbeat(&self, caller: HostId, heartbeat: Heartbeat) -> Status {
        if self.track(|it| it.peer(caller).receive(heartbeat) || it.peer(caller).is_silent()) {
            self.wake.work.notify_waiters();
        }
        self.status(caller)
    }

    /// Returns the status with which this host answers a heartbeat from `caller`.
    pub(crate) fn status(&self, caller: HostId) -> Status {
        let room_bytes = if self.spool.is_writable() { self.spool.room_bytes() } else { 0 };
        let queued = self.spool.stats().messages;
        let (damaged, _) = self.spool.damage();
        let is_recent = |takeover: &&Takeover| wall_time() - takeover.at < SHOWN_FOR;
        self.track(|tracker| Status {
            process: self.start.process,
            digest: self.spool.digest(caller),
            has_lost_data: tracker.peers.get(&caller).is_some_and(|peer| peer.has_lost_data),
            room_bytes,
            queue_time_us: self.spool.newest_id_time().us,
            queued,
            without_copy: tracker.uncopied.len() as u64,
            takeovers: tracker.takeovers.iter().filter(is_recent).cloned().collect(),
            is_damaged: damaged > 0,
        })
    }

    /// Sends a heartbeat to `host` and returns its status; `None` if the host does not answer.
    pub(crate) async fn status_of(&self, host: HostId) -> Option<Status> {
        let call = Call::Status(Heartbeat { position: self.spool.synced_position(), ..self.start });
        let status = call.send(&self.cluster, host, None, STATUS_TIMEOUT).await.ok()?;
        self.track(|tracker| tracker.peer(host).answered_at = Some(Instant::now()));
        Some(status)
    }
}
