//! The basic operation of the protocol for copies: two hosts merge their records of some messages.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use mxfleet_cluster::timers;
use mxfleet_spool::{EntryId, Full, MessageRecord, RecipientState};
use mxfleet_state::HostId;
use mxfleet_util::spawn_blocking;
use tokio::time::sleep;

use crate::copies::context::{CALL_TIMEOUT, Context, count, has_left};
use crate::copies::error::{CopyError, CopyRefusal};
use crate::copies::messages::{
    Assurance, Call, Ends, Merged, RecordRow, RowReply, count_fitting_call,
};
use crate::copies::rules::{Replies, Reply};
use crate::copies::tracker::{JobStatus, Tracker, VerifyCause};

/// How long another host may take to read and verify the message texts of one call.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a failed exchange of records is retried with a host that is not down. This is longer
/// than the timeout of one call.
const POLL_FOR: Duration = timers::round_trips(35);
/// The pause before a failed exchange of records is retried.
const POLL_PAUSE: Duration = Duration::from_millis(250);

/// The replies of several hosts about a set of messages. Each host also has a default reply, for
/// the messages about which it has not answered.
pub(crate) struct PollReplies(BTreeMap<HostId, (HashMap<EntryId, Reply>, Reply)>);

impl PollReplies {
    pub(crate) fn replies(&self, id: EntryId) -> Replies {
        self.0.iter().map(|(host, (all, rest))| (*host, *all.get(&id).unwrap_or(rest))).collect()
    }
}

impl Context {
    /// Merges another host's record of a message into the local record. This is the only way in
    /// which other hosts change a record. `states` are those of [`RecordRow`]. Fails if a copy
    /// cannot be changed now.
    pub(crate) fn merge_record(
        &self,
        id: EntryId,
        theirs: &MessageRecord,
        states: &[RecipientState],
    ) -> Result<(), Full> {
        self.track(|tracker| {
            let Some(ours) = self.spool.record_of(id).filter(|ours| *ours != MessageRecord::Ended)
            else {
                // The text may still be on its way, or a third host may ask, so the end is
                // remembered.
                self.tombstones.add((*theirs == MessageRecord::Ended).then_some(id));
                return Ok(());
            };
            let (merged, was_ours) = (ours.merge(theirs), ours.is_owned_by(self.node));
            let jobs = tracker.unverified.get(&id).map(|unverified| unverified.jobs);
            // Any change that another host makes to a message of this one stops its delivery until
            // it is verified.
            if merged.is_owned_by(self.node) && !was_ours {
                tracker.mark_unverified(id, VerifyCause::Transfer, JobStatus::Outdated);
            } else if !ours.includes(theirs) && (was_ours || jobs.is_some()) {
                tracker.mark_unverified(id, VerifyCause::Record, JobStatus::Outdated);
            }
            if merged.ownership() != ours.ownership() {
                tracker.forget(id);
            }
            if merged != MessageRecord::Ended {
                // An owner knows the states of its recipients best, and an older record has older
                // states. An outcome is true in any case.
                let is_current = !was_ours && merged.ownership() == theirs.ownership();
                let usable = |state: &RecipientState| match is_current || state.outcome.is_some() {
                    true => state.clone(),
                    false => RecipientState::default(),
                };
                return self.spool.merge(id, theirs, &Vec::from_iter(states.iter().map(usable)));
            }
            // The scheduled jobs of a message can be found only through its envelope, so its spool
            // entry stays until the jobs are withdrawn.
            if jobs.map_or(was_ours, |jobs| jobs != JobStatus::Withdrawn) {
                self.tombstones.add([id]);
                return Ok(());
            }
            count("released", 1);
            self.spool.merge(id, theirs, &[]).inspect_err(|Full| self.tombstones.add([id]))
        })
    }

    /// Returns the records of those messages among `ids` that are in the spool, and that other
    /// hosts may see.
    pub(crate) fn record_rows(&self, ids: &[EntryId]) -> Vec<RecordRow> {
        let row = |tracker: &mut Tracker, id| {
            let record = self.spool.record_of(id).filter(|it| !tracker.is_tentative(id, it));
            Some((id, record?, Vec::new()))
        };
        ids.iter().filter_map(|id| self.track(|tracker| row(tracker, *id))).collect()
    }

    /// Returns the messages among `ids` that have a tombstone on this host.
    pub(crate) async fn find_ended(self: &Arc<Self>, ids: Vec<EntryId>) -> HashSet<EntryId> {
        if ids.is_empty() {
            return HashSet::new();
        }
        self.collect_changes();
        let cx = Arc::clone(self);
        match spawn_blocking(move || cx.tombstones.find(&ids)).await {
            Ok(ended) => ended,
            Err(_) => std::future::pending().await, // the node stops, and an empty set would be false
        }
    }

    /// Merges message records with `host`. The replies count only if that host has applied the Raft
    /// index `since`.
    pub(crate) async fn exchange(
        &self,
        host: HostId,
        mut rows: Vec<RecordRow>,
        assurance: Assurance,
        since: u64,
    ) -> Result<HashMap<EntryId, Reply>, CopyError> {
        let patience = match assurance {
            Assurance::Read => timers::STALL_TIMEOUT,
            Assurance::Synced => CALL_TIMEOUT,
            Assurance::Intact => READ_TIMEOUT,
        };
        let mut replies = HashMap::new();
        while !rows.is_empty() {
            let rows = Vec::from_iter(rows.drain(..count_fitting_call(rows.iter())));
            let sent = Vec::from_iter(rows.iter().map(|(id, record, _)| (*id, record.clone())));
            let ids =
                Vec::from_iter(rows.iter().filter(|row| row.1.has_outcome()).map(|row| row.0));
            let ends = Ends { ids: Vec::new(), results: self.trace.final_results(&ids) };
            let call = Call::Merge { rows, ends, assurance };
            let answer: Merged = call.send(&self.cluster, host, None, patience).await?;
            answer.results.into_iter().for_each(|results| self.trace.witness(host, results));
            // A host that is behind, or that regards this one as lost, may still take the message
            // over after its reply.
            let is_binding = !answer.is_caller_lost && answer.applied >= since;
            for ((id, sent), reply) in sent.into_iter().zip(answer.replies) {
                let reply = self.handle_reply(host, id, &sent, &reply);
                replies.insert(id, if is_binding { reply } else { Reply::Unknown });
            }
            if !is_binding && assurance > Assurance::Read {
                return Err(CopyRefusal::Lost.into());
            }
        }
        Ok(replies)
    }

    /// Acts on a host's reply to the record `sent`, and converts the reply for the rules.
    fn handle_reply(
        &self,
        host: HostId,
        id: EntryId,
        sent: &MessageRecord,
        reply: &RowReply,
    ) -> Reply {
        let result = match reply {
            RowReply::Same => Reply::Same,
            RowReply::Missing => Reply::Missing,
            RowReply::Busy => Reply::Changing,
            RowReply::Newer(theirs) => {
                let _ = self.merge_record(id, theirs, &[]); // the digests go on to differ if this fails
                Reply::Changing
            }
        };
        self.track(|tracker| {
            let now = self.spool.ownership_of(id);
            tracker.note_copy(host, id, now.filter(|_| result != Reply::Missing));
            let Some((sent, now)) = sent.ownership().zip(now) else { return };
            // The owner lacks the message, so this copy may be the only text.
            if now.owner() == host && result == Reply::Missing {
                tracker.disowned.insert(id);
            }
            let is_holder = [sent, now].iter().all(|it| it.holder() == Some(host));
            let lacks_text = matches!(reply, RowReply::Missing | RowReply::Busy);
            if is_holder && lacks_text && tracker.verified_ownership(&self.spool, id).is_some() {
                tracker.mark_unverified(id, VerifyCause::Record, JobStatus::Scheduled);
            }
        });
        result
    }

    /// Merges `rows` with the tombstones on this host, and with the records of each of `hosts` that
    /// is not down. Returns the replies.
    pub(crate) async fn poll_hosts(
        self: &Arc<Self>,
        hosts: &[HostId],
        rows: &[RecordRow],
        assurance: Assurance,
        since: u64,
    ) -> PollReplies {
        let is_down = |tracker: &mut Tracker, host| {
            tracker.peer(host).is_down
                || tracker.peer(host).is_silent() && !self.live_peers().contains(&host)
                || !self.other_members().contains(&host)
        };
        let ask = async |host| {
            tokio::select! {
                biased;
                () = self.wait_until(|tracker| is_down(tracker, host)) => (host, None),
                replies = self.exchange_with_retry(host, rows, assurance, since) => (host, replies),
            }
        };
        let ended = self.find_ended(rows.iter().map(|row| row.0).collect());
        let (ended, answers) = tokio::join!(ended, join_all(hosts.iter().copied().map(ask)));
        for id in ended {
            let _ = self.merge_record(id, &MessageRecord::Ended, &[]); // the next poll repeats it
        }
        let state = self.cluster.view();
        let mut all = BTreeMap::new();
        for (host, replies) in answers {
            let Some(row) = state.hosts().get(host) else { continue };
            // Nobody waits for a host that has left the fleet, but its answer counts.
            if replies.is_none() && has_left(row) {
                continue;
            }
            let rest = state.loss_epoch(host).map_or(Reply::Unknown, Reply::Lost);
            all.insert(host, (replies.unwrap_or_default(), rest));
        }
        PollReplies(all)
    }

    /// Exchanges records with `host`, and retries after network errors for up to `POLL_FOR`.
    async fn exchange_with_retry(
        &self,
        host: HostId,
        rows: &[RecordRow],
        assurance: Assurance,
        since: u64,
    ) -> Option<HashMap<EntryId, Reply>> {
        let start = Instant::now();
        loop {
            match self.exchange(host, rows.to_vec(), assurance, since).await {
                Err(CopyError::Network(_)) if start.elapsed() < POLL_FOR => sleep(POLL_PAUSE).await,
                Err(error) => {
                    tracing::debug!(host, %error, "cannot merge records");
                    return None;
                }
                Ok(replies) => return Some(replies),
            }
        }
    }
}
