//! Which senders receive DSNs, and that they receive each of them once.

use mxfleet_base::smtp::authentication::{Checked, Finding, Signature};
use mxfleet_base::smtp::{
    Authentication, Cause, DsnKind, FailureKind, Generated, GeneratedKind, Notify, Ret, Stage,
};
use mxfleet_delivery::verdict::{RejectionClass, classify_dsn};
use mxfleet_reports::trace::{Filter, Notification};
use mxfleet_spool::RecipientOutcome;

use super::*;

const TEXT: &str = "Subject: hello\r\n\r\nbody\r\n";

/// A customer who writes (acme.test), and one whose server refuses `unknown...` (bravo.test).
struct Two {
    world: World,
    writer: CustomerServer,
}

impl Two {
    async fn with(refuser: Manners) -> Self {
        let writer = CustomerServer::start(Manners::default()).await;
        let refuser = CustomerServer::start(refuser).await;
        let routes = [
            ("acme.test", writer.address.to_string()),
            ("bravo.test", refuser.address.to_string()),
        ];
        let mut world = World::new(&routes).await;
        world.set("queue.retry_min", "200ms").await;
        Self { world, writer }
    }

    async fn new() -> Self {
        Self::with(Manners { rcpt: refusing(), ..Manners::default() }).await
    }

    fn notifications(&self) -> Vec<Notification> {
        notifications(&self.world)
    }

    /// The texts of the reports that have arrived.
    fn reports(&self) -> Vec<String> {
        let seen = self.writer.seen.lock();
        seen.taken.iter().map(|(_, text)| text.replace('\n', "\r\n")).collect()
    }

    /// Why the sender gets no bounce.
    async fn suppressed(&self, from: Envelope) -> Option<String> {
        self.world.send_as(from, TEXT).await;
        self.world.empty().await;
        self.notifications().pop().unwrap().suppressed
    }
}

/// What the trace has, the oldest first.
fn notifications(world: &World) -> Vec<Notification> {
    let found = world.trace.search(&Filter { limit: 1000, ..Filter::default() });
    let mut all: Vec<_> = found.rows.into_iter().flat_map(|row| row.notifications).collect();
    all.sort_by_key(|notification| notification.at_us);
    all
}

fn refusing() -> BTreeMap<&'static str, &'static str> {
    BTreeMap::from([("unknown", "550 5.1.1 no such user"), ("busy", "450 4.2.1 busy")])
}

fn passed(spf: Finding) -> Authentication {
    let signature = Signature { result: Finding::Pass, domain: "acme.test".into() };
    Authentication {
        by: "mx1.relay.test".into(),
        checked: Checked::Sender,
        spf,
        dkim: vec![signature],
        dmarc: None,
    }
}

/// From a customer, and known to be.
fn authentic(recipients: &[&str]) -> Envelope {
    let mail_from = Some(Address::parse("boss@acme.test", false).unwrap());
    Envelope { mail_from, authentication: Some(passed(Finding::Pass)), ..envelope(recipients) }
}

fn asking(notify: Notify, recipients: &[&str]) -> Envelope {
    let mut envelope = authentic(recipients);
    envelope.recipients.iter_mut().for_each(|recipient| recipient.notify = Some(notify));
    envelope
}

#[tokio::test(flavor = "multi_thread")]
async fn an_authenticated_customer_receives_one_bounce_for_all_failures() {
    let two = Two::new().await;
    let to = ["unknown1@bravo.test", "good@bravo.test", "unknown2@bravo.test"];
    two.world.send_as(authentic(&to), TEXT).await;
    wait_until("the report", || two.writer.taken() == 1).await;
    two.world.empty().await;
    let seen = two.writer.seen.lock().commands.clone();
    assert!(seen[0].starts_with("MAIL FROM:<>"), "{seen:?}");
    assert_eq!(seen[1], "RCPT TO:<boss@acme.test>");
    let report = two.reports().pop().unwrap();
    let found = classify_dsn(report.as_bytes());
    let found: Vec<_> = found.iter().map(|r| (r.recipient.as_str(), r.class)).collect();
    let expected = [to[0], to[2]].map(|address| (address, RejectionClass::UnknownUser));
    assert_eq!(found, expected, "{report}");
    assert!(report.contains("Remote-MTA: dns; 127.0.0.1") && report.contains("Subject: hello"));
    assert!(!report.contains("body"), "without RET only the header comes back");
    let sent = two.notifications();
    assert_eq!(sent.len(), 2);
    for notification in &sent {
        assert_eq!(notification.kind, DsnKind::Failed);
        let report = notification.dsn.as_ref().unwrap();
        assert!(two.world.log().contains(&format!("{report}: to=<boss@acme.test>")));
    }
    let log = two.world.log();
    assert!(!log.contains("generated:"), "an address is an address: {log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_trace_has_the_reason_for_a_missing_bounce() {
    let two = Two::new().await;
    let to = ["unknown@bravo.test"];
    let own = Some(Address::parse("x@mx1.relay.test", false).unwrap());
    let forged = Authentication { spf: Finding::Fail, dkim: Vec::new(), ..passed(Finding::Fail) };
    for (envelope, because) in [
        (envelope(&to), "not_authentic"),
        (Envelope { mail_from: None, ..authentic(&to) }, "null_sender"),
        (Envelope { mail_from: own, ..authentic(&to) }, "own_address"),
        (Envelope { authentication: None, ..authentic(&to) }, "not_authentic"),
        (Envelope { authentication: Some(forged), ..authentic(&to) }, "not_authentic"),
        (asking(Notify::NEVER, &to), "not_asked"),
    ] {
        assert_eq!(two.suppressed(envelope).await.as_deref(), Some(because));
    }
    assert_eq!(two.writer.taken(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_spool_and_the_trace_have_the_stage_and_cause_of_a_failure() {
    let two = Two::new().await;
    let id = two.world.send(&["busy@bravo.test", "good@bravo.test"], TEXT).await;
    wait_until("it is deferred twice", || two.world.log_lines("status=deferred") > 1).await;
    let world = two.world.restart(limits()).await;
    let expected = [Some(FailureKind { stage: Stage::Rcpt, cause: Cause::Reply }), None];
    let states = world.deliveries.read(id).await.unwrap().unwrap().states;
    assert_eq!([states[0].failure, states[1].failure], expected);
    let recipients = world.trace.history(id).unwrap().unwrap().recipients;
    assert_eq!([0, 1].map(|at| recipients[at].attempts[0].failure), expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_parameters_of_rfc_3461_are_honored_in_a_report() {
    let two = Two::new().await;
    let mut envelope = authentic(&["unknown@bravo.test"]);
    envelope.ret = Some(Ret::Full);
    envelope.envid = Some("id+3D1".into());
    envelope.recipients[0].orcpt = Some("rfc822;first@bravo.test".into());
    two.world.send_as(envelope, TEXT).await;
    wait_until("the report", || two.writer.taken() == 1).await;
    let report = two.reports().pop().unwrap();
    for part in [
        "Original-Envelope-Id: id=1\r\n",
        "Original-Recipient: rfc822; first@bravo.test\r\n",
        "Content-Type: message/rfc822\r\nContent-Transfer-Encoding: 7bit\r\n\r\nSubject: hello\r\n\r\nbody\r\n",
    ] {
        assert!(report.contains(part), "{part} is not in\n{report}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_budget_limits_bounces_for_a_signature_alone() {
    let mut two = Two::new().await;
    two.world.set("bounce.budget", "1/1h").await;
    let signed = Envelope {
        authentication: Some(passed(Finding::Neutral)),
        ..authentic(&["unknown@bravo.test"])
    };
    assert_eq!(two.suppressed(signed.clone()).await, None);
    assert_eq!(two.suppressed(signed).await.as_deref(), Some("budget_spent"));
    let by_spf = authentic(&["unknown@bravo.test"]);
    assert_eq!(two.suppressed(by_spf).await, None);
    wait_until("two reports", || two.writer.taken() == 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delivery_is_reported_if_that_was_asked_for_and_the_server_does_not() {
    let success = Notify { success: true, failure: true, delay: false };
    for (offer, expected) in [("8BITMIME", 1), ("DSN", 0)] {
        let two = Two::with(Manners { offer: Some(offer), ..Manners::default() }).await;
        two.world.send_as(asking(success, &["a@bravo.test", "b@bravo.test"]), TEXT).await;
        two.world.send_as(authentic(&["c@bravo.test"]), TEXT).await;
        wait_until("the report", || two.writer.taken() == expected).await;
        two.world.empty().await;
        assert_eq!(two.writer.taken(), expected, "{offer}");
        let sent = two.notifications();
        assert_eq!(sent.len(), 2 * expected);
        if let Some(report) = two.reports().pop() {
            assert_eq!(report.matches("Action: relayed\r\n").count(), 2, "{report}");
            assert!(report.contains("a@bravo.test") && !report.contains("c@bravo.test"));
            assert!(sent.iter().all(|notification| notification.kind == DsnKind::Relayed));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_delay_warning_is_sent_even_after_a_restart() {
    let mut two = Two::new().await;
    two.world.set("queue.warn_after", "1s").await;
    two.world.set("queue.retry_max", "1s").await;
    two.world.send_as(authentic(&["busy@bravo.test", "good@bravo.test"]), TEXT).await;
    two.world.send_as(envelope(&["busy@bravo.test"]), TEXT).await;
    two.world
        .send_as(asking(Notify { delay: false, ..Notify::NEVER }, &["busy@bravo.test"]), TEXT)
        .await;
    wait_until("the warning", || two.writer.taken() == 1).await;
    let report = two.reports().pop().unwrap();
    for part in ["Action: delayed\r\n", "Will-Retry-Until: ", "Status: 4.2.1\r\n", "busy@bravo"] {
        assert!(report.contains(part), "{part} is not in\n{report}");
    }
    assert!(!report.contains("good@bravo.test"));
    let sent = two.notifications();
    assert_eq!((sent.len(), sent[0].kind), (1, DsnKind::Delayed));
    // Passes go on each second, and attempts more often; the next life begins them anew.
    let attempts = two.world.log_lines("status=deferred");
    wait_until("more attempts", || two.world.log_lines("status=deferred") > attempts + 8).await;
    let Two { world, writer } = two;
    let world = world.restart(limits()).await;
    wait_until("more attempts", || world.log_lines("status=deferred") > 8).await;
    assert_eq!(writer.taken(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bounce_after_expiry_has_the_last_reply() {
    let mut two = Two::new().await;
    two.world.set("queue.lifetime", "1s").await;
    two.world.send_as(authentic(&["busy@bravo.test"]), TEXT).await;
    let held = two.world.send_as(authentic(&["busy2@bravo.test"]), TEXT).await;
    two.world.deliveries.hold(held, OPERATOR).await.unwrap();
    wait_until("the report", || two.writer.taken() == 1).await;
    let report = two.reports().pop().unwrap();
    assert!(report.contains("Status: 5.4.7\r\n"), "{report}");
    assert!(report.contains("x-mxfleet; delivery time expired: 450 4.2.1 busy"), "{report}");
    two.world.deliveries.bounce(held, &ALL, OPERATOR).await.unwrap();
    wait_until("the other report", || two.writer.taken() == 2).await;
    assert!(two.reports().pop().unwrap().contains("canceled by an operator"));
    two.world.empty().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_crash_after_the_report_was_stored_makes_no_second_one() {
    let Two { world, writer } = Two::new().await;
    world.stop().await;
    let to = ["unknown1@bravo.test", "unknown2@bravo.test"];
    let first = world.store(authentic(&to), TEXT).await.id;
    let second = world.store(authentic(&to), TEXT).await.id;
    // The first was reported, and its marks were lost; of the second, one recipient was.
    for (id, recipients) in [(first, vec![0, 1]), (second, vec![1])] {
        let about =
            Generated { kind: GeneratedKind::Dsn(DsnKind::Failed), id: id.to_string(), recipients };
        let report = Envelope {
            mail_from: None,
            generated: Some(about),
            authentication: None,
            ..authentic(&["boss@acme.test"])
        };
        world.store(report, "Subject: the report\r\n\r\n").await;
    }
    let world = world.restart(limits()).await;
    world.empty().await;
    assert_eq!(writer.taken(), 3);
    let seen = writer.seen.lock();
    let fresh: Vec<&String> =
        seen.taken.iter().map(|(_, text)| text).filter(|text| text.contains("Action:")).collect();
    assert_eq!(fresh.len(), 1, "only of the second message's other recipient");
    assert!(fresh[0].contains(to[0]) && !fresh[0].contains(to[1]), "{}", fresh[0]);
}

/// The part of a report that machines read.
const REPORT: &str = "MIME-Version: 1.0\r\n\
    Content-Type: multipart/report; report-type=delivery-status; boundary=b\r\n\r\n--b\r\n\
    Content-Type: message/delivery-status\r\n\r\nReporting-MTA: dns; mx1.relay.test\r\n\r\n\
    Final-Recipient: rfc822; reported@bravo.test\r\nAction: failed\r\nStatus: 5.1.1\r\n\
    Diagnostic-Code: smtp; 550 5.1.1 no such user\r\n\r\n--b--\r\n";

/// A crash came between a report and the spool; then the host is
/// drained. The host that receives the message must not find those recipients open.
#[tokio::test(flavor = "multi_thread")]
async fn the_copy_for_another_host_has_what_only_a_crashed_host_knew() {
    let away = Manners { greeting: Some("421 4.3.2 away"), ..Manners::default() };
    let Two { world, .. } = Two::with(away).await;
    world.stop().await;
    let to = ["reported@bravo.test", "late@bravo.test", "open@bravo.test"];
    let id = world.store(authentic(&to), TEXT).await.id;
    for (kind, recipients) in [(DsnKind::Failed, vec![0]), (DsnKind::Delayed, vec![1])] {
        let about = Generated { kind: GeneratedKind::Dsn(kind), id: id.to_string(), recipients };
        let report =
            Envelope { mail_from: None, generated: Some(about), ..envelope(&["a@acme.test"]) };
        world.store(report, REPORT).await;
    }
    let reply = "550 5.1.1 no such user";
    // The host may be killed again before it is drained.
    let world = world.restart(limits()).await.restart(limits()).await;
    world.stop().await;
    let copy = world.deliveries.take_for_transfer(id).await.unwrap().unwrap();
    let outcomes: Vec<_> = copy.states.iter().map(|state| state.outcome).collect();
    assert_eq!(outcomes, [Some(RecipientOutcome::KeptAfterBounce), None, None]);
    assert_eq!(copy.states[0].last_reply.as_deref(), Some(reply));
    assert!(copy.states[1].warned && !copy.states[2].warned);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failure_that_cannot_be_reported_is_none_yet() {
    let Two { world, writer } = Two::new().await;
    world.stop().await;
    let id = world.store(authentic(&["unknown@bravo.test"]), TEXT).await.id;
    let silent = world.store(envelope(&["unknown@bravo.test"]), TEXT).await.id;
    // A disk that is full: nothing new is taken, and what is queued is delivered.
    let world = world.restart(Limits { disk_reserve_bytes: 1 << 60, ..limits() }).await;
    let tried = format!("{id}: to=<unknown@bravo.test>");
    let deferred = || world.log().lines().any(|line| line.contains(&tried));
    wait_until("it was tried", deferred).await;
    let log = world.log();
    let line = log.lines().find(|line| line.contains(&tried)).unwrap();
    assert!(line.contains("status=deferred (550 5.1.1 no such user (trying again"), "{line}");
    wait_until("the other one ends", || world.spool.stats().messages == 1).await;
    assert!(world.log().contains(&format!("{silent}: removed")));
    let error = world.deliveries.bounce(id, &ALL, OPERATOR).await.unwrap_err().to_string();
    assert!(error.starts_with(&format!("message {id} is unchanged: ")), "{error}");
    let world = world.restart(limits()).await;
    world.empty().await;
    assert_eq!(writer.taken(), 1);
    let suppressed: Vec<_> =
        notifications(&world).into_iter().map(|notification| notification.suppressed).collect();
    assert_eq!(suppressed, [Some("not_authentic".to_owned()), None]);
}

#[tokio::test(flavor = "multi_thread")]
async fn what_cannot_be_given_up_while_the_disk_is_full_is_not_tried_without_a_pause() {
    let Two { mut world, .. } = Two::new().await;
    world.set("queue.lifetime", "1s").await;
    world.stop().await;
    let id = world.store(authentic(&["busy@bravo.test"]), TEXT).await.id;
    let began = Instant::now();
    let world = world.restart(Limits { disk_reserve_bytes: 1 << 60, ..limits() }).await;
    tokio::time::sleep(Duration::from_secs(4)).await;
    let tries = world.log_lines(&format!("{id}: to=<busy@bravo.test>")) as u64;
    let most = 10 * (1 + began.elapsed().as_secs());
    assert!(tries > 1 && tries < most, "{tries} tries, at most {most}");
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_wait_in_a_queue_of_their_own_and_their_failure_is_not_reported() {
    let two = Two::new().await;
    two.writer.behave(|manners| manners.rcpt = BTreeMap::from([("boss", "450 4.2.1 full")]));
    two.world.send_as(authentic(&["unknown@bravo.test"]), TEXT).await;
    let waits = || {
        let destinations = two.world.deliveries.summary().destinations;
        destinations.iter().map(|d| d.domain.clone()).collect::<Vec<_>>() == ["generated:acme.test"]
    };
    wait_until("only the report is queued", waits).await;
    two.writer.behave(|manners| manners.rcpt = BTreeMap::from([("boss", "550 5.1.1 gone")]));
    two.world.empty().await;
    let last = two.notifications().pop().unwrap();
    assert_eq!(last.suppressed.as_deref(), Some("null_sender"), "{last:?}");
    assert_eq!(two.writer.taken(), 0);
    assert_eq!(two.world.blacklist.pending(), 1, "only the first counts");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_list_causes_one_bounce_although_other_mail_interrupts_it() {
    let two = Two::new().await;
    let list: Vec<String> = (0..200).map(|at| format!("unknown{at}@bravo.test")).collect();
    let mut list: Vec<&str> = list.iter().map(String::as_str).collect();
    list.push("jane@acme.test");
    two.world.send_as(authentic(&list), TEXT).await;
    for _ in 0..100 {
        two.world.send(&["jane@bravo.test"], TEXT).await;
    }
    two.world.empty().await;
    let named = two.reports().into_iter().map(|text| text.matches("Final-Recipient").count());
    assert_eq!(named.filter(|count| *count > 0).collect::<Vec<_>>(), [200]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failure_waits_for_untried_recipients_but_not_beyond_a_shutdown() {
    let Two { world, writer } = Two::new().await;
    let limits = Limits { shutdown_timeout: Duration::from_secs(1), ..limits() };
    let world = world.restart(limits).await;
    writer.behave(|manners| manners.is_silent = true);
    world.send_as(authentic(&["unknown@bravo.test", "jane@acme.test"]), TEXT).await;
    let jobs = || world.deliveries.with_schedule(|schedule| schedule.counts().jobs);
    wait_until("one server has answered", || jobs() == 1).await;
    wait_until("the reply is shown", || world.log().contains("the bounce waits for other")).await;
    assert!(!world.log().contains("status=bounced"));
    world.stop().await;
    wait_until("the failure is reported", || world.log().contains("status=bounced")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failures_whose_bounce_cannot_be_stored_move_to_another_host_as_untried() {
    let Two { world, writer: _writer } = Two::new().await;
    world.stop().await;
    let id = world.store(authentic(&["unknown1@bravo.test", "unknown2@bravo.test"]), TEXT).await.id;
    let world = world.restart(Limits { disk_reserve_bytes: 1 << 60, ..limits() }).await;
    let jobs = || world.deliveries.with_schedule(|schedule| schedule.counts().jobs);
    wait_until("the server has answered", || jobs() == 0).await;
    // Otherwise a message that cannot be read would never be left to its holder.
    wait_until("the failed report counts as idle", || world.deliveries.running().is_empty()).await;
    let moved = loop {
        match world.deliveries.take_for_transfer(id).await {
            Ok(message) => break message.unwrap(),
            Err(error) => assert!(error.to_string().contains("being delivered"), "{error}"),
        }
    };
    assert_eq!(moved.pending().destinations[0].recipients, [0, 1]);
    assert!(world.deliveries.running().is_empty());
}
