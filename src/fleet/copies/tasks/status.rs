//! What operators and customers see of copies: messages without one, and recent takeovers.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use mxfleet_base::system::clock::wall_time;
use mxfleet_cluster::duration::days;
use mxfleet_cluster::{HostId, Member, MemberState, timers};
use mxfleet_spool::Hold;
use tokio::time::timeout;

use crate::copies::Copies;
use crate::copies::context::{Context, STATUS_TIMEOUT};
use crate::copies::messages::{Call, CallAnswer, Status, Takeover};

/// How long a takeover is shown.
const SHOWN_FOR: Duration = days(1);
/// Time for the answer of a host. Somebody waits for it.
const TIMEOUT: Duration = timers::round_trips(3);

/// The copies of the hosts that answer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CopyStatus {
    /// The number of queued messages that lack a copy, by the ID of their host.
    pub without_copy: BTreeMap<HostId, u64>,
    /// The takeovers of the last day, the newest first.
    pub takeovers: Vec<Takeover>,
}

impl Copies {
    /// Ask all `members` that are not down. This takes about a second at most.
    pub async fn status(&self, members: &[Member]) -> CopyStatus {
        let cx = &self.cx;
        let ask = |host| async move {
            if host == cx.node {
                return (host, Some(CallAnswer::Status(cx.status())));
            }
            let reply = timeout(TIMEOUT, cx.ask(host, &Call::Status)).await;
            (host, reply.ok().and_then(Result::ok))
        };
        let hosts = members
            .iter()
            .filter(|member| member.state != MemberState::Down)
            .map(|member| member.id);
        let mut all = CopyStatus::default();
        for (host, reply) in join_all(hosts.map(ask)).await {
            if let Some(CallAnswer::Status(Status { without_copy, takeovers, .. })) = reply {
                all.without_copy.insert(host, without_copy);
                all.takeovers.extend(takeovers);
            }
        }
        all.takeovers.sort_by_key(|takeover| std::cmp::Reverse(takeover.at));
        all
    }

    /// The number of messages that only this host has: its own without a copy on a host that
    /// answers now, and its copies of hosts that do not. The error states why that is unknown.
    pub async fn exposure(&self, host: HostId) -> Result<u64, String> {
        if host == self.cx.node {
            return Ok(exposure(&self.cx).await);
        }
        let reply = self.cx.ask(host, &Call::Exposure).await?;
        let CallAnswer::Count { messages } = reply else { return Err(reply.unexpected()) };
        Ok(messages)
    }
}

/// The number of messages that only this host has.
pub(crate) async fn exposure(cx: &Context) -> u64 {
    let answer = async |host| Some((host, cx.status_of(host).await?));
    let answers = join_all(cx.others().into_iter().map(answer)).await;
    let up: Vec<(HostId, Status)> = answers.into_iter().flatten().collect();
    // A host that has restarted since it was listed may have lost its copies.
    let listed = cx.owner(|owner| owner.reconciled_with());
    let holders = up.iter().filter(|(host, status)| listed.contains(&(*host, status.process)));
    let holders: Vec<HostId> = holders.map(|(host, _)| *host).collect();
    // An owner that has not compared them yet may have lost its messages.
    let this = (cx.node, cx.holder(|holder| holder.generation().0));
    let is_up = |owner: HostId| {
        up.iter().any(|(host, status)| *host == owner && status.listed.contains(&this))
    };
    let copies = cx.spool.with_hold(|hold: Hold| hold.owner().is_some_and(|owner| !is_up(owner)));
    let mut own = cx.entries(Hold::is_ours);
    // In this order, because a message may be stored or end meanwhile.
    own.retain(|id| {
        !cx.spool.is_storing(*id)
            && !cx.owner(|owner| owner.is_held(*id, &holders))
            && cx.spool.owns(*id)
    });
    (own.len() + copies.len()) as u64
}

impl Context {
    /// The status of this host.
    pub(crate) fn status(&self) -> Status {
        let (without_copy, listed) =
            self.owner(|owner| (owner.without_copy() as u64, owner.reconciled_with()));
        let ((process, version), mut takeovers) =
            self.holder(|holder| (holder.generation(), holder.takeovers()));
        takeovers.retain(|takeover| wall_time() - takeover.at < SHOWN_FOR);
        let (room_bytes, queue_time_us) = (self.spool.room_bytes(), self.spool.newest_id_time().us);
        Status { process, version, listed, room_bytes, queue_time_us, without_copy, takeovers }
    }

    /// The status of a host; `None` if it does not answer. This also measures its fitness as a
    /// holder.
    pub(crate) async fn status_of(&self, host: HostId) -> Option<Status> {
        let reply = Call::Status.send(&self.cluster, host, None, STATUS_TIMEOUT).await;
        let Ok(CallAnswer::Status(status)) = reply else { return None };
        self.owner(|owner| owner.measured(host, status.room_bytes, Instant::now()));
        Some(status)
    }
}
