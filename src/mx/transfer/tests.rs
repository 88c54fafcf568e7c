//! Transfers with failing disks, late replies and lost hosts.

use std::mem::ManuallyDrop;
use std::sync::mpsc;
use std::thread;

use bytes::Bytes;
use mxfleet_cluster::ClusterCommand;

use super::messages::{Offer, Receipt, Reply};
use super::protocol::Fate;
use super::*;
use crate::blacklist::Event;
use crate::fleet::messages::{SentMessage, Texts};
use crate::fleet::tests::with_host_2;
use crate::spool::sim_fs::{EIO, SimFs};
use crate::spool::{MessageCopy, RecipientState};
use crate::worker::OperateError;
use crate::worker::tests::{World, envelope, limits, wait_until};

/// The transfers of a node on this file system.
fn node(fs: &SimFs) -> (Arc<Inner>, World) {
    node_with(fs, 1, Arc::new(|_| Box::pin(async {})))
}

fn node_with(fs: &SimFs, node: u64, protect: Protect) -> (Arc<Inner>, World) {
    let dir = Arc::new(tempfile::tempdir().unwrap());
    let world = World::on(Arc::new(fs.clone()), dir, Cluster::detached(), limits());
    let parts = Parts {
        cluster: world.cluster.clone(),
        spool: world.spool.clone(),
        deliveries: world.deliveries.clone(),
        blacklist: world.blacklist.clone(),
        serving: Serving::default(),
        node,
        holders: Arc::new(|_| Vec::new()),
        waits: Arc::new(|_| false),
        protect,
    };
    (Transfer::new(parts).inner, world)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_busy_message_stays_busy_when_another_task_asks_for_it() {
    let (inner, _world) = node(&SimFs::new());
    let id = EntryId::new(wall_ms() * 1000, 9).unwrap();
    // A deadlock would also block the drop.
    let busy = ManuallyDrop::new(inner.begin(id).unwrap());
    let (asking, (answer, answered)) = (Arc::clone(&inner), mpsc::channel());
    thread::spawn(move || answer.send(asking.begin(id).is_none()));
    assert_eq!(answered.recv_timeout(Duration::from_secs(20)), Ok(true));
    assert!(inner.is_busy(id));
    drop(ManuallyDrop::into_inner(busy));
    assert!(inner.begin(id).is_some());
}

/// A message of another node in the spool.
async fn copy(world: &World, hold: Hold) -> EntryId {
    let id = EntryId::new(wall_ms() * 1000, 9).unwrap();
    let mut draft = world.spool.begin_copy(id, 8).unwrap();
    draft.push(b"hello\r\n").await.unwrap();
    let (envelope, states) = (envelope(&["a@acme.test"]), vec![RecipientState::default()]);
    draft.commit_copy(MessageCopy { envelope, states, hold }).await.unwrap();
    id
}

fn service(command: HostCommand) -> Command {
    Command::Host(command)
}

/// Host 2 leaves with an empty queue.
fn empty() -> [Command; 4] {
    let (name, moves) = ("mx2".to_owned(), Vec::new());
    [
        service(HostCommand::Drain { name: name.clone(), deadline_ms: None, moves: moves.clone() }),
        service(HostCommand::QueueRemaining { id: 2, messages: 0, applied: u64::MAX }),
        service(HostCommand::Retire { name: name.clone(), force: false, moves }),
        Command::Cluster(ClusterCommand::Remove { name, force: false }),
    ]
}

/// Host 2 is lost with its queue.
fn lost() -> [Command; 2] {
    let name = "mx2".to_owned();
    let retire = HostCommand::Retire { name: name.clone(), force: true, moves: Vec::new() };
    [service(retire), Command::Cluster(ClusterCommand::Remove { name, force: true })]
}

/// This host's answer when the host `from` assigns a message to it.
async fn receipt(inner: &Inner, from: u64, id: EntryId) -> Receipt {
    match inner.accept_assignment(from, &[id]).await {
        Reply::Receipts { receipts } => receipts[0],
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_is_not_empty_before_the_fleet_has_counted_its_rejections() {
    let (inner, world) = node(&SimFs::new());
    assert_eq!(inner.remaining(), 0);
    let id = EntryId::new(wall_ms() * 1000, 9).unwrap();
    let address = "nobody@acme.test".to_owned();
    let event = Event::rejected(id, 0, address, wall_ms(), "550 5.1.1 unknown");
    world.blacklist.record(vec![event]).await;
    assert_eq!(inner.remaining(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_accepts_no_mail_after_it_was_removed() {
    for commands in [&empty()[..], &lost()] {
        let (inner, world) = node_with(&SimFs::new(), 2, Arc::new(|_| Box::pin(async {})));
        assert!(inner.parts.serving.is_serving());
        with_host_2(&world.cluster, commands).await;
        inner.update_service();
        assert_eq!(inner.parts.serving.state(), ServingState::Closed);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_is_kept_while_its_retired_sender_does_not_reply() {
    let (inner, world) = node(&SimFs::new());
    with_host_2(&world.cluster, &empty()[..3]).await;
    let arriving = Hold::Incoming { from: 2, held: false };
    let id = copy(&world, arriving).await;
    inner.ask_about(2, &[id]).await;
    assert_eq!(world.spool.hold_of(id), Some(arriving), "it may have been resumed since");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sender_keeps_a_message_whose_receiver_deleted_its_copy() {
    let (inner, world) = node(&SimFs::new());
    let id = copy(&world, Hold::Incoming { from: 9, held: false }).await;
    inner.drop_copy(9, id, Instant::now()).await;
    assert_eq!(receipt(&inner, 9, id).await, Receipt::Missing);
    let id = copy(&world, Hold::Copy { owner: 9, held: false }).await;
    assert_eq!(receipt(&inner, 9, id).await, Receipt::Missing, "it only protects the message");

    let id = copy(&world, Hold::Outgoing { to: 2, held: false }).await;
    let fate = protocol::sent(Presence::Member, Some(Receipt::Missing));
    assert_eq!(fate, Fate::Deliver);
    inner.end_transfers(2, [(id, fate)].into_iter()).await;
    assert_eq!(world.spool.hold_of(id), Some(Hold::No));
    assert_eq!(world.deliveries.ids(None), [id]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_offer_waits_until_the_receiver_has_the_senders_state() {
    let (inner, world) = node(&SimFs::new());
    let applied = world.cluster.view().applied_index();
    let is_behind = async |applied| {
        inner.obstacle(applied).await.is_some_and(|why| why.contains("not caught up"))
    };
    assert!(!is_behind(applied).await);
    assert!(is_behind(applied + 1).await);
    let (fails, changes) = tokio::join!(is_behind(applied + 3), with_host_2(&world.cluster, &[]));
    assert_eq!((fails, changes), (false, ()));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_outdated_reply_does_not_delete_an_assigned_message() {
    let (inner, world) = node(&SimFs::new());
    let asked_at = Instant::now();
    let id = copy(&world, Hold::Incoming { from: 9, held: false }).await;
    assert_eq!(receipt(&inner, 9, id).await, Receipt::Accepted);
    inner.drop_copy(9, id, asked_at).await;
    assert_eq!(world.spool.hold_of(id), Some(Hold::No));
    assert_eq!(world.deliveries.ids(None), [id]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_outdated_reply_does_not_delete_a_message_that_is_offered_again() {
    let (inner, world) = node(&SimFs::new());
    let arriving = Hold::Incoming { from: 9, held: false };
    let id = copy(&world, arriving).await;
    let asked_at = Instant::now();
    let busy = inner.begin(id).unwrap();
    inner.drop_copy(9, id, asked_at).await;
    assert_eq!(world.spool.hold_of(id), Some(arriving), "it is being stored anew");
    drop(busy);
    lock(&inner.offered).insert(id, Instant::now());
    inner.drop_copy(9, id, asked_at).await;
    assert_eq!(world.spool.hold_of(id), Some(arriving), "it was offered again");
    inner.drop_copy(8, id, Instant::now()).await;
    assert_eq!(world.spool.hold_of(id), Some(arriving), "host 8 is not its sender");
    inner.drop_copy(9, id, Instant::now()).await;
    assert_eq!(world.spool.hold_of(id), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_is_copied_before_its_sender_deletes_it() {
    let protected = Arc::new(Mutex::new(Vec::new()));
    let copied = Arc::clone(&protected);
    let protect: Protect = Arc::new(move |id| {
        lock(&copied).push(id);
        Box::pin(async {})
    });
    let (inner, world) = node_with(&SimFs::new(), 1, protect);
    let id = copy(&world, Hold::Incoming { from: 9, held: false }).await;
    assert_eq!(receipt(&inner, 9, id).await, Receipt::Accepted);
    assert_eq!(*lock(&protected), [id]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_offer_does_not_delete_the_copy_that_protects_its_message() {
    let (inner, world) = node(&SimFs::new());
    with_host_2(&world.cluster, &[]).await;
    let id = copy(&world, Hold::Copy { owner: 2, held: false }).await;
    let message = SentMessage::from(&world.spool.load(id).unwrap().unwrap());
    let offer = Offer { message, applied: 0, is_copied: false };
    let cut_off = Texts::new(Bytes::from_static(b"hel").into());
    let reply = inner.accept_offer(2, offer, cut_off).await;
    assert!(matches!(reply, Reply::Stored { .. }), "{reply:?}");
    assert_eq!(world.spool.hold_of(id), Some(Hold::Incoming { from: 2, held: false }));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_cannot_be_assigned_while_its_copy_is_deleted() {
    let (inner, world) = node(&SimFs::new());
    let id = copy(&world, Hold::Incoming { from: 9, held: false }).await;
    let busy = inner.begin(id).unwrap();
    assert_eq!(receipt(&inner, 9, id).await, Receipt::Later);
    assert_eq!(world.spool.hold_of(id), Some(Hold::Incoming { from: 9, held: false }));
    drop(busy);
    inner.drop_copy(9, id, Instant::now()).await;
    assert_eq!(world.spool.hold_of(id), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_offer_replaces_the_copy() {
    let (inner, world) = node(&SimFs::new());
    for (hold, is_ours) in [
        (Hold::Incoming { from: 9, held: false }, false),
        (Hold::Outgoing { to: 9, held: false }, false),
        (Hold::Operator, true),
    ] {
        let id = copy(&world, hold).await;
        assert_eq!(inner.make_room(id).await, Ok(is_ours), "{hold:?}");
        assert_eq!(world.spool.hold_of(id).is_some(), is_ours, "{hold:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_of_a_lost_sender_are_delivered() {
    for (left, expected) in [(&lost()[..], Some(Hold::Operator)), (&empty(), None)] {
        let (inner, world) = node(&SimFs::new());
        with_host_2(&world.cluster, left).await;
        let id = copy(&world, Hold::Incoming { from: 2, held: true }).await;
        inner.ask_about(2, &[id]).await;
        assert_eq!(world.spool.hold_of(id), expected, "{left:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_of_a_lost_receiver_are_reclaimed() {
    for (left, expected) in [(&lost()[..], Some(Hold::No)), (&empty(), None)] {
        let (inner, world) = node(&SimFs::new());
        with_host_2(&world.cluster, left).await;
        let id = copy(&world, Hold::Outgoing { to: 2, held: false }).await;
        inner.finish_with(2, vec![id]).await;
        world.spool.flush().await.unwrap();
        assert_eq!(world.spool.hold_of(id), expected, "{left:?}");
        assert_eq!(world.deliveries.ids(None).contains(&id), expected.is_some(), "{left:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_cannot_hold_a_message_in_transfer() {
    let (_inner, world) = node(&SimFs::new());
    for hold in [Hold::Incoming { from: 9, held: false }, Hold::Outgoing { to: 9, held: false }] {
        let id = copy(&world, hold).await;
        for refused in [
            world.deliveries.hold(id, "root at mx1").await,
            world.deliveries.release(id, "root at mx1").await,
        ] {
            assert!(matches!(refused, Err(OperateError::InTransfer(_))), "{refused:?}");
        }
        assert_eq!(world.spool.hold_of(id), Some(hold));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_assignment_is_repeated_until_it_is_recorded() {
    let fs = SimFs::new();
    let (inner, world) = node(&fs);
    let id = copy(&world, Hold::Incoming { from: 9, held: false }).await;
    fs.fail_syncs(Some(EIO));
    assert!(matches!(inner.accept_assignment(9, &[id]).await, Reply::Refused { .. }));
    fs.fail_syncs(None);
    wait_until("it is ours", || world.spool.hold_of(id) == Some(Hold::No)).await;
    assert_eq!(receipt(&inner, 9, id).await, Receipt::Accepted);
    assert_eq!(world.deliveries.ids(None), [id]);
    assert!(lock(&inner.assigned).is_empty());
}
