//! The holder stores copies of other hosts' messages.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_cluster::{Host, HostId, timers};
use mxfleet_spool::{Draft, EntryId, Hold};
use tokio::time::timeout_at;

use super::{EarlyText, Responder};
use crate::copies::messages::{CallAnswer, Copied};
use crate::messages::Texts;

/// How long a message waits for the beginning of its text, which another call brings.
const TEXT_TIMEOUT: Duration = timers::round_trips(12);
/// How long a text waits for its message. The client may have given up.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(60);

impl Responder {
    /// Check that this host can store copies of this owner.
    pub(crate) fn check_ready(&self, owner: HostId) -> Result<(), String> {
        let state = self.cx.cluster.view();
        if state.hosts().get(owner).is_none() {
            return Err("the owner is not in the fleet".to_owned());
        }
        if !state.hosts().get(self.cx.node).is_some_and(Host::is_in_service) {
            return Err("this host is not in service".to_owned());
        }
        self.check_not_lost(owner)?;
        if !self.cx.spool.is_writable() {
            return Err("there is no disk space".to_owned());
        }
        Ok(())
    }

    /// Store copies. One that fails does not affect the others.
    pub(crate) async fn store(
        &self,
        owner: HostId,
        messages: Vec<Copied>,
        mut texts: Texts,
    ) -> Result<CallAnswer, String> {
        self.check_ready(owner)?;
        let state = self.cx.cluster.view();
        let (mut stored, mut known, mut failed) = (Vec::new(), Vec::new(), Vec::new());
        let mut active = Vec::new();
        for Copied { message, has_text, is_at_rest } in messages {
            let (id, bytes) = (message.id, message.bytes);
            active.extend((!is_at_rest).then_some(id));
            let draft = match has_text {
                true => self.take_text(owner, id, bytes).await,
                false => {
                    // Chunks have only the ID of their message, so an older text must go first.
                    let _arriving = self.arriving.lock(id).await;
                    drop(self.texts.lock().remove(&(owner, id)));
                    texts.receive(&self.cx.spool, id, bytes).await
                }
            };
            let hold = Hold::Copy { owner, held: message.held };
            match (draft, self.cx.spool.hold_of(id)) {
                (Ok(draft), None) => stored.push((id, message.store(draft, hold))),
                (_, Some(Hold::Copy { owner: former, .. } | Hold::Outgoing { to: former, .. }))
                    if former != owner && state.loss(former).is_some() =>
                {
                    failed.push((id, "this host takes over the message".to_owned()));
                }
                // The caller has restarted, or it received the message from the former owner.
                (_, Some(Hold::Copy { .. } | Hold::Outgoing { .. })) => {
                    self.cx.holder(|holder| holder.settle(id));
                    self.cx.spool.update_copy(id, None, &message.states, hold);
                    known.push(id);
                }
                (_, Some(_)) => failed.push((id, "this host has the message itself".to_owned())),
                (Err(why), None) => failed.push((id, why)),
            }
        }
        texts.end().await?;
        let (ids, storing): (Vec<_>, Vec<_>) = stored.into_iter().unzip();
        self.cx.holder(|holder| holder.intents(active, |_| true));
        // They share a sync.
        let results = join_all(storing).await;
        if !known.is_empty() {
            count("repeated", known.len());
            self.cx.flush().await?;
            let is_lost = |id: &EntryId| !self.is_copy_of(owner, *id);
            let lost = known.into_iter().filter(is_lost);
            failed.extend(lost.map(|id| (id, "its copy was deleted".to_owned())));
        }
        let results = ids.into_iter().zip(results);
        failed.extend(results.filter_map(|(id, result)| Some((id, result.err()?))));
        if !failed.is_empty() {
            for (id, _) in failed.iter().filter(|(id, _)| self.cx.spool.hold_of(*id).is_none()) {
                self.cx.holder(|holder| holder.settle(*id));
            }
            count("refused", failed.len());
        }
        Ok(CallAnswer::Stored { failed })
    }

    /// Receive the text of a message that is still arriving at its owner.
    pub(crate) async fn keep_text(
        &self,
        owner: HostId,
        id: EntryId,
        mut texts: Texts,
    ) -> Result<(), String> {
        let _arriving = self.arriving.lock(id).await;
        let draft = self.cx.spool.begin_copy(id, 0);
        let (mut draft, mut bytes) = (draft.map_err(|error| error.to_string())?, 0);
        while let Some(piece) = texts.next(u64::MAX).await? {
            draft.push(&piece).await.map_err(|error| error.to_string())?;
            bytes += piece.len() as u64;
        }
        let text = EarlyText { draft, bytes, at: Instant::now() };
        self.texts.lock().insert((owner, id), text);
        self.text_arrived.notify_waiters();
        Ok(())
    }

    async fn take_text(&self, owner: HostId, id: EntryId, bytes: u64) -> Result<Draft, String> {
        let (deadline, mut is_late) = (Instant::now() + TEXT_TIMEOUT, false);
        let text = loop {
            let arrived = self.text_arrived.notified();
            drop(self.arriving.lock(id).await);
            match self.texts.lock().remove(&(owner, id)) {
                Some(text) => break text,
                None if is_late => return Err("the text did not arrive".to_owned()),
                None => {}
            }
            is_late = timeout_at(deadline.into(), arrived).await.is_err();
        };
        match text.bytes == bytes {
            true => Ok(text.draft),
            false => Err(format!("received {} bytes instead of {bytes}", text.bytes)),
        }
    }

    /// Delete texts whose message was not stored.
    pub(crate) fn drop_texts(&self) {
        self.texts.lock().retain(|_, text| text.at.elapsed() < MESSAGE_TIMEOUT);
    }
}

fn count(event: &str, copies: usize) {
    METRICS.message_copies_total.with_label_values(&[event]).inc_by(copies as u64);
}
