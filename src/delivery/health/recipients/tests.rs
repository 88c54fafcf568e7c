//! Which results are a problem, and what ends it.

use mxfleet_base::smtp::parse::parse_reply;

use super::*;
use crate::verdict::{FailureContext, judge};

const MINUTE: Duration = Duration::from_mins(1);
const OK: &str = "250 2.0.0 taken";
const SPF: &str = "550 5.7.23 SPF validation failed";
const BLOCKED: &str = "554 5.7.1 Client host rejected";
const FULL_DISK: &str = "452 4.3.1 Insufficient system storage";

/// A host that reports each problem that it finds.
#[derive(Default)]
struct Host {
    history: RecipientHistory,
    now: UnixTime,
    age: Duration,
    took: Duration,
    reported: Vec<ProblemKind>,
    retries: usize,
}

impl Host {
    /// Records the reply to RCPT for the message of a mailbox. Mailboxes whose names begin with
    /// "guess" are not valid, and those with "junk" get mail that is not reputable.
    fn reply(&mut self, mailbox: &str, reply: &str) -> &mut Self {
        let reply = parse_reply(format!("{reply}\r\n").as_bytes()).unwrap().unwrap();
        let verdict = match reply.code {
            250 => Verdict::Delivered { reply },
            _ => judge(Failure::from_reply(Stage::Rcpt, reply), &FailureContext::NONE),
        };
        let seen = Observation {
            key: (EntryId::new(mailbox.bytes().map(u64::from).sum(), 1).unwrap(), 0),
            is_reputable: !mailbox.starts_with("junk"),
            recipient: &Address::parse(&format!("{mailbox}@acme.test"), false).unwrap(),
            is_valid: !mailbox.starts_with("guess"),
            verdict: &verdict,
            symptom: Symptom::of(&verdict, self.age),
            reported: &self.reported,
            age: self.age,
            bytes: 1000,
            took: self.took,
        };
        self.retries += usize::from(self.history.record(&seen, self.now));
        self
    }

    /// Gives three mailboxes with this prefix the same reply.
    fn reply_three(&mut self, prefix: &str, reply: &str) -> &mut Self {
        (1..=3).fold(self, |host, n| host.reply(&format!("{prefix}{n}"), reply))
    }

    fn wait(&mut self, minutes: u32) -> &mut Self {
        self.now += MINUTE * minutes;
        self.reported = Vec::from_iter(self.problem().map(|(kind, _)| kind));
        self
    }

    /// The kind of the problem, and whether it is partial.
    fn problem(&self) -> Option<(ProblemKind, bool)> {
        self.history.problem(MINUTE, false, self.now).map(|found| (found.kind, found.is_partial))
    }
}

/// The problem after three mailboxes have had a reply twice, five minutes apart.
fn after_a_retry(prefix: &str, reply: &str, age: Duration) -> Option<ProblemKind> {
    let mut host = Host { age, ..Host::default() };
    host.reply_three(prefix, reply)
        .wait(5)
        .reply_three(prefix, reply)
        .problem()
        .map(|found| found.0)
}

#[test]
fn only_refusals_that_point_to_the_server_are_a_problem() {
    use ProblemKind::{RejectsRecipients, RejectsRelay};
    let (young, old) = (Duration::ZERO, 15 * MINUTE);
    let no_name = "450 4.7.1 Client host rejected: cannot find your hostname";
    for (prefix, reply, age, expected) in [
        ("user", "550 5.1.1 User unknown", young, Some(RejectsRecipients)),
        ("guess", "550 5.1.1 User unknown", young, None),
        ("user", FULL_DISK, young, Some(RejectsRecipients)),
        ("junk", FULL_DISK, young, None),
        ("user", "450 4.2.0 Greylisted", old, None),
        ("user", "451 4.7.1 Please try again later", young, None),
        ("user", "452 4.2.2 Mailbox full", old, None),
        ("user", "450 4.1.1 User unknown", old, None),
        ("user", no_name, young, None),
        ("user", no_name, old, Some(RejectsRelay)),
        ("user", "454 4.7.1 Relay access denied", young, Some(RejectsRelay)),
        ("guess", "554 5.7.1 Relay access denied", young, None),
        ("guess", BLOCKED, young, Some(RejectsRelay)),
        ("junk", BLOCKED, young, Some(RejectsRelay)),
        ("user", "550 Administrative prohibition", young, Some(RejectsRecipients)),
        ("junk", "550 Administrative prohibition", young, None),
        ("junk", SPF, young, None),
    ] {
        assert_eq!(after_a_retry(prefix, reply, age), expected, "{prefix}: {reply}");
    }
}

#[test]
fn a_short_fault_is_no_problem_although_only_junk_follows() {
    let mut host = Host::default();
    host.reply_three("user", FULL_DISK).wait(4).reply_three("junk", BLOCKED);
    assert_eq!(host.problem(), None);
    assert_eq!(host.reply("jane", OK).retries, 0, "deferred mail keeps its time");
    assert_eq!(host.reply("gone", "550 5.1.1 User unknown").wait(60).problem(), None);
}

#[test]
fn a_rejection_for_spf_is_a_problem_until_that_message_ends() {
    let mut host = Host::default();
    host.reply("jane", SPF).reply("joe", OK).wait(1).reply("joe", OK).wait(600);
    assert_eq!((host.problem(), host.retries), (Some((ProblemKind::RejectsRelay, true)), 0));
    assert_eq!(host.reply("jane", OK).problem(), None);
}

#[test]
fn a_rejection_for_spf_hides_no_block() {
    let mut host = Host::default();
    host.reply("jane", SPF).wait(1).reply("joe", BLOCKED).wait(1);
    assert_eq!(host.problem(), Some((ProblemKind::RejectsRelay, false)));
    assert_eq!(host.reply("jim", OK).retries, 1);
    assert_eq!(host.reply("joe", OK).problem(), Some((ProblemKind::RejectsRelay, true)));
}

#[test]
fn the_first_delivery_retries_the_waiting_mail_but_ends_no_incident() {
    for (reply, kind) in
        [(BLOCKED, ProblemKind::RejectsRelay), (FULL_DISK, ProblemKind::RejectsRecipients)]
    {
        let mut host = Host::default();
        host.reply_three("user", reply).wait(1).reply_three("user", reply).wait(0);
        assert_eq!(host.problem(), Some((kind, false)));
        assert_eq!(host.reply("postmaster", OK).reply("abuse", OK).retries, 0);
        host.reply("jane", OK).reply("user1", reply).reply("user2", OK).reply("user3", OK);
        assert_eq!((host.problem(), host.retries), (Some((kind, true)), 1));
        assert_eq!(host.reply("user1", "550 5.2.2 Mailbox full").problem(), None);
    }
}

#[test]
fn mail_that_has_moved_keeps_the_problem_until_the_next_host_can_report_it() {
    let mut host = Host::default();
    let start = host.reply("jane", SPF).now;
    let streak = host.history.unauthenticated.as_mut().unwrap();
    let is_over = [(9, true), (9, false), (10, false)].map(|(minutes, is_queued)| {
        streak.forget_departed(|_| is_queued, MINUTE, start + MINUTE * minutes);
        streak.is_over(start + MINUTE * minutes)
    });
    assert_eq!(is_over, [false, false, true]);
}

#[test]
fn three_slow_messages_in_a_row_are_a_problem() {
    let mut host = Host { took: Duration::from_secs(40), ..Host::default() };
    assert_eq!(host.wait(1).reply("jane", OK).wait(1).reply("jane", OK).problem(), None);
    assert_eq!(host.reply("jane", OK).problem(), Some((ProblemKind::Slow, false)));
    host.took = Duration::from_secs(1);
    assert_eq!(host.reply("jane", OK).problem(), None);
}
