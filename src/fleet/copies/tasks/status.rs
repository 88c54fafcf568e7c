//! What operators and customers see of copies: messages without one, and recent takeovers.

use std::collections::{BTreeMap, HashSet};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use mxfleet_base::system::clock::wall_time;
use mxfleet_cluster::duration::days;
use mxfleet_cluster::{HostId, Member, MemberState};
use mxfleet_spool::Hold;
use tokio::time::timeout;

use super::detection;
use crate::copies::Copies;
use crate::copies::Inner;
use crate::copies::disk::records::Takeover;
use crate::copies::messages::{Call, CallAnswer, Status};

/// How long a takeover is shown.
const SHOWN_FOR: Duration = days(1);
/// Time for the answer of a host. Somebody waits for it.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The copies of the hosts that answer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CopyStatus {
    /// The number of queued messages that lack a copy, by the ID of their host.
    pub without_copy: BTreeMap<HostId, u64>,
    /// The takeovers of the last day, the newest first.
    pub takeovers: Vec<Takeover>,
}

impl Copies {
    /// Ask all `members` that are not down. This takes a second at most.
    pub async fn status(&self, members: &[Member]) -> CopyStatus {
        let inner = &self.inner;
        let ask = |host| async move {
            if host == inner.node {
                return (host, Some(CallAnswer::Status(inner.status())));
            }
            let reply = timeout(TIMEOUT, inner.ask(host, &Call::Status)).await;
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
        if host == self.inner.node {
            return Ok(exposure(&self.inner).await);
        }
        let reply = self.inner.ask(host, &Call::Exposure).await?;
        let CallAnswer::Count { messages } = reply else { return Err(reply.unexpected()) };
        Ok(messages)
    }
}

/// The number of messages that only this host has.
pub(crate) async fn exposure(inner: &Inner) -> u64 {
    let answer = async |host| Some((host, inner.status_of(host).await?));
    let answers = join_all(inner.others().into_iter().map(answer)).await;
    let up: Vec<(HostId, Status)> = answers.into_iter().flatten().collect();
    // A host that has restarted since it was listed may have lost its copies.
    let is_listed = |host: HostId, process: u64| {
        inner.listed.lock().get(&host).is_some_and(|l| l.process == process)
    };
    let holders: HashSet<HostId> = up
        .iter()
        .filter(|(host, status)| is_listed(*host, status.process))
        .map(|up| up.0)
        .collect();
    // An owner that has not compared them yet may have lost its messages.
    let this = (inner.node, inner.process.load(Ordering::Relaxed));
    let is_up = |owner: HostId| {
        up.iter().any(|(host, status)| *host == owner && status.listed.contains(&this))
    };
    let copies =
        inner.spool.with_hold(|hold: Hold| hold.owner().is_some_and(|owner| !is_up(owner)));
    let mut own = inner.own_messages();
    // In this order, because a message may be stored or end meanwhile.
    own.retain(|id| {
        !inner.spool.is_storing(*id)
            && !inner.ledger.lock().holders(*id).iter().any(|host| holders.contains(host))
            && inner.spool.owns(*id)
    });
    (own.len() + copies.len()) as u64
}

impl Inner {
    /// The status of this host.
    pub(crate) fn status(&self) -> Status {
        let without_copy = self.ledger.lock().uncopied().len() as u64;
        let mut takeovers = self.takeovers.lock().clone();
        takeovers.retain(|takeover| wall_time() - takeover.at < SHOWN_FOR);
        let (process, room_bytes) = (self.process.load(Ordering::Relaxed), self.spool.room_bytes());
        let version = self.version.load(Ordering::Relaxed);
        let listed = self.listed.lock().iter().map(|(host, at)| (*host, at.process)).collect();
        let queue_time_us = self.spool.newest_id_time().us;
        Status { process, version, listed, room_bytes, queue_time_us, without_copy, takeovers }
    }

    /// The status of a host; `None` if it does not answer. This also measures its fitness as a
    /// holder.
    pub(crate) async fn status_of(&self, host: HostId) -> Option<Status> {
        let start = Instant::now();
        let reply = timeout(detection::TIMEOUT, self.ask(host, &Call::Status)).await;
        let Ok(Ok(CallAnswer::Status(status))) = reply else { return None };
        self.fitness.lock().record(host, status.room_bytes, start.elapsed());
        Some(status)
    }
}
