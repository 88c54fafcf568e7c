//! The holder stores copies of other hosts' messages.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_cluster::timers;
use mxfleet_spool::{Draft, EntryId, Full};
use mxfleet_state::HostId;
use mxfleet_util::tick;
use tokio::time::{timeout, timeout_at};

use super::{Responder, StreamedText};
use crate::copies::context::{Context, count};
use crate::copies::error::CopyRefusal;
use crate::copies::message_locks::MessageGuard;
use crate::copies::messages::{Copied, Refusals};
use crate::copies::texts::{IncomingTexts, SentMessage};

/// How long a copy waits for an earlier call that is still storing the same message.
const REPEATED_TIMEOUT: Duration = timers::round_trips(2);
/// How often abandoned texts are deleted, and the gauges are set.
const TIDY_EVERY: Duration = Duration::from_secs(1);
/// How long `Call::Store` waits for the beginning of a text that is sent with `Call::Text`.
const TEXT_TIMEOUT: Duration = timers::round_trips(12);
/// How long a streamed text waits for its `Call::Store`, which never comes if the client has given
/// up.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(60);

impl Responder {
    /// Checks that this host can store copies for `owner`.
    fn check_ready(&self, owner: HostId) -> Result<(), CopyRefusal> {
        let state = self.cx.cluster.view();
        if state.hosts().get(owner).is_none() {
            Err(CopyRefusal::Stranger)
        } else if !self.cx.is_in_service(self.cx.node) {
            Err(CopyRefusal::OutOfService)
        } else if state.loss_epoch(owner).is_some() {
            // Its mail may be taken over right now, and that would miss this copy.
            Err(CopyRefusal::Lost)
        } else if !self.cx.spool.is_writable() {
            Err(Full.into())
        } else {
            Ok(())
        }
    }

    /// Stores copies for `owner`, and returns those that were refused. A copy that fails does not
    /// affect the others.
    pub(super) async fn store(
        &self,
        owner: HostId,
        messages: Vec<Copied>,
        mut texts: IncomingTexts,
    ) -> Result<Refusals, CopyRefusal> {
        self.check_ready(owner)?;
        // The texts follow one another on the stream, so they are read in order, and committed
        // later.
        let mut commits = Vec::new();
        for Copied { message, has_text, ends } in messages {
            self.learn_ends(owner, ends);
            let (id, bytes, cx) = (message.id, message.bytes, Arc::clone(&self.cx));
            let early = if has_text { Some(self.take_text(owner, id, bytes).await) } else { None };
            let guard = timeout(REPEATED_TIMEOUT, self.arriving.lock(id))
                .await
                .map_err(|_| CopyRefusal::Conflict)?;
            // Chunks in the spool carry only the ID of their message, so an older text with this ID
            // must be discarded first.
            drop(self.texts.lock().remove(&(owner, id)));
            let draft = match early {
                Some(draft) => draft,
                None => texts.receive(&cx.spool, id, bytes).await,
            };
            commits
                .push(async move { Some((id, commit(&cx, message, draft, guard).await.err()?)) });
        }
        texts.expect_end().await?;
        // The commits run together to share a sync. They have their own task, because a commit that
        // was canceled with its call would remove the entry at a later time.
        let failed = tokio::spawn(join_all(commits)).await.map_err(|_| CopyRefusal::Stopping)?;
        Ok(failed.into_iter().flatten().inspect(|_| count("refused", 1)).collect())
    }

    /// Receives the text of a message that is still arriving at its owner.
    pub(crate) async fn keep_text(
        &self,
        owner: HostId,
        id: EntryId,
        mut texts: IncomingTexts,
    ) -> Result<(), CopyRefusal> {
        let _arriving = self.arriving.lock(id).await;
        let (mut draft, mut bytes) = (self.cx.spool.begin_copy(id, 0)?, 0);
        while let Some(piece) = texts.next(u64::MAX).await? {
            draft.push(&piece).await?;
            bytes += piece.len() as u64;
        }
        let text = StreamedText { draft, bytes, at: Instant::now() };
        self.texts.lock().insert((owner, id), text);
        self.text_arrived.notify_waiters();
        Ok(())
    }

    async fn take_text(
        &self,
        owner: HostId,
        id: EntryId,
        bytes: u64,
    ) -> Result<Draft, CopyRefusal> {
        let (deadline, mut is_late) = (Instant::now() + TEXT_TIMEOUT, false);
        let text = loop {
            // The wait is registered before the check, so that no arrival is missed.
            let arrived = self.text_arrived.notified();
            // `keep_text` holds this lock while the text arrives.
            drop(self.arriving.lock(id).await);
            match self.texts.lock().remove(&(owner, id)) {
                Some(text) => break text,
                None if is_late => return Err(CopyRefusal::Text),
                None => {}
            }
            is_late = timeout_at(deadline.into(), arrived).await.is_err();
        };
        // A stream that ended early looks complete, so only the size in the record proves it.
        if text.bytes != bytes {
            return Err(CopyRefusal::Text);
        }
        Ok(text.draft)
    }

    /// Deletes streamed texts whose message was never stored, and updates the metrics, until the
    /// node stops.
    pub(crate) async fn tidy_up(&self) {
        let mut is_zero = false;
        loop {
            // The gauges must reach zero before an idle host sleeps.
            if is_zero {
                self.cx.pause(TIDY_EVERY).await
            } else {
                tick(TIDY_EVERY).await
            }
            self.texts.lock().retain(|_, text| text.at.elapsed() < MESSAGE_TIMEOUT);
            let (copies, uncopied) =
                (self.cx.spool.stats().copies, self.cx.track(|it| it.uncopied.len() as u64));
            METRICS.message_copies.set(copies.cast_signed());
            METRICS.messages_without_copy.set(uncopied.cast_signed());
            let in_one_zone = self.cx.in_one_zone();
            METRICS.messages_in_one_zone.set(in_one_zone.cast_signed());
            is_zero = copies + uncopied + in_one_zone == 0;
        }
    }
}

/// Stores a copy, or only merges its record if this host has the text already.
async fn commit(
    cx: &Context,
    message: SentMessage,
    draft: Result<Draft, CopyRefusal>,
    _arriving: MessageGuard,
) -> Result<(), CopyRefusal> {
    let (id, owner) = (message.id, message.ownership.owner());
    if cx.spool.record_of(id).is_none() {
        // Kept mail is limited by the budget of its owner.
        let is_waiting = message.states.iter().any(|state| state.outcome.is_none());
        if is_waiting && !cx.spool.has_room_for_copy(&message.envelope) {
            return Err(CopyRefusal::Spool(
                "the customer's copies have used up their share".into(),
            ));
        }
        message.store(draft?).await?;
        cx.wake.work.notify_waiters();
        return Ok(());
    }
    // The owner repeats a call whose answer was lost. The first text stays.
    drop(draft);
    count("repeated", 1);
    cx.merge_record(id, &message.record(), &message.states)?;
    cx.spool.flush().await?;
    // The merge may have shown a later owner, and then this copy protects nothing of the caller's.
    match cx.spool.ownership_of(id) {
        Some(ownership) if ownership.owner() == owner => Ok(()),
        Some(_) | None => Err(CopyRefusal::Conflict),
    }
}
