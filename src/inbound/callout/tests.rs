//! The queue, and the meaning of replies. For real servers see
//! `tests/process/smtp/callout.rs`.

use std::time::{Duration, Instant};

use mxfleet_base::smtp::{Address, Cause, Enhanced, Failure, Recipient, Reply, Response, Stage};

use super::queue::{Queue, Queued};
use super::{Finding, verifier};

fn recipient(n: usize) -> Recipient {
    Recipient::new(Address::parse(&format!("u{n}@acme.test"), false).unwrap())
}

fn ask(queue: &mut Queue, n: usize, now: Instant) -> Queued {
    queue.push(&recipient(n).destination(), &recipient(n), recipient(n).key(), now)
}

#[test]
fn one_callout_serves_all_sessions_that_wait_for_it() {
    let (mut queue, now) = (Queue::new(2, 10), Instant::now());
    let Queued::Waiting { finding: mut first, needs_verifier: true } = ask(&mut queue, 1, now)
    else {
        panic!()
    };
    let Queued::Waiting { finding: mut again, needs_verifier: false } = ask(&mut queue, 1, now)
    else {
        panic!()
    };
    let (key, _) = queue.next("acme.test").unwrap();
    assert!(queue.next("acme.test").is_none());
    queue.finish("acme.test", &key, Finding::Unknown);
    assert_eq!((first.try_recv(), again.try_recv()), (Ok(Finding::Unknown), Ok(Finding::Unknown)));
    assert!(queue.remove_verifier("acme.test", now));
}

#[test]
fn a_domain_has_few_verifiers_and_a_bounded_queue() {
    let (mut queue, now) = (Queue::new(2, 5), Instant::now());
    let queued: Vec<_> = (0..7).map(|n| ask(&mut queue, n, now)).collect();
    let started =
        queued.iter().filter(|t| matches!(t, Queued::Waiting { needs_verifier: true, .. }));
    assert_eq!(started.count(), 2);
    assert!(queued.iter().all(|one| matches!(one, Queued::Waiting { .. })), "all are awaited");
    assert!(!queue.remove_verifier("acme.test", now), "callouts are waiting");
    // The sessions of the first five are gone.
    let mut queued = queued;
    queued.drain(..5);
    assert!(matches!(ask(&mut queue, 7, now), Queued::Full));
    let order = [(); 3].map(|()| queue.next("acme.test").unwrap().0);
    assert_eq!(order, ["u5@acme.test", "u6@acme.test", "u0@acme.test"]);
}

#[test]
fn clients_stop_waiting_once_all_verifiers_are_late() {
    let (mut queue, now, wait) = (Queue::new(2, 5), Instant::now(), Duration::from_secs(5));
    ask(&mut queue, 0, now);
    ask(&mut queue, 1, now + wait);
    assert!(!queue.is_stalled("acme.test", wait, now + wait));
    assert!(queue.is_stalled("acme.test", wait, now + 2 * wait));
}

#[test]
fn a_verifier_does_not_end_while_a_callout_waits() {
    let (mut queue, now) = (Queue::new(1, 5), Instant::now());
    let _first = ask(&mut queue, 0, now);
    let (key, _) = queue.next("acme.test").unwrap();
    queue.finish("acme.test", &key, Finding::Valid);
    assert!(matches!(ask(&mut queue, 1, now), Queued::Waiting { needs_verifier: false, .. }));
    assert!(!queue.remove_verifier("acme.test", now), "a callout was added meanwhile");
}

#[test]
fn an_unreachable_server_is_not_asked_for_a_while() {
    let (mut queue, now) = (Queue::new(2, 5), Instant::now());
    let Queued::Waiting { mut finding, .. } = ask(&mut queue, 0, now) else { panic!() };
    queue.pause("acme.test", Finding::Unreachable, now + Duration::from_secs(9));
    assert_eq!(finding.try_recv(), Ok(Finding::Unreachable));
    assert!(queue.remove_verifier("acme.test", now));
    assert!(matches!(ask(&mut queue, 1, now + Duration::from_secs(8)), Queued::Paused(_)));
    let later = ask(&mut queue, 1, now + Duration::from_secs(9));
    assert!(matches!(later, Queued::Waiting { needs_verifier: true, .. }));
}

#[test]
fn only_unknown_user_replies_reject_a_recipient() {
    let finding = |stage, code, enhanced, text: &str| {
        let reply = Reply { code, enhanced, lines: vec![text.to_owned()] };
        verifier::interpret(&Response::from_reply(stage, reply))
    };
    let unknown = Some(Enhanced(5, 1, 1));
    let rcpt = Stage::Rcpt;
    assert_eq!(finding(rcpt, 250, None, "ok"), Finding::Valid);
    assert_eq!(finding(rcpt, 550, unknown, "User unknown"), Finding::Unknown);
    assert_eq!(finding(rcpt, 550, Some(Enhanced(5, 7, 1)), "blocked"), Finding::Unclear);
    assert_eq!(finding(rcpt, 550, None, "no bounces for this user"), Finding::Unclear);
    assert_eq!(finding(rcpt, 450, Some(Enhanced(4, 2, 0)), "greylisted"), Finding::Unclear);
    assert_eq!(finding(rcpt, 421, None, "bye"), Finding::Unclear);
    assert_eq!(finding(Stage::Mail, 550, unknown, "User unknown"), Finding::Refused);
    let unsupported = Response::Failed(Failure::new(
        Stage::Mail,
        Cause::Unsupported,
        Enhanced(5, 6, 7),
        "no SMTPUTF8",
    ));
    assert_eq!(verifier::interpret(&unsupported), Finding::Unclear);
    assert_eq!(
        verifier::interpret(&Response::Failed(Failure::broken(rcpt, Cause::Closed, "lost"))),
        Finding::Unclear
    );
}
