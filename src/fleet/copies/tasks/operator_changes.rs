//! Sends an operator's changes of messages to the other hosts before the command returns. Without
//! this, another host would deliver a message that was held or deleted, if this host were lost.

use std::collections::HashSet;

use futures_util::future::join_all;
use mxfleet_cluster::timers;
use mxfleet_spool::{EntryId, MessageRecord};
use mxfleet_state::HostId;
use tokio::time::sleep;

use super::{bulk, report};
use crate::copies::Copies;
use crate::copies::context::wants_copies;
use crate::copies::error::CopyError;
use crate::copies::messages::{Assurance, RecordRow};

impl Copies {
    /// Stores the current records of messages here and on the other hosts. Returns the number of
    /// messages for which that has failed; their holder receives the records when it answers again.
    pub async fn sync_records(&self, ids: &[EntryId]) -> u64 {
        let cx = &self.cx;
        if !ids.is_empty() && cx.spool.flush().await.is_err() {
            return ids.len() as u64;
        }
        let hosts = Vec::from_iter(cx.live_peers().into_iter().filter(|host| {
            wants_copies(&cx.cluster.view())
                || !cx.track(|it| it.peer(*host).is_in_sync())
                || !cx.spool.digest(*host).is_empty()
        }));
        let (mut silent, mut confirmed) = (Vec::new(), 0);
        for ids in bulk::batches(cx, ids) {
            let Some(count) = self.sync_batch(ids, &hosts, &mut silent).await else { break };
            confirmed += count;
        }
        (ids.len() - confirmed) as u64
    }

    /// Sends one batch of records, and returns the number of messages whose records are on all
    /// `hosts` that may have them; `None` if a host refuses, or none answers. The hosts in `silent`
    /// are not called again.
    async fn sync_batch(
        &self,
        ids: &[EntryId],
        hosts: &[HostId],
        silent: &mut Vec<HostId>,
    ) -> Option<usize> {
        let cx = &self.cx;
        let mut rows = report::rows_with_states(cx, ids).await;
        let gone = ids.iter().copied().filter(|id| cx.spool.record_of(*id).is_none());
        rows.extend(
            cx.find_ended(gone.collect())
                .await
                .into_iter()
                .map(|id| (id, MessageRecord::Ended, Vec::new())),
        );
        let exchange = async |host: &HostId| {
            // An operator waits for the answer, so the call to a silent host is abandoned early.
            let silence = async {
                sleep(timers::ANSWER_TIMEOUT).await;
                cx.wait_until(|tracker| tracker.peer(*host).is_silent()).await;
            };
            tokio::select! {
              replies = cx.exchange(*host, rows.clone(), Assurance::Synced, 0) => (*host, Some(replies)),
              () = silence => (*host, None),
            }
        };
        let answers = join_all(hosts.iter().filter(|it| !silent.contains(it)).map(exchange)).await;
        for (host, answer) in answers {
            match answer {
                Some(Ok(_)) => {}
                None | Some(Err(CopyError::Network(_))) if silent.len() + 1 < hosts.len() => {
                    silent.push(host)
                }
                None | Some(Err(_)) => return None,
            }
        }
        cx.collect_changes();
        let may_be_lost = !cx.is_sole_owner();
        let may_lack = |host, id| {
            may_be_lost
                || cx.track(|it| it.unverified.contains_key(&id) || it.peer(host).lacks_record(id))
        };
        rows.retain(|row| !silent.iter().any(|host| may_lack(*host, row.0)));
        // A change is not confirmed if another host has had a later command for the message, or
        // owns the message and may be delivering it.
        let is_confirmed = |(id, record, _): &&RecordRow| {
            let versions = record.ownership().zip(cx.spool.ownership_of(*id));
            versions
                .is_none_or(|(sent, now)| now.owner() == cx.node && now.is_held() == sent.is_held())
        };
        Some(rows.iter().filter(is_confirmed).map(|row| row.0).collect::<HashSet<_>>().len())
    }
}
