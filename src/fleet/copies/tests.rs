//! Calls that a holder refuses, and what it does with copies.

use std::time::Instant;

use bytes::Bytes;
use mxfleet_base::system::clock::wall_time;
use mxfleet_base::testing::{envelope, wait_until, with_host_2};
use mxfleet_cluster::duration::HOUR;
use mxfleet_cluster::{Command, HostCommand, HostId, Request};
use mxfleet_spool::RecipientState;
use mxfleet_spool::sim_fs::{EIO, SimFs};
use serde_json::json;

use super::evidence::Found;
use super::messages::{Call, CallAnswer, Copied, Waiting};
use super::*;
use crate::messages::{SentMessage, Texts};
use crate::testing::World;

const TEXT: &[u8] = b"Subject: x\r\n\r\nhello\r\n";

/// Host 1, in a fleet with host 2.
async fn holder() -> (Arc<Responder>, World) {
    holder_on(&SimFs::new()).await
}

async fn holder_on(fs: &SimFs) -> (Arc<Responder>, World) {
    let world = World::on(fs);
    with_host_2(&world.cluster, &[]).await;
    (Responder::new(world.copies().cx, world.deliveries.clone()), world)
}

fn message(micros: u64, bytes: u64) -> SentMessage {
    SentMessage {
        id: EntryId::new(micros, 2).unwrap(),
        bytes,
        held: false,
        envelope: Arc::new(envelope(&["a@acme.test"])),
        states: vec![RecipientState::default()],
    }
}

async fn call(
    holder: &Arc<Responder>,
    from: HostId,
    call: &Call,
    texts: &[u8],
) -> Result<CallAnswer, String> {
    let texts = Texts::new(Bytes::copy_from_slice(texts).into());
    Arc::clone(holder).reply(from, &serde_json::to_vec(&call).unwrap(), texts).await
}

fn store(messages: impl IntoIterator<Item = SentMessage>) -> Call {
    let copied = |message| Copied { message, has_text: false, is_at_rest: false };
    Call::Store { messages: messages.into_iter().map(copied).collect() }
}

fn deliver(id: EntryId) -> Call {
    Call::Deliver { ids: vec![id], is_possible: false }
}

/// Returns the epoch of the loss.
async fn lose_host_2(world: &World) -> u64 {
    let (name, moves) = ("mx2".to_owned(), Vec::new());
    let retire = Command::Host(HostCommand::Retire { name, force: true, moves });
    let request = Request::new(7, "test", wall_time(), retire);
    world.cluster.propose(request).await.unwrap().unwrap();
    world.cluster.view().losses().epoch(2).unwrap()
}

fn failed(reply: Result<CallAnswer, String>) -> Vec<EntryId> {
    match reply {
        Ok(CallAnswer::Stored { failed }) => failed.into_iter().map(|(id, _)| id).collect(),
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_are_stored_once_and_deleted_only_for_their_owner() {
    let (holder, world) = holder().await;
    let (one, two) = (message(1, TEXT.len() as u64), message(2, TEXT.len() as u64));
    let both = store([one.clone(), two.clone()]);
    for _ in 0..2 {
        assert!(failed(call(&holder, 2, &both, &[TEXT, TEXT].concat()).await).is_empty());
        assert_eq!(world.spool.stats().copies, 2);
    }
    assert!(METRICS.message_copies_total.with_label_values(&["repeated"]).get() >= 2);
    let ids = vec![one.id];
    for other in
        [Call::Release { ids: ids.clone(), ended: Vec::new(), results: None }, deliver(one.id)]
    {
        call(&holder, 3, &other, &[]).await.unwrap();
    }
    world.spool.flush().await.unwrap();
    assert_eq!(world.spool.stats().copies, 2, "host 3 is not the owner");
    call(&holder, 2, &Call::Release { ids: Vec::new(), ended: ids, results: None }, &[])
        .await
        .unwrap();
    call(&holder, 2, &deliver(two.id), &[]).await.unwrap();
    world.spool.flush().await.unwrap();
    assert_eq!((world.spool.hold_of(one.id), world.spool.hold_of(two.id)), (None, Some(Hold::No)));
    wait_until("it is scheduled", || world.deliveries.ids(None) == [two.id]).await;
    let asked = Call::Find { owner: 2, ids: vec![one.id, two.id, message(3, 0).id] };
    let Ok(CallAnswer::Found { found, .. }) = call(&holder, 2, &asked, &[]).await else {
        panic!("no answer")
    };
    assert_eq!(found, [(two.id, Found::Owner(1)), (one.id, Found::End)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_names_the_messages_that_it_is_handing_over() {
    let (holder, world) = holder().await;
    let sent = [1, 2].map(|n| message(n, TEXT.len() as u64));
    let holds = [Hold::Outgoing { to: 3, held: false }, Hold::Copy { owner: 3, held: false }];
    for (sent, hold) in sent.iter().zip(holds) {
        let mut texts = Texts::new(Bytes::from_static(TEXT).into());
        let text = texts.receive(&world.spool, sent.id, sent.bytes).await.unwrap();
        sent.clone().store(text, hold).await.unwrap();
    }
    let asked = Call::Find { owner: 2, ids: sent.each_ref().map(|sent| sent.id).into() };
    let Ok(CallAnswer::Found { found, in_transfer }) = call(&holder, 2, &asked, &[]).await else {
        panic!("no answer")
    };
    assert_eq!(in_transfer, [sent[0].id]);
    assert_eq!(found, sent.map(|sent| (sent.id, Found::Doubt)));
}

/// A frozen host has tried this when it woke up, after the holder had taken over the message.
#[tokio::test(flavor = "multi_thread")]
async fn a_delivery_still_waits_for_a_holder_that_has_failed_to_store_its_copy_again() {
    let (holder, world) = holder().await;
    let (cx, sent) = (&holder.cx, message(1, TEXT.len() as u64));
    let mut texts = Texts::new(Bytes::from_static(TEXT).into());
    let text = texts.receive(&world.spool, sent.id, sent.bytes).await.unwrap();
    sent.clone().store(text, Hold::Operator).await.unwrap();
    cx.owner(|owner| owner.copied(2, sent.id, false, Instant::now()));
    assert!(!cx.copy_stored(sent.id).await, "host 2 does not answer");
    assert_eq!(cx.owner(|owner| owner.holders_of(sent.id)), [2]);
    assert!(cx.owner(|owner| owner.is_settled()), "the only copy is not released");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_with_a_wrong_size_is_refused_and_the_others_are_stored() {
    let (holder, world) = holder().await;
    let size = TEXT.len() as u64;
    assert!(call(&holder, 2, &store([message(1, size - 1)]), TEXT).await.is_err(), "too long");
    assert_eq!(failed(call(&holder, 2, &store([message(2, size + 1)]), TEXT).await).len(), 1);
    assert_eq!(failed(call(&holder, 2, &store([message(3, u64::MAX)]), TEXT).await).len(), 1);
    let no_recipients = SentMessage { states: Vec::new(), ..message(4, size) };
    let good = message(5, size);
    let texts = [TEXT, TEXT].concat();
    let reply = call(&holder, 2, &store([no_recipients.clone(), good.clone()]), &texts).await;
    assert_eq!(failed(reply), [no_recipients.id]);
    let copies: Vec<EntryId> =
        world.spool.with_hold(Hold::is_copy).into_iter().map(|(id, _)| id).collect();
    assert_eq!(copies, [good.id]);
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_of_strangers_and_invalid_calls_are_refused() {
    let (holder, world) = holder().await;
    let copy = store([message(1, TEXT.len() as u64)]);
    assert!(call(&holder, 9, &copy, TEXT).await.unwrap_err().contains("not in the fleet"));
    for invalid in [json!({"call": "store"}), json!({"call": "other"}), json!([1])] {
        let texts = Texts::new(Bytes::new().into());
        assert!(Arc::clone(&holder).reply(2, invalid.to_string().as_bytes(), texts).await.is_err());
    }
    assert_eq!(world.spool.stats().copies, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_text_that_came_before_its_message_is_used() {
    let (holder, world) = holder().await;
    let sent = message(1, TEXT.len() as u64);
    call(&holder, 2, &Call::Text { id: sent.id }, TEXT).await.unwrap();
    let copy = Call::Store {
        messages: vec![Copied { message: sent.clone(), has_text: true, is_at_rest: false }],
    };
    assert!(failed(call(&holder, 2, &copy, &[]).await).is_empty());
    let stored = world.spool.load(sent.id).unwrap().unwrap();
    assert_eq!(stored.text().next_chunk().await.unwrap().unwrap(), TEXT);
    let missing = SentMessage { id: EntryId::new(7, 2).unwrap(), ..sent };
    let copy = Call::Store {
        messages: vec![Copied { message: missing, has_text: true, is_at_rest: false }],
    };
    assert_eq!(failed(call(&holder, 2, &copy, &[]).await).len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_owners_mail_is_delivered_with_its_history_and_marked_if_it_may_be_a_duplicate() {
    let (holder, world) = holder().await;
    let sent = [1, 2, 3].map(|n| message(n, TEXT.len() as u64));
    let copies = store(sent.clone());
    assert!(failed(call(&holder, 2, &copies, &[TEXT, TEXT, TEXT].concat()).await).is_empty());
    let later_us = (wall_time() + HOUR).us();
    let state = |due_us| RecipientState { attempts: 2, due_us, ..RecipientState::default() };
    let waiting =
        |at: usize, due_us| Waiting { id: sent[at].id, held: false, states: vec![state(due_us)] };
    // The second was due before its owner was lost.
    let update = Call::Update { messages: vec![waiting(0, later_us), waiting(1, 1_000_000)] };
    call(&holder, 2, &update, &[]).await.unwrap();
    let epoch = lose_host_2(&world).await;
    call(&holder, 2, &Call::TakeOver { host: 2, epoch, is_owner: true }, &[]).await.unwrap();
    assert_eq!(holder.cx.entries(Hold::is_ours), sent.each_ref().map(|sent| sent.id));
    wait_until("the takeover", || !holder.cx.status().takeovers.is_empty()).await;
    let stored = world.spool.load(sent[0].id).unwrap().unwrap();
    let RecipientState { attempts, due_us, .. } = stored.states[0];
    assert_eq!((attempts, due_us / 1_000_000), (2, later_us / 1_000_000));
    let log = world.log();
    let possible = |at: usize| {
        let id = sent[at].id.to_string();
        let line = log.lines().find(|line| line.contains(&id) && line.contains("taken over"));
        line.unwrap().contains("may have delivered it already")
    };
    assert_eq!([possible(0), possible(1), possible(2)], [false, true, true]);
    for refused in [copies, Call::Active { ids: vec![sent[0].id] }] {
        assert!(call(&holder, 2, &refused, &[]).await.unwrap_err().contains("lost"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_that_is_found_to_be_damaged_is_not_an_end() {
    let fs = SimFs::new();
    let (holder, world) = holder_on(&fs).await;
    let sent = [1, 2].map(|n| message(n, TEXT.len() as u64));
    let copies = store(sent.clone());
    assert!(failed(call(&holder, 2, &copies, &[TEXT, TEXT].concat()).await).is_empty());
    for path in fs.names() {
        fs.damage(&path, |bytes| {
            let first = memchr::memmem::find(bytes, b"a@acme.test");
            first.into_iter().for_each(|at| bytes[at] ^= 1);
        });
    }
    holder.take_over_from(2, lose_host_2(&world).await).await.unwrap();
    wait_until("the quarantine", || holder.cx.entries(Hold::is_ours) == [sent[1].id]).await;
    let asked = Call::Find { owner: 2, ids: sent.each_ref().map(|sent| sent.id).into() };
    let Ok(CallAnswer::Found { found, .. }) = call(&holder, 2, &asked, &[]).await else {
        panic!("no answer")
    };
    assert_eq!(found, [(sent[1].id, Found::Owner(1))], "the owner keeps the other one");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_is_handed_over_once_with_its_state_and_its_sender_holds_the_copy() {
    let fs = SimFs::new();
    let (holder, world) = holder_on(&fs).await;
    let (sent, unknown) = (message(1, TEXT.len() as u64), message(2, 0));
    assert!(failed(call(&holder, 2, &store([sent.clone()]), TEXT).await).is_empty());
    let state = RecipientState { attempts: 2, due_us: u64::MAX, ..RecipientState::default() };
    let waiting = |id| Waiting { id, held: true, states: vec![state.clone()] };
    let hand_over =
        Call::HandOver { messages: vec![waiting(sent.id), waiting(unknown.id)], is_due: false };
    fs.fail_syncs(Some(EIO));
    assert!(call(&holder, 2, &hand_over, &[]).await.is_err());
    fs.fail_syncs(None);
    wait_until("a new segment", || world.spool.is_writable()).await;
    for expected in [vec![unknown.id], vec![sent.id, unknown.id]] {
        let reply = call(&holder, 2, &hand_over, &[]).await;
        assert!(matches!(&reply, Ok(CallAnswer::Missing { missing, .. }) if *missing == expected));
    }
    let stored = world.spool.load(sent.id).unwrap().unwrap();
    assert_eq!((stored.hold, stored.states[0].attempts), (Hold::Operator, 2));
    assert_eq!(world.deliveries.ids(None), [sent.id]);
    assert_eq!(holder.cx.owner(|owner| owner.holders_of(sent.id)), [2]);
}
