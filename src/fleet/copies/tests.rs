//! Calls that a holder refuses, and what it does with copies.

use std::time::Duration;

use bytes::Bytes;
use mxfleet_base::system::clock::wall_time;
use mxfleet_base::testing::envelope;
use mxfleet_cluster::PeerHandler as _;
use mxfleet_spool::sim_fs::{EIO, SimFs};
use mxfleet_spool::{MessageRecord, Ownership, RecipientOutcome, RecipientState};
use mxfleet_state::hosts::HostCommand;
use mxfleet_state::{Command, HostId, Request};
use serde::de::DeserializeOwned;

use super::messages::{Assurance, Call, Copied, Ends, Merged, Refusals, RowReply};
use super::peer::Lane;
use super::texts::SentMessage;
use super::*;
use crate::testing::{World, bootstrap_two_hosts};

const TEXT: &[u8] = b"Subject: x\r\n\r\nhello\r\n";

/// Host 1, in a fleet with host 2.
struct Holder {
    responder: Arc<Responder>,
    world: World,
    fs: SimFs,
}

impl Holder {
    /// With copies of these messages.
    async fn with(numbers: &[u64]) -> Self {
        let fs = SimFs::new();
        let world = World::on(&fs);
        bootstrap_two_hosts(&world.cluster, &[]).await;
        let this = Self {
            responder: Responder::new(world.copies().cx, world.deliveries.clone()),
            world,
            fs,
        };
        let copies = numbers.iter().copied().map(copied).collect();
        assert_eq!(this.store(copies, &TEXT.repeat(numbers.len())).await, Ok(vec![]));
        this
    }

    async fn call<T: DeserializeOwned>(
        &self,
        from: HostId,
        call: &impl serde::Serialize,
        texts: &[u8],
    ) -> Result<T, CopyRefusal> {
        let (call, texts) = (serde_json::to_vec(call).unwrap(), Bytes::copy_from_slice(texts));
        serde_json::from_slice(&self.responder.answer(from, call, texts.into()).await).unwrap()
    }

    /// Returns the messages that it has refused.
    async fn store(&self, copies: Vec<Copied>, texts: &[u8]) -> Result<Vec<EntryId>, CopyRefusal> {
        let refusals: Refusals = self.call(2, &Call::Store(copies), texts).await?;
        Ok(refusals.into_iter().map(|(id, _)| id).collect())
    }

    async fn merge(
        &self,
        number: u64,
        record: MessageRecord,
        assurance: Assurance,
    ) -> Result<RowReply, CopyRefusal> {
        let states = vec![RecipientState { attempts: 2, ..RecipientState::default() }];
        let call = Call::Merge {
            rows: vec![(id(number), record, states)],
            ends: Ends::default(),
            assurance,
        };
        Ok(self.call::<Merged>(2, &call, &[]).await?.replies.remove(0))
    }

    async fn sync(&self, number: u64, record: MessageRecord) -> RowReply {
        self.merge(number, record, Assurance::Synced).await.unwrap()
    }
}

fn id(number: u64) -> EntryId {
    EntryId::new(number, 2).unwrap()
}

fn first() -> Ownership {
    Ownership::new(2, Some(1))
}

fn open(ownership: Ownership) -> MessageRecord {
    MessageRecord::new(ownership, vec![None; 2])
}

fn copied(number: u64) -> Copied {
    let (envelope, states) =
        (Arc::new(envelope(&["a@acme.test", "b@acme.test"])), vec![RecipientState::default(); 2]);
    let message = SentMessage {
        id: id(number),
        bytes: TEXT.len() as u64,
        ownership: first(),
        envelope,
        states,
    };
    Copied { message, has_text: false, ends: Ends::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_call_changes_nothing_and_is_answered_with_the_newer_record() {
    let holder = Holder::with(&[1]).await;
    let newer = MessageRecord::new(
        first().with_parked(true),
        vec![None, Some(RecipientOutcome::Delivered)],
    );
    assert_eq!(holder.sync(1, newer.clone()).await, RowReply::Same);
    assert_eq!(holder.store(vec![copied(1)], TEXT).await, Ok(vec![]));
    assert_eq!(holder.sync(1, open(first())).await, RowReply::Newer(newer));
    assert_eq!(holder.sync(2, open(first())).await, RowReply::Missing);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_end_travels_with_a_later_copy_and_is_not_sent_back() {
    let holder = Holder::with(&[1]).await;
    let ends = Ends { ids: vec![id(1), id(3)], results: None };
    assert_eq!(holder.store(vec![Copied { ends, ..copied(2) }], TEXT).await, Ok(vec![]));
    assert_eq!(holder.world.spool.ids(), [id(2)]);
    for number in [1, 3] {
        assert_eq!(holder.sync(number, open(first())).await, RowReply::Newer(MessageRecord::Ended));
    }
    assert!(holder.responder.cx.track(|it| it.peer(2).outbox(Lane::Ends).is_empty()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_with_a_wrong_size_is_refused_and_the_others_are_stored() {
    let (holder, size) = (Holder::with(&[]).await, TEXT.len() as u64);
    for (bytes, expected) in [
        (size - 1, Err(CopyRefusal::Text)),
        (size + 1, Ok(vec![id(1)])),
        (u64::MAX, Ok(vec![id(1)])),
    ] {
        let mut wrong = copied(1);
        wrong.message.bytes = bytes;
        assert_eq!(holder.store(vec![wrong], TEXT).await, expected);
    }
    let mut no_recipients = copied(1);
    no_recipients.message.states.clear();
    assert_eq!(
        holder.store(vec![no_recipients, copied(2)], &TEXT.repeat(2)).await,
        Ok(vec![id(1)])
    );
    assert_eq!(holder.world.spool.ids(), [id(2)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_of_strangers_and_invalid_calls_are_refused() {
    let holder = Holder::with(&[]).await;
    assert_eq!(
        holder.call::<()>(9, &Call::Store(vec![copied(1)]), TEXT).await,
        Err(CopyRefusal::Stranger)
    );
    for invalid in ["store", "other"] {
        assert!(matches!(holder.call::<()>(2, &invalid, &[]).await, Err(CopyRefusal::Invalid(_))));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_text_that_came_before_its_message_is_used() {
    let holder = Holder::with(&[]).await;
    holder.call::<()>(2, &Call::Text(id(1)), TEXT).await.unwrap();
    let copies = [1, 2].map(|number| Copied { has_text: true, ..copied(number) });
    assert_eq!(holder.store(copies.into(), &[]).await, Ok(vec![id(2)]));
    let stored = holder.world.spool.load(id(1)).unwrap().unwrap();
    assert_eq!(stored.text().next_chunk().await.unwrap().unwrap(), TEXT);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_takeover_keeps_the_history_and_marks_all_but_a_promise_to_this_host() {
    let holder = Holder::with(&[1, 2, 3]).await;
    let (cx, world, ids) = (&holder.responder.cx, &holder.world, [1, 2, 3].map(id));
    holder.sync(1, open(first().with_parked(true))).await;
    holder.sync(2, open(first().with_holder(None).with_parked(true))).await;
    cx.track(|tracker| tracker.peer(2).compared_at = Some(1));
    let retire =
        Command::Host(HostCommand::Retire { name: "mx2".into(), force: true, moves: Vec::new() });
    world.cluster.propose(Request::new(7, "test", wall_time(), retire)).await.unwrap().unwrap();
    takeover::take_over(cx, &world.deliveries, 2, &ids, Duration::ZERO).await;
    assert_eq!(cx.own_messages(|_| true), ids);
    assert_eq!(world.spool.load(id(1)).unwrap().unwrap().states[0].attempts, 2);
    let log = world.log();
    let is_marked = |id: EntryId| {
        log.lines().any(|it| it.contains(&id.to_string()) && it.contains("may have delivered"))
    };
    assert_eq!(ids.map(is_marked), [false, true, true]);
    assert_eq!(holder.store(vec![copied(4)], TEXT).await, Err(CopyRefusal::Lost));
    let unparked = open(first().with_parked(true).with_parked(false));
    assert_eq!(holder.sync(1, unparked).await, RowReply::Newer(open(first().with_owner(1))));
}

#[tokio::test(flavor = "multi_thread")]
async fn no_copy_of_a_message_is_surplus_during_its_transfer() {
    let (owner, record) = (Holder::with(&[1]).await, open(first().with_owner(1)));
    owner.sync(1, record.clone()).await;
    owner.responder.cx.track(|tracker| tracker.unverified.clear());
    assert_eq!(owner.merge(1, record.clone(), Assurance::Intact).await, Ok(RowReply::Same));
    owner.responder.cx.track(|tracker| tracker.transferring.insert(id(1)));
    assert_eq!(owner.merge(1, record, Assurance::Intact).await, Ok(RowReply::Busy));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_copy_is_missing_and_has_not_ended() {
    let holder = Holder::with(&[1]).await;
    for path in holder.fs.names() {
        holder.fs.damage(&path, |bytes| {
            memchr::memmem::find(bytes, b"hello").into_iter().for_each(|at| bytes[at] ^= 1)
        });
    }
    assert_eq!(holder.merge(1, open(first()), Assurance::Intact).await, Ok(RowReply::Missing));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failing_disk_confirms_nothing_but_shows_what_it_knows() {
    let holder = Holder::with(&[1]).await;
    holder.fs.fail_syncs(Some(EIO));
    let parked = open(first().with_parked(true));
    assert!(matches!(
        holder.merge(1, parked.clone(), Assurance::Synced).await,
        Err(CopyRefusal::Spool(_))
    ));
    assert_eq!(holder.merge(1, open(first()), Assurance::Read).await, Ok(RowReply::Newer(parked)));
}
