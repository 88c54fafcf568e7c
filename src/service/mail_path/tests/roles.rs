//! Mail to those who run the service is handed on once, whatever is in the way.

use mxfleet_base::smtp::{Generated, GeneratedKind};
use mxfleet_delivery::attempt::LoadedMessage;
use mxfleet_delivery::verdict::Verdict;
use mxfleet_spool::sim_fs::{EIO, ENOSPC, Fault, SimFs};
use mxfleet_state::domains::DomainCommand;
use mxfleet_util::results_of;
use tokio::task::JoinSet;

use super::*;

const TEXT: &str = "From: jane@elsewhere.test\r\nSubject: help\r\n\r\nhelp\r\n";

/// Operators whose server is this one.
async fn operators(server: &CustomerServer) -> World {
    let mut world = World::new(&[]).await;
    employ(&mut world, server).await;
    world
}

async fn employ(world: &mut World, server: &CustomerServer) {
    world.set("service.operators", "ops@ops.test").await;
    // A route for it is easier to have here than exchangers.
    let domain = Domain::new("ops.test", "acme", server.address.to_string().parse().unwrap());
    world.propose(Command::Domain(DomainCommand::Add(domain))).await;
}

fn taken(server: &CustomerServer) -> Vec<String> {
    server.seen.lock().taken.iter().map(|(_, text)| text.clone()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn roles_of_one_message_share_a_copy_and_others_are_not_concerned() {
    let server = CustomerServer::start(Manners::default()).await;
    let world = operators(&server).await;
    world.send(&["noc@mx1.relay.test", "Support@mx1.relay.test", "a@ops.test"], TEXT).await;
    world.empty().await;
    let mut taken = taken(&server);
    taken.sort_by_key(String::len);
    assert_eq!(taken.len(), 2, "{taken:?}");
    assert_eq!(taken[0], TEXT.replace("\r\n", "\n"));
    assert!(taken[1].contains("Subject: [noc, support] help\n"), "{}", taken[1]);
    assert!(taken[1].contains(&taken[0]), "{}", taken[1]);
    wait_until("it is logged", || world.log_lines("passed to 1 operators") == 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_crash_after_the_copy_was_stored_makes_no_second_one() {
    let server = CustomerServer::start(Manners::default()).await;
    let world = operators(&server).await;
    world.stop().await;
    let id = world.store(envelope(&["abuse@mx1.relay.test"]), TEXT).await.id;
    let kind = GeneratedKind::OperatorCopy;
    let about = Generated { kind, id: id.to_string(), recipients: vec![0] };
    let copy = Envelope { mail_from: None, generated: Some(about), ..envelope(&["ops@ops.test"]) };
    world.store(copy, "Subject: the copy\r\n\r\n").await;
    let world = world.restart(limits()).await;
    world.empty().await;
    assert_eq!(taken(&server), ["Subject: the copy\n\n"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn what_was_written_because_of_a_message_is_known_until_both_have_left_the_queue() {
    let rcpt = BTreeMap::from([("busy", "450 4.2.1 busy")]);
    let server = CustomerServer::start(Manners { rcpt, ..Manners::default() }).await;
    let mut world = operators(&server).await;
    world.set("queue.retry_min", "1h").await;
    let gone = world.send(&["a@ops.test"], TEXT).await;
    let waits = world.send(&["busy@ops.test"], TEXT).await;
    wait_until("one waits", || world.log_lines("status=deferred") == 1).await;
    wait_until("one is gone", || world.spool.stats().messages == 1).await;
    world.stop().await;
    for id in [gone, waits] {
        let kind = GeneratedKind::OperatorCopy;
        let about = Generated { kind, id: id.to_string(), recipients: vec![0] };
        let report =
            Envelope { mail_from: None, generated: Some(about), ..envelope(&["b@ops.test"]) };
        world.store(report, TEXT).await;
    }
    let world = world.restart(limits()).await;
    let known = || world.inbox.notifier.generated.originals();
    wait_until("the reports are gone", || taken(&server).len() == 3).await;
    wait_until("one is forgotten", || known() == [waits]).await;
    world.deliveries.delete(waits, &ALL, OPERATOR).await.unwrap();
    assert!(known().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_and_missing_operators_keep_the_message() {
    let server = CustomerServer::start(Manners::default()).await;
    let world = operators(&server).await;
    world.stop().await;
    world.store(envelope(&["abuse@mx1.relay.test"]), TEXT).await;
    let full = Limits { disk_reserve_bytes: 1 << 60, ..limits() };
    let mut world = world.restart(full).await;
    let deferred = "status=deferred (the spool is full)";
    wait_until("a full disk", || world.log_lines(deferred) > 0).await;
    world.set("service.operators", "").await;
    let mut world = world.restart(limits()).await;
    let deferred = "status=deferred (there are no operators";
    wait_until("nobody to read it", || world.log_lines(deferred) > 0).await;
    assert!(taken(&server).is_empty());
    world.propose(Command::Domain(DomainCommand::Remove { name: "ops.test".into() })).await;
    employ(&mut world, &server).await;
    world.deliveries.retry_all(OPERATOR);
    wait_until("the copy", || taken(&server).len() == 1).await;
}

/// A message to `trouble`, in a spool on a disk whose calls may fail.
struct Trouble {
    fs: SimFs,
    world: World,
    id: EntryId,
    message: LoadedMessage,
}

impl Trouble {
    /// Nothing is delivered: the copy is written by hand.
    async fn arrives(recipients: &[&str]) -> Self {
        let fs = SimFs::new();
        let dir = Arc::new(tempfile::tempdir().unwrap());
        let mut world = World::on(Arc::new(fs.clone()), dir, Cluster::detached(), limits());
        world.set("service.operators", "ops@ops.test").await;
        world.stop().await;
        let id = world.store(envelope(recipients), TEXT).await.id;
        let message = LoadedMessage::from_spool(world.spool.load(id).unwrap().unwrap());
        Self { fs, world, id, message }
    }

    async fn hand_on(&self, written: &mut Vec<Queued>) -> Verdict {
        let recipients: Vec<u32> = (0..).take(self.message.states.len()).collect();
        self.world.inbox.forward(self.id, &self.message, &recipients, written).await
    }

    /// The number of copies that the next life finds.
    fn kept(&self) -> usize {
        let dir = self.world.dir.path().join("spool");
        let (_spool, entries) = open_spool(Arc::new(self.fs.kill()), &dir, &limits().into());
        entries.filter_map(|entry| entry.unwrap().generated).count()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn any_call_to_the_disk_may_fail_and_the_copy_is_written_once() {
    let whole = Trouble::arrives(&["trouble@mx1.relay.test"]).await;
    let before = whole.fs.calls();
    whole.hand_on(&mut Vec::new()).await;
    let calls = whole.fs.calls() - before;
    let mut lives = JoinSet::new();
    for fault in [Fault::Errno(EIO), Fault::Short(ENOSPC)] {
        for nth in 1..=calls {
            lives.spawn(written_at_first(nth, fault));
        }
    }
    assert!(results_of(lives).await.contains(&0), "no failure has hit the copy");
}

/// Let the `nth` call to the disk fail. Returns how many copies the first attempt has written.
async fn written_at_first(nth: u64, fault: Fault) -> usize {
    let trouble = Trouble::arrives(&["trouble@mx1.relay.test"]).await;
    trouble.fs.fail_nth(nth, fault);
    let mut written = Vec::new();
    let mut verdict = trouble.hand_on(&mut written).await;
    let at_first = written.len();
    for _ in 0..100 {
        if matches!(verdict, Verdict::Delivered { .. }) {
            break;
        }
        tokio::time::sleep(Duration::from_millis(50)).await; // the spool makes a new file
        verdict = trouble.hand_on(&mut written).await;
    }
    let context = format!("{fault:?} at call {nth}: {verdict:?}");
    assert!(matches!(verdict, Verdict::Delivered { .. }), "{context}");
    assert_eq!((trouble.kept(), written.len()), (1, 1), "{context}");
    at_first
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_whose_copy_is_written_is_completed_here_and_not_transferred() {
    let trouble = Trouble::arrives(&["abuse@mx1.relay.test"]).await;
    let deliveries = &trouble.world.deliveries;
    deliveries.adopt(&deliveries.read(trouble.id).await.unwrap().unwrap());
    let kind = GeneratedKind::OperatorCopy;
    let about = Generated { kind, id: trouble.id.to_string(), recipients: vec![0] };
    let generated = &trouble.world.inbox.notifier.generated;
    generated.add(trouble.id, &about);
    let taken = deliveries.take_for_transfer(trouble.id).await;
    assert!(matches!(taken, Err(TakeError::Incomplete(_))));
    generated.remove(trouble.id);
    assert!(deliveries.take_for_transfer(trouble.id).await.unwrap().is_some());
}
