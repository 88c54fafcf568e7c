//! Answers the calls of other hosts.

use futures_util::future::BoxFuture;
use mxfleet_cluster::{PeerHandler, PeerStream};
use mxfleet_spool::{DiskFault, EntryId, Full, MessageRecord, Ownership};
use mxfleet_state::HostId;
use serde::Serialize;

use super::{Responder, status};
use crate::copies::context::count;
use crate::copies::error::CopyRefusal;
use crate::copies::messages::{Assurance, Call, Ends, Merged, RecordRow, RowReply};
use crate::copies::texts::IncomingTexts;

impl PeerHandler for Responder {
    fn answer<'a>(
        &'a self,
        from: HostId,
        body: Vec<u8>,
        tail: PeerStream,
    ) -> BoxFuture<'a, Vec<u8>> {
        Box::pin(async move {
            match serde_json::from_slice(&body) {
                Ok(call) => self.carry_out(from, call, IncomingTexts::new(tail)).await,
                Err(error) => encode::<()>(&Err(CopyRefusal::Invalid(error.to_string()))),
            }
        })
    }
}

fn encode<T: Serialize>(answer: &Result<T, CopyRefusal>) -> Vec<u8> {
    if answer.is_err() {
        count("refused", 1);
    }
    // Serializing plain values does not fail; an empty body would be rejected.
    serde_json::to_vec(answer).unwrap_or_default()
}

impl Responder {
    async fn carry_out(&self, caller: HostId, call: Call, texts: IncomingTexts) -> Vec<u8> {
        let cx = &self.cx;
        match call {
            Call::Store(messages) => encode(&self.store(caller, messages, texts).await),
            Call::Text(id) => encode(&self.keep_text(caller, id, texts).await),
            Call::Merge { rows, ends, assurance } => {
                self.learn_ends(caller, ends);
                encode(&self.merge(caller, &rows, assurance).await)
            }
            Call::Crashed(counts) => {
                counts.into_iter().for_each(|(id, count)| self.queue.crashes().merge(id, count));
                encode(&Ok(()))
            }
            Call::Status(heartbeat) => encode(&Ok(cx.answer_heartbeat(caller, heartbeat))),
            Call::Exposure => encode(&Ok(status::count_unreplicated(cx).await)),
            Call::Reach(host) => encode(&Ok(cx.can_reach(host).await)),
        }
    }

    pub(super) fn learn_ends(&self, caller: HostId, ends: Ends) {
        ends.results.into_iter().for_each(|results| self.cx.trace.witness(caller, results));
        for id in ends.ids {
            let _ = self.cx.merge_record(id, &MessageRecord::Ended, &[]); // it has a tombstone in any case
        }
    }

    async fn merge(
        &self,
        caller: HostId,
        rows: &[RecordRow],
        assurance: Assurance,
    ) -> Result<Merged, CopyRefusal> {
        let cx = &self.cx;
        // The state is read before the records, so that the records include every takeover that
        // this state no longer permits.
        let state = cx.cluster.view();
        self.store_records(rows, assurance).await?;
        let mut replies = Vec::from_iter(rows.iter().map(|row| self.reply(caller, row, assurance)));
        // The tombstones are searched after the spool, because a message has a tombstone once it
        // has left the spool.
        let missing = rows.iter().zip(&replies).filter(|(_, reply)| **reply == RowReply::Missing);
        let ended = cx.find_ended(missing.map(|(row, _)| row.0).collect()).await;
        let mut with_outcome = Vec::new();
        for ((id, ..), reply) in rows.iter().zip(&mut replies) {
            if ended.contains(id) {
                *reply = RowReply::Newer(MessageRecord::Ended);
            }
            if matches!(reply, RowReply::Newer(it) if it.has_outcome()) {
                with_outcome.push(*id);
            }
        }
        let (results, is_caller_lost) =
            (cx.trace.final_results(&with_outcome), state.loss_epoch(caller).is_some());
        Ok(Merged { replies, results, applied: state.applied_index(), is_caller_lost })
    }

    async fn store_records(
        &self,
        rows: &[RecordRow],
        assurance: Assurance,
    ) -> Result<(), CopyRefusal> {
        let spool = &self.cx.spool;
        // An ended message needs a sync too: it may have left the index already without its end
        // being synced.
        let is_concerned = rows
            .iter()
            .any(|(id, record, _)| *record == MessageRecord::Ended || spool.hold_of(*id).is_some());
        // A row that fails does not keep the others from being merged.
        let mut stored = Ok(());
        for (id, record, states) in rows {
            let was_held = self.queue.is_held(*id);
            stored = stored.and(self.cx.merge_record(*id, record, states));
            // An operator has released the message, so its crashes are forgiven here too.
            if was_held && !self.queue.is_held(*id) {
                self.queue.crashes().release(*id);
            }
            // Damage concerns only its own row, which `reply` does not confirm.
            if assurance == Assurance::Intact
                && let Err(error) = spool.verify(*id).await
                && !error.is_damage()
            {
                return Err(CopyRefusal::Spool(error.to_string()));
            }
        }
        if !rows.is_empty() && spool.fault() == Some(DiskFault::Stalled) {
            return Err(Full.into());
        }
        let synced = if is_concerned { spool.flush().await } else { Ok(()) };
        let updated = rows.iter().filter(|(.., states)| !states.is_empty()).count();
        count("updated", updated as u64);
        // A caller that only reads still needs the replies of a host whose disk is full.
        if assurance > Assurance::Read {
            stored?;
            synced?;
        }
        Ok(())
    }

    fn reply(&self, caller: HostId, (id, theirs, _): &RecordRow, assurance: Assurance) -> RowReply {
        let is_needed = assurance == Assurance::Intact && self.belongs_on(caller, *id);
        self.cx.track(|tracker| {
            // `is_storing` is read first, because an entry enters the index before its storing
            // ends.
            let (is_storing, ours) = (self.cx.spool.is_storing(*id), self.cx.spool.record_of(*id));
            tracker.note_copy(caller, *id, ours.as_ref().and_then(MessageRecord::ownership));
            // A verification needs the record that the caller is about to delete, and a transfer
            // may be about to make the caller the owner. Two hosts whose disks fail now and then
            // must not both give a message up.
            let needs_copy = is_needed
                || tracker.unverified.contains_key(id)
                || tracker.transferring.contains(id)
                || self.cx.spool.is_unreadable(*id);
            match ours {
                Some(ours) if tracker.is_tentative(*id, &ours) => RowReply::Busy,
                Some(ours) if !theirs.includes(&ours) => RowReply::Newer(ours),
                Some(_) if assurance == Assurance::Intact && needs_copy => RowReply::Busy,
                Some(_) => RowReply::Same,
                None if is_storing => RowReply::Busy,
                None => RowReply::Missing,
            }
        })
    }

    /// Returns whether this host owns a message, and will make `host` its holder, whose copy is
    /// therefore not surplus.
    fn belongs_on(&self, host: HostId, id: EntryId) -> bool {
        let own = self.cx.spool.ownership_of(id).filter(|it| it.owner() == self.cx.node);
        let Some(holder) = own.and_then(Ownership::holder) else { return false };
        holder != host && self.cx.choose_holder(&[holder, host], &[]) == Some(host)
    }
}
