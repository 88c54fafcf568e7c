//! The holder stores copies of other hosts' messages.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::AtomicU32;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use mxfleet_cluster::{Host, PeerHandler, PeerTail};
use tokio::sync::Notify;
use tokio::time::timeout;

use super::messages::{Call, Copied, Reply, Waiting};
use super::postponed::Postponed;
use super::record::{Records, Unshared};
use super::{Inner, lock};
use crate::fleet::messages::Texts;
use crate::spool::{Draft, EntryId, Hold, Spool};
use crate::telemetry::metrics::METRICS;
use crate::worker::QueueManager;

/// Messages in one answer.
const LISTED_MAX: usize = 10_000;
/// Active copies for which there always is memory.
const ACTIVE_MIN: usize = 4096;
/// How long a message waits for the end of its text, which another call brings.
const TEXT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a text waits for its message. The client may have given up.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(60);

/// Holds copies for other hosts.
pub(super) struct Holder {
    pub(super) inner: Arc<Inner>,
    /// Delivers the messages of lost hosts.
    pub(super) queue: QueueManager,
    pub(super) records: Records,
    /// One takeover at a time, so that each message is scheduled once.
    pub(super) taking_over: tokio::sync::Mutex<()>,
    /// One change of the records at a time.
    pub(super) recording: tokio::sync::Mutex<()>,
    /// Claims in a row that another host has not answered.
    pub(super) failed_claims: AtomicU32,
    pub(super) unshared: Mutex<Unshared>,
    /// Messages of a lost host that could not be read yet.
    pub(super) unread: Mutex<Vec<EntryId>>,
    /// Possible duplicates that are not scheduled yet.
    pub(super) postponed: Mutex<Vec<Postponed>>,
    /// Copies that their owners may be delivering, as far as this host knows. If an owner is lost,
    /// recipients may receive them twice.
    pub(super) active: Mutex<HashSet<EntryId>>,
    /// Complete texts of messages that have not been stored yet.
    texts: Mutex<HashMap<(u16, EntryId), Text>>,
    text_arrived: Notify,
}

/// A text, with its size.
struct Text {
    draft: Draft,
    bytes: u64,
    at: Instant,
}

impl PeerHandler for Holder {
    fn answer<'a>(&'a self, from: u64, body: Vec<u8>, tail: PeerTail) -> BoxFuture<'a, Vec<u8>> {
        Box::pin(async move {
            let reply = match u16::try_from(from) {
                Ok(owner) => self.reply(owner, &body, Texts::new(tail)).await,
                Err(error) => Err(error.to_string()),
            };
            let reply = reply.unwrap_or_else(|why| {
                METRICS.message_copies_total.with_label_values(&["refused"]).inc();
                Reply::Refused { why }
            });
            reply.encode()
        })
    }
}

pub(super) fn owner_of(hold: Hold) -> Option<u16> {
    match hold {
        Hold::Copy { owner, .. } => Some(owner),
        Hold::No | Hold::Operator | Hold::Incoming { .. } | Hold::Outgoing { .. } => None,
    }
}

/// The first messages after `after`.
fn page(ids: impl Iterator<Item = EntryId>, after: Option<EntryId>) -> Reply {
    Reply::Copies { ids: ids.filter(|id| Some(*id) > after).take(LISTED_MAX).collect() }
}

impl Holder {
    pub(super) fn new(inner: Arc<Inner>, queue: QueueManager, records: Records) -> Self {
        // Until their owners report, older copies count as active.
        let active = inner.spool.copies().into_iter().map(|(id, _)| id).collect();
        Self {
            inner,
            queue,
            records,
            taking_over: tokio::sync::Mutex::default(),
            recording: tokio::sync::Mutex::default(),
            failed_claims: AtomicU32::new(0),
            unshared: Mutex::default(),
            unread: Mutex::default(),
            postponed: Mutex::default(),
            active: Mutex::new(active),
            texts: Mutex::default(),
            text_arrived: Notify::new(),
        }
    }

    pub(super) fn spool(&self) -> &Spool {
        &self.inner.spool
    }

    pub(super) async fn reply(
        &self,
        owner: u16,
        body: &[u8],
        texts: Texts,
    ) -> Result<Reply, String> {
        let call = serde_json::from_slice(body);
        let is_copy = |id: &EntryId| self.is_copy_of(owner, *id);
        match call.map_err(|error| format!("the call is invalid: {error}"))? {
            Call::Store { messages } => return self.store(owner, messages, texts).await,
            Call::Text { id } => self.keep_text(owner, id, texts).await?,
            Call::Test => {
                texts.skip().await;
                self.check_ready(owner)?;
                self.spool().test_disk().await.map_err(|error| error.to_string())?;
            }
            Call::Update { messages } => {
                let messages = messages.into_iter().filter(|message| is_copy(&message.id));
                messages.for_each(|message| self.update(owner, message));
            }
            Call::Active { ids } => {
                // The owner may not know yet that its messages were taken over.
                self.check_not_lost(owner)?;
                lock(&self.active).extend(ids.into_iter().filter(is_copy));
            }
            Call::Release { ids } => {
                // A copy that its owner does not want any more may still be on its way to the disk.
                if !ids.iter().all(is_copy) {
                    self.spool().flush().await.map_err(|error| error.to_string())?;
                }
                for id in ids.into_iter().filter(is_copy) {
                    self.release(owner, id);
                }
            }
            Call::Deliver { ids } => {
                let copies = ids.into_iter().filter(is_copy);
                let copies = copies.filter_map(|id| Some((id, self.spool().hold_of(id)?)));
                self.deliver(owner, copies.collect()).await;
            }
            Call::List { after } => {
                return Ok(page(self.copies_of(owner).into_iter().map(|(id, _)| id), after));
            }
            Call::TakenOver { host, epoch, after } => {
                if self.inner.cluster.view().loss(u64::from(host)) != Some(epoch) {
                    return Err("this host has not caught up with the replicated state".to_owned());
                }
                let record = self.take_over_from(host, epoch).await;
                let record = record.map_err(|error| error.to_string())?;
                return Ok(page(record.all(), after));
            }
            Call::Recorded { host, epoch, after } => {
                let record = self.record_for(owner, host, epoch).await;
                return Ok(page(record.map_err(|error| error.to_string())?.ids.into_iter(), after));
            }
            Call::Shared { host, epoch, after } => {
                let record = self.recorded(host, epoch).await.map_err(|error| error.to_string())?;
                return Ok(page(record.elsewhere.into_iter(), after));
            }
            Call::Share { host, epoch, ids } => {
                self.note_shared(host, epoch, ids).await.map_err(|error| error.to_string())?;
            }
            Call::Status => return Ok(self.inner.status()),
            Call::Reach { host } => {
                return Ok(Reply::Reached { answers: self.inner.reaches(host).await });
            }
        }
        Ok(Reply::Done)
    }

    pub(super) fn copies_of(&self, owner: u16) -> Vec<(EntryId, Hold)> {
        let mut copies = self.spool().copies();
        copies.retain(|(_, hold)| owner_of(*hold) == Some(owner));
        copies
    }

    fn is_copy_of(&self, owner: u16, id: EntryId) -> bool {
        self.spool().hold_of(id).and_then(owner_of) == Some(owner)
    }

    fn update(&self, owner: u16, message: Waiting) {
        let Waiting { id, held, states } = message;
        self.spool().update_copy(id, Some(owner), &states, Hold::Copy { owner, held });
        self.settle(id);
        METRICS.message_copies_total.with_label_values(&["updated"]).inc();
    }

    pub(super) fn release(&self, owner: u16, id: EntryId) {
        self.spool().release_copy(id, owner);
        self.settle(id);
        METRICS.message_copies_total.with_label_values(&["released"]).inc();
    }

    /// The owner of a copy is not delivering it.
    fn settle(&self, id: EntryId) {
        let mut active = lock(&self.active);
        active.remove(&id);
        // Most copies wait for days, so only the active ones should use memory.
        let wanted = ACTIVE_MIN.max(2 * active.len());
        if active.capacity() > 2 * wanted {
            active.shrink_to(wanted);
        }
    }

    fn check_not_lost(&self, owner: u16) -> Result<(), String> {
        match self.inner.cluster.view().losses().epoch(u64::from(owner)) {
            Some(_) => Err("the fleet has declared this owner lost".to_owned()),
            None => Ok(()),
        }
    }

    /// Check that this host can store copies of this owner.
    fn check_ready(&self, owner: u16) -> Result<(), String> {
        let state = self.inner.cluster.view();
        if state.hosts().get(u64::from(owner)).is_none() {
            return Err("the owner is not in the fleet".to_owned());
        }
        if !state.hosts().get(self.inner.node).is_some_and(Host::is_in_service) {
            return Err("this host is not in service".to_owned());
        }
        self.check_not_lost(owner)?;
        if !self.spool().is_writable() {
            return Err("there is no disk space".to_owned());
        }
        Ok(())
    }

    /// Store copies. One that fails does not affect the others.
    async fn store(
        &self,
        owner: u16,
        messages: Vec<Copied>,
        mut texts: Texts,
    ) -> Result<Reply, String> {
        self.check_ready(owner)?;
        let state = self.inner.cluster.view();
        let (mut stored, mut known, mut failed) = (Vec::new(), Vec::new(), Vec::new());
        for Copied { message, has_text } in messages {
            let (id, bytes) = (message.id, message.bytes);
            let draft = match has_text {
                true => self.take_text(owner, id, bytes).await,
                false => {
                    // Chunks have only the ID of their message, so an older text must go first.
                    drop(lock(&self.texts).remove(&(owner, id)));
                    texts.receive(self.spool(), id, bytes).await
                }
            };
            let hold = Hold::Copy { owner, held: message.held };
            match (draft, self.spool().hold_of(id)) {
                (Ok(draft), None) => stored.push((id, message.store(draft, hold))),
                (_, Some(Hold::Copy { owner: former, .. }))
                    if former != owner && state.loss(u64::from(former)).is_some() =>
                {
                    failed.push((id, "this host takes over the message".to_owned()));
                }
                // The caller has restarted, or it received the message from the former owner.
                (_, Some(Hold::Copy { .. })) => {
                    self.spool().update_copy(id, None, &message.states, hold);
                    known.push(id);
                }
                (_, Some(_)) => failed.push((id, "this host has the message itself".to_owned())),
                (Err(why), None) => failed.push((id, why)),
            }
        }
        texts.end().await?;
        let (ids, storing): (Vec<_>, Vec<_>) = stored.into_iter().unzip();
        lock(&self.active).extend(ids.iter().chain(&known));
        // They share a sync.
        let results = futures_util::future::join_all(storing).await;
        if !known.is_empty() {
            METRICS
                .message_copies_total
                .with_label_values(&["repeated"])
                .inc_by(known.len() as u64);
            self.spool().flush().await.map_err(|error| error.to_string())?;
            let is_lost = |id: &EntryId| !self.is_copy_of(owner, *id);
            let lost = known.into_iter().filter(is_lost);
            failed.extend(lost.map(|id| (id, "its copy was deleted".to_owned())));
        }
        let results = ids.into_iter().zip(results);
        failed.extend(results.filter_map(|(id, result)| Some((id, result.err()?))));
        if !failed.is_empty() {
            failed.iter().for_each(|(id, _)| self.settle(*id));
            METRICS
                .message_copies_total
                .with_label_values(&["refused"])
                .inc_by(failed.len() as u64);
        }
        Ok(Reply::Stored { failed })
    }

    /// Receive the text of a message that is still arriving at its owner.
    async fn keep_text(&self, owner: u16, id: EntryId, mut texts: Texts) -> Result<(), String> {
        let draft = self.spool().begin_copy(id, 0);
        let (mut draft, mut bytes) = (draft.map_err(|error| error.to_string())?, 0);
        while let Some(piece) = texts.next(u64::MAX).await? {
            draft.push(&piece).await.map_err(|error| error.to_string())?;
            bytes += piece.len() as u64;
        }
        let text = Text { draft, bytes, at: Instant::now() };
        lock(&self.texts).insert((owner, id), text);
        self.text_arrived.notify_waiters();
        Ok(())
    }

    async fn take_text(&self, owner: u16, id: EntryId, bytes: u64) -> Result<Draft, String> {
        let arrival = async {
            loop {
                let arrived = self.text_arrived.notified();
                if let Some(text) = lock(&self.texts).remove(&(owner, id)) {
                    return text;
                }
                arrived.await;
            }
        };
        let text = timeout(TEXT_TIMEOUT, arrival).await;
        let text = text.map_err(|_| "the text did not arrive".to_owned())?;
        match text.bytes == bytes {
            true => Ok(text.draft),
            false => Err(format!("received {} bytes instead of {bytes}", text.bytes)),
        }
    }

    /// Delete texts whose message was not stored.
    pub(super) fn drop_texts(&self) {
        lock(&self.texts).retain(|_, text| text.at.elapsed() < MESSAGE_TIMEOUT);
    }
}
