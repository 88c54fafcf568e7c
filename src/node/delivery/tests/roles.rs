//! Mail to those who run the service is handed on once, whatever is in the way.

use std::collections::BTreeSet;

use mxfleet_base::smtp::authentication::{Checked, Finding};
use mxfleet_base::smtp::{Authentication, Generated, GeneratedKind, OperatorMail};
use mxfleet_cluster::{DomainCommand, results_of};
use mxfleet_delivery::attempt::LoadedMessage;
use mxfleet_delivery::verdict::Verdict;
use mxfleet_spool::sim_fs::{EIO, ENOSPC, Fault, SimFs};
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
    let mut world = operators(&server).await;
    world.stop().await;
    let id = world.store(envelope(&["abuse@mx1.relay.test"]), TEXT).await.id;
    let kind = GeneratedKind::Role(OperatorMail::Copy);
    let about = Generated { kind, id: id.to_string(), recipients: vec![0] };
    let copy = Envelope { mail_from: None, generated: Some(about), ..envelope(&["ops@ops.test"]) };
    world.store(copy, "Subject: the copy\r\n\r\n").await;
    world.running = Some(tokio::spawn(async {}));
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
        let kind = GeneratedKind::Role(OperatorMail::Copy);
        let about = Generated { kind, id: id.to_string(), recipients: vec![0] };
        let report =
            Envelope { mail_from: None, generated: Some(about), ..envelope(&["b@ops.test"]) };
        world.store(report, TEXT).await;
    }
    world.running = Some(tokio::spawn(async {}));
    let world = world.restart(limits()).await;
    let known = || world.delivery.inbox.notifier.generated.originals();
    wait_until("the reports are gone", || taken(&server).len() == 3).await;
    wait_until("one is forgotten", || known() == [waits]).await;
    world.deliveries.delete(waits, &ALL, OPERATOR).await.unwrap();
    assert!(known().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_and_missing_operators_keep_the_message() {
    let server = CustomerServer::start(Manners::default()).await;
    let mut world = operators(&server).await;
    world.stop().await;
    world.store(envelope(&["abuse@mx1.relay.test"]), TEXT).await;
    world.running = Some(tokio::spawn(async {}));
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
    /// Nothing is delivered: the parts are written by hand.
    async fn arrives(recipients: &[&str]) -> Self {
        let fs = SimFs::new();
        let dir = Arc::new(tempfile::tempdir().unwrap());
        std::fs::write(dir.path().join(WEBHOOK_FILE), "http://127.0.0.1:1/").unwrap();
        let mut world = World::on(Arc::new(fs.clone()), dir, Cluster::detached(), limits());
        world.set("service.operators", "ops@ops.test").await;
        world.stop().await;
        let by = "mx1.relay.test".to_owned();
        let authentication = Authentication {
            by,
            checked: Checked::Sender,
            spf: Finding::Pass,
            dkim: Vec::new(),
            dmarc: None,
        };
        let envelope = Envelope { authentication: Some(authentication), ..envelope(recipients) };
        let id = world.store(envelope, TEXT).await.id;
        let message = LoadedMessage::from_spool(world.spool.load(id).unwrap().unwrap());
        Self { fs, world, id, message }
    }

    async fn hand_on(&self, written: &mut Vec<Queued>) -> Verdict {
        let recipients: Vec<u32> = (0..).take(self.message.states.len()).collect();
        let (queue, inbox) = (&self.world.deliveries, &self.world.delivery.inbox);
        inbox.forward(queue, self.id, &self.message, &recipients, written).await
    }

    /// The parts that the next life finds.
    fn kept(&self) -> Vec<OperatorMail> {
        let dir = self.world.dir.path().join("spool");
        let (_spool, entries) = open_spool(Arc::new(self.fs.kill()), &dir, &limits().into());
        let about = entries.filter_map(|entry| entry.unwrap().generated);
        let part = |about: Generated| match about.kind {
            GeneratedKind::Role(part) => part,
            GeneratedKind::Dsn(_) => panic!("{about:?}"),
        };
        about.map(part).collect()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn any_call_may_fail_between_the_parts_and_none_is_written_twice() {
    let whole = Trouble::arrives(&["trouble@mx1.relay.test"]).await;
    let before = whole.fs.calls();
    whole.hand_on(&mut Vec::new()).await;
    let calls = whole.fs.calls() - before;
    // Failures must hit before, between and behind the parts. On a busy machine the calls are
    // not the same in each life, so one round may miss a place.
    let mut first_lives = BTreeSet::new();
    for round in 0..5 {
        let mut lives = JoinSet::new();
        for fault in [Fault::Errno(EIO), Fault::Short(ENOSPC)] {
            for nth in 1..=calls + round {
                lives.spawn(written_at_first(nth, fault));
            }
        }
        first_lives.extend(results_of(lives).await);
        if first_lives.is_superset(&[0, 1, 2].into()) {
            return;
        }
    }
    panic!("{first_lives:?}");
}

/// Let the `nth` call to the disk fail. Returns how many parts were written until then.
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
    let kept = trouble.kept();
    let count = |part| kept.iter().filter(|kept| **kept == part).count();
    assert_eq!(count(OperatorMail::Copy), 1, "{context}: {kept:?}");
    assert_eq!(count(OperatorMail::Alert), 1, "{context}: {kept:?}");
    assert!(count(OperatorMail::Acknowledgement) <= 1, "{context}: {kept:?}");
    assert_eq!(kept.len(), written.len(), "{context}: {kept:?}");
    at_first
}

#[tokio::test(flavor = "multi_thread")]
async fn mail_to_trouble_and_other_roles_is_acknowledged_as_trouble() {
    let trouble = Trouble::arrives(&["support@mx1.relay.test", "trouble@mx1.relay.test"]).await;
    let mut written = Vec::new();
    trouble.hand_on(&mut written).await;
    assert_eq!(written.len(), 3, "{written:?}");
    let answer = String::from_utf8(written[2].text.as_ref().unwrap().to_vec()).unwrap();
    assert!(answer.contains("From: <trouble@mx1.relay.test>\r\n"), "{answer}");
    assert!(answer.contains("An alert was sent to them."), "{answer}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_whose_copy_is_written_is_completed_here_and_not_transferred() {
    let trouble = Trouble::arrives(&["abuse@mx1.relay.test"]).await;
    let deliveries = &trouble.world.deliveries;
    deliveries.adopt(&deliveries.read(trouble.id).await.unwrap().unwrap());
    let kind = GeneratedKind::Role(OperatorMail::Copy);
    let about = Generated { kind, id: trouble.id.to_string(), recipients: vec![0] };
    let generated = &trouble.world.delivery.inbox.notifier.generated;
    generated.add(trouble.id, &about);
    let taken = deliveries.take_for_transfer(trouble.id).await;
    assert!(matches!(taken, Err(TakeError::Incomplete(_))));
    generated.remove(trouble.id);
    assert!(deliveries.take_for_transfer(trouble.id).await.unwrap().is_some());
}
