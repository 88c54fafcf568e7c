//! Asks the other hosts what they know about messages, and answers such questions.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use futures_util::future::join_all;
use mxfleet_cluster::{HostId, spawn_blocking};
use mxfleet_spool::{EntryId, Hold};

use crate::copies::Inner;
use crate::copies::evidence::{Activity, Found};
use crate::copies::messages::{Call, CallAnswer};

/// Messages in one call, whose answer must fit into its body.
const IDS_MAX: usize = 50_000;

/// The answers of several hosts.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    found: HashMap<EntryId, Found>,
    /// The messages whose end is in this host's own record.
    pub(crate) recorded: HashSet<EntryId>,
    /// The hosts whose answer was needed, and is missing.
    missing: HashSet<HostId>,
    /// Why hosts that are up have not answered.
    pub(crate) failures: Vec<String>,
}

impl Findings {
    pub(crate) fn of(&self, id: EntryId) -> Found {
        self.found.get(&id).copied().unwrap_or_default()
    }

    /// Whether a host was asked, and has not answered.
    pub(crate) fn is_missing(&self, host: HostId) -> bool {
        self.missing.contains(&host)
    }

    /// Whether all hosts have answered.
    pub(crate) fn is_complete(&self) -> bool {
        self.missing.is_empty()
    }

    fn add(&mut self, found: Vec<(EntryId, Found)>) {
        for (id, found) in found {
            self.found.insert(id, self.of(id).max(found));
        }
    }
}

/// What this host's record of ended messages and `hosts` know about messages of `owner`. Hosts that
/// are down are left out.
pub(crate) async fn ask(
    inner: &Arc<Inner>,
    hosts: &[HostId],
    owner: HostId,
    ids: &[EntryId],
) -> Findings {
    let mut findings = Findings::default();
    findings.add(in_record(inner, ids.to_vec()).await);
    let (recorded, open): (Vec<EntryId>, Vec<EntryId>) =
        ids.iter().partition(|id| findings.of(**id) == Found::End);
    findings.recorded.extend(recorded);
    if open.is_empty() {
        return findings;
    }
    findings.missing.extend(hosts);
    let ask = async |host| {
        inner.status_of(host).await?;
        Some((host, ask_host(inner, host, owner, &open).await))
    };
    for (host, answer) in join_all(hosts.iter().copied().map(ask)).await.into_iter().flatten() {
        match answer {
            Ok(found) => {
                findings.add(found);
                findings.missing.remove(&host);
            }
            Err(why) => findings.failures.push(format!("{}: {why}", inner.name_of(host))),
        }
    }
    findings
}

async fn ask_host(
    inner: &Inner,
    host: HostId,
    owner: HostId,
    ids: &[EntryId],
) -> Result<Vec<(EntryId, Found)>, String> {
    let mut all = Vec::new();
    for ids in ids.chunks(IDS_MAX) {
        let reply = inner.ask(host, &Call::Find { owner, ids: ids.to_vec() }).await?;
        let CallAnswer::Found { found } = reply else { return Err(reply.unexpected()) };
        all.extend(found);
    }
    Ok(all)
}

/// What this host knows about messages of `owner`.
pub(crate) async fn answer(
    inner: &Arc<Inner>,
    caller: HostId,
    owner: HostId,
    ids: Vec<EntryId>,
) -> CallAnswer {
    let in_spool = |id: EntryId| match inner.spool.hold_of(id)? {
        Hold::No | Hold::Operator => Some((id, Found::Owner(inner.node))),
        Hold::Copy { owner: of, .. } if of == owner => {
            let mut activity = inner.activity.lock();
            if caller != owner {
                // The caller takes the message over, and announces nothing to this host.
                activity.entry(id).or_insert(Activity::Unreported);
            }
            (activity.get(&id) == Some(&Activity::Active)).then_some((id, Found::Doubt))
        }
        Hold::Copy { .. } | Hold::Outgoing { .. } => Some((id, Found::Doubt)),
    };
    // In this order, because a message is in the record when it has left the spool.
    let mut found: Vec<(EntryId, Found)> = ids.iter().copied().filter_map(in_spool).collect();
    found.extend(in_record(inner, ids).await);
    CallAnswer::Found { found }
}

/// Those of `ids` that have ended according to this host's own record.
pub(crate) async fn ended(inner: &Arc<Inner>, ids: Vec<EntryId>) -> HashSet<EntryId> {
    let found = in_record(inner, ids).await.into_iter();
    found.filter_map(|(id, found)| (found == Found::End).then_some(id)).collect()
}

/// The messages that have ended, and those of which the record may lack that.
pub(crate) async fn in_record(inner: &Arc<Inner>, ids: Vec<EntryId>) -> Vec<(EntryId, Found)> {
    if ids.is_empty() {
        return Vec::new();
    }
    inner.collect_ends();
    let inner = Arc::clone(inner);
    let search = spawn_blocking(move || {
        let (ended, forgotten_us) = inner.ended.find(&ids);
        let found = |id: EntryId| match ended.contains(&id) {
            true => Some((id, Found::End)),
            false => (id.micros() <= forgotten_us).then_some((id, Found::Doubt)),
        };
        ids.into_iter().filter_map(found).collect()
    });
    search.await.unwrap_or_default() // it fails only when the node stops
}
