//! Calls that a holder refuses, and what it does with copies.

use bytes::Bytes;
use mxfleet_cluster::{Command, HostCommand, Request};
use serde_json::json;

use super::messages::{Call, Copied, Reply, Waiting};
use super::*;
use crate::fleet::messages::{SentMessage, Texts};
use crate::fleet::tests::with_host_2;
use crate::spool::RecipientState;
use crate::spool::sim_fs::SimFs;
use crate::system::clock::wall_ms;
use crate::worker::tests::{World, envelope, limits};

const TEXT: &[u8] = b"Subject: x\r\n\r\nhello\r\n";

/// Host 1, in a fleet with host 2.
async fn holder() -> (Holder, World) {
    holder_on(&SimFs::new()).await
}

async fn holder_on(fs: &SimFs) -> (Holder, World) {
    let dir = Arc::new(tempfile::tempdir().unwrap());
    let records = Records { dir: dir.path().join("copies") };
    let world = World::on(Arc::new(fs.clone()), dir, Cluster::detached(), limits());
    with_host_2(&world.cluster, &[]).await;
    let copies = Copies::new(world.cluster.clone(), world.spool.clone(), 1, records.dir.clone());
    (Holder::new(copies.inner, world.deliveries.clone(), records), world)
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

async fn call(holder: &Holder, from: u16, call: &Call, texts: &[u8]) -> Result<Reply, String> {
    let texts = Texts::new(Bytes::copy_from_slice(texts).into());
    holder.reply(from, &call.encode(), texts).await
}

fn store(messages: impl IntoIterator<Item = SentMessage>) -> Call {
    let copied = |message| Copied { message, has_text: false };
    Call::Store { messages: messages.into_iter().map(copied).collect() }
}

/// Returns the epoch of the loss.
async fn lose_host_2(world: &World) -> u64 {
    let (name, moves) = ("mx2".to_owned(), Vec::new());
    let retire = Command::Host(HostCommand::Retire { name, force: true, moves });
    let request = Request::new(7, "test", wall_ms(), retire);
    world.cluster.propose(request).await.unwrap().unwrap();
    world.cluster.view().losses().epoch(2).unwrap()
}

fn failed(reply: Result<Reply, String>) -> Vec<EntryId> {
    match reply {
        Ok(Reply::Stored { failed }) => failed.into_iter().map(|(id, _)| id).collect(),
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
    for other in [Call::Release { ids: ids.clone() }, Call::Deliver { ids: ids.clone() }] {
        call(&holder, 3, &other, &[]).await.unwrap();
    }
    world.spool.flush().await.unwrap();
    assert_eq!(world.spool.stats().copies, 2, "host 3 is not the owner");
    call(&holder, 2, &Call::Release { ids }, &[]).await.unwrap();
    call(&holder, 2, &Call::Deliver { ids: vec![two.id] }, &[]).await.unwrap();
    world.spool.flush().await.unwrap();
    assert_eq!((world.spool.hold_of(one.id), world.spool.hold_of(two.id)), (None, Some(Hold::No)));
    assert_eq!(world.deliveries.ids(None), [two.id]);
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
    let copies: Vec<EntryId> = world.spool.copies().into_iter().map(|(id, _)| id).collect();
    assert_eq!(copies, [good.id]);
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_of_strangers_and_invalid_calls_are_refused() {
    let (holder, world) = holder().await;
    let copy = store([message(1, TEXT.len() as u64)]);
    assert!(call(&holder, 9, &copy, TEXT).await.unwrap_err().contains("not in the fleet"));
    for invalid in [json!({"call": "store"}), json!({"call": "other"}), json!([1])] {
        let texts = Texts::new(Bytes::new().into());
        assert!(holder.reply(2, invalid.to_string().as_bytes(), texts).await.is_err());
    }
    assert_eq!(world.spool.stats().copies, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_text_that_came_before_its_message_is_used() {
    let (holder, world) = holder().await;
    let sent = message(1, TEXT.len() as u64);
    call(&holder, 2, &Call::Text { id: sent.id }, TEXT).await.unwrap();
    let copy = Call::Store { messages: vec![Copied { message: sent.clone(), has_text: true }] };
    assert!(failed(call(&holder, 2, &copy, &[]).await).is_empty());
    let stored = world.spool.load(sent.id).unwrap().unwrap();
    assert_eq!(stored.text().next_chunk().await.unwrap().unwrap(), TEXT);
    let missing = SentMessage { id: EntryId::new(7, 2).unwrap(), ..sent };
    let copy = Call::Store { messages: vec![Copied { message: missing, has_text: true }] };
    assert_eq!(failed(call(&holder, 2, &copy, &[]).await).len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_owners_mail_is_delivered_with_its_history_and_marked_if_it_may_be_a_duplicate() {
    let (holder, world) = holder().await;
    let sent = [1, 2, 3].map(|n| message(n, TEXT.len() as u64));
    let copies = store(sent.clone());
    assert!(failed(call(&holder, 2, &copies, &[TEXT, TEXT, TEXT].concat()).await).is_empty());
    let later_us = (wall_ms() + 3_600_000) * 1000;
    let state = |due_us| RecipientState { attempts: 2, due_us, ..RecipientState::default() };
    let waiting =
        |at: usize, due_us| Waiting { id: sent[at].id, held: false, states: vec![state(due_us)] };
    // The second was due before its owner was lost.
    let update = Call::Update { messages: vec![waiting(0, later_us), waiting(1, 1_000_000)] };
    call(&holder, 2, &update, &[]).await.unwrap();
    let epoch = lose_host_2(&world).await;
    let asked = Call::TakenOver { host: 2, epoch, after: None };
    match call(&holder, 2, &asked, &[]).await.unwrap() {
        Reply::Copies { ids } => assert_eq!(ids, sent.each_ref().map(|sent| sent.id)),
        other => panic!("{other:?}"),
    }
    let recorded = Call::Recorded { host: 2, epoch, after: Some(sent[1].id) };
    match call(&holder, 2, &recorded, &[]).await.unwrap() {
        Reply::Copies { ids } => assert_eq!(ids, [sent[2].id]),
        other => panic!("{other:?}"),
    }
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
async fn messages_need_copies_also_if_the_wall_clock_was_ahead_once() {
    let (holder, world) = holder().await;
    let ahead_us = (wall_ms() + 86_400_000) * 1000;
    world.spool.skip_ids_to(ahead_us);
    let mut draft = world.spool.begin(0).unwrap();
    draft.push(TEXT).await.unwrap();
    draft.commit(envelope(&["a@acme.test"])).await.unwrap();
    assert_eq!(holder.inner.compare(&[2].into(), true).await, 0, "it is probably being copied");
    world.spool.skip_ids_to(ahead_us + 60_000_000);
    assert_eq!(holder.inner.compare(&[2].into(), true).await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_copy_does_not_count_as_taken_over() {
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
    let epoch = lose_host_2(&world).await;
    assert_eq!(Vec::from_iter(holder.take_over_from(2, epoch).await.unwrap().ids), [sent[1].id]);
    assert_eq!(Vec::from_iter(holder.recorded(2, epoch).await.unwrap().ids), [sent[1].id]);
}
