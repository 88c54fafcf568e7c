//! Which outcomes are a problem, and what ends it.

use ProblemKind::{RejectsRecipients, RejectsRelay};
use mxfleet_base::smtp::parse::parse_reply;

use super::*;
use crate::verdict::{FailureContext, judge};

const MINUTE: Duration = Duration::from_mins(1);
const OK: &str = "250 2.0.0 taken";
const SPF: &str = "550 5.7.23 SPF validation failed";
const BLOCKED: &str = "554 5.7.1 Client host rejected";
const FULL_DISK: &str = "452 4.3.1 Insufficient system storage";
const PARTNER: Option<&str> = Some("partner.test");

/// A host that reports each problem that it finds.
struct Host {
    outcomes: Outcomes,
    now: UnixTime,
    sender: Option<String>,
    stage: Stage,
    standing: Standing,
    mailboxes: usize,
    /// Tells apart the messages from one sender to one mailbox.
    round: u32,
    age: Duration,
    took: Duration,
    reported: Option<ServerProblem>,
    retries: usize,
}

impl Host {
    /// Returns a host that has just delivered a message from a partner.
    fn new() -> Self {
        let mut host = Self {
            outcomes: Outcomes::default(),
            now: UnixTime::EPOCH + FORGET_AFTER,
            sender: PARTNER.map(str::to_owned),
            stage: Stage::Rcpt,
            standing: Standing::Proven,
            mailboxes: MAILBOXES_ENOUGH,
            round: 0,
            age: Duration::ZERO,
            took: Duration::ZERO,
            reported: None,
            retries: 0,
        };
        host.reply("first", OK);
        host
    }

    fn from(&mut self, sender: Option<&str>) -> &mut Self {
        self.sender = sender.map(str::to_owned);
        self
    }

    /// Records the reply to the message for a mailbox, which is unknown if it begins with "guess".
    fn reply(&mut self, mailbox: &str, reply: &str) -> &mut Self {
        let reply = parse_reply(format!("{reply}\r\n").as_bytes()).unwrap().unwrap();
        let verdict = match reply.code {
            250 => Verdict::Delivered { reply },
            _ => judge(Failure::from_reply(self.stage, reply), &FailureContext::NONE),
        };
        let seen = Observation {
            key: (
                EntryId::new(hash((mailbox, &self.sender, self.round)) % 1_000_000, 1).unwrap(),
                0,
            ),
            sender: self.sender.as_deref(),
            recipient: &Address::parse(&format!("{mailbox}@acme.test"), false).unwrap(),
            is_known: !mailbox.starts_with("guess"),
            verdict: &verdict,
            symptom: Symptom::of(&verdict, self.age),
            standing: self.standing,
            mailboxes: self.mailboxes,
            reported: self.reported.as_ref(),
            age: self.age,
            bytes: 1000,
            took: self.took,
        };
        self.retries += usize::from(self.outcomes.record(&seen, self.now));
        self
    }

    /// Gives three mailboxes with this prefix the same reply.
    fn reply_three(&mut self, prefix: &str, reply: &str) -> &mut Self {
        (1..=3).fold(self, |host, n| host.reply(&format!("{prefix}{n}"), reply))
    }

    fn wait(&mut self, minutes: u32) -> &mut Self {
        self.now += MINUTE * minutes;
        self.reported =
            self.outcomes.finding(MINUTE, self.now).and_then(|it| it.problem().cloned());
        self
    }

    /// Returns the kind of the problem, and whether it is partial.
    fn problem(&mut self) -> Option<(ProblemKind, bool)> {
        self.wait(0).reported.as_ref().map(|found| (found.kind, found.is_partial))
    }
}

/// Returns the problem after three mailboxes have had a reply twice, five minutes apart.
fn after_a_retry(mut host: Host, prefix: &str, reply: &str) -> Option<ProblemKind> {
    host.reply_three(prefix, reply).wait(5).reply_three(prefix, reply).problem().map(|it| it.0)
}

#[test]
fn refusals_of_good_mail_are_a_problem_at_any_stage_and_in_any_words() {
    let codes = ["421", "450 4.7.0", "451", "452 4.5.0", "550", "550 5.7.1", "553 5.0.0", "554"];
    for stage in [Stage::Mail, Stage::Rcpt, Stage::Data, Stage::FinalDot] {
        for (code, prefix) in codes.iter().flat_map(|code| [(code, "user"), (code, "guess")]) {
            for text in ["Command rejected", "Nein", "xq 17", "Blocked by policy"] {
                let (host, reply) = (Host { stage, ..Host::new() }, format!("{code} {text}"));
                assert!(after_a_retry(host, prefix, &reply).is_some(), "{stage:?}: {reply}");
            }
        }
    }
}

#[test]
fn words_explain_the_problem_and_name_the_exceptions() {
    let (young, old) = (Duration::ZERO, 15 * MINUTE);
    for (reply, age, expected) in [
        (FULL_DISK, young, Some(RejectsRecipients)),
        ("550 Administrative prohibition", young, Some(RejectsRecipients)),
        ("451 4.7.1 Please try again later", old, Some(RejectsRecipients)),
        ("450 4.2.0 Greylisted", 4 * old, Some(RejectsRecipients)),
        ("450 4.7.1 Client host rejected: cannot find your hostname", young, Some(RejectsRelay)),
        ("454 4.7.1 Relay access denied", young, Some(RejectsRelay)),
        (BLOCKED, young, Some(RejectsRelay)),
        ("451 4.7.1 Please try again later", young, None),
        ("450 4.2.0 Greylisted", old, None),
        ("452 4.2.2 Mailbox full", old, None),
        ("552 5.2.2 Mailbox full", old, None),
        ("552 5.3.4 Message too large", old, None),
        ("450 4.1.1 User unknown", old, None),
    ] {
        assert_eq!(after_a_retry(Host { age, ..Host::new() }, "user", reply), expected, "{reply}");
    }
}

#[test]
fn junk_and_one_stranger_open_no_incident_for_a_working_server() {
    for reply in [BLOCKED, FULL_DISK, "550 No", "451 No", "554 5.7.1 Relay access denied"] {
        let mut host = Host::new();
        for n in 0..40 {
            let (mailbox, stranger) = (format!("user{n}"), format!("s{n}.stranger.test"));
            host.from(None).reply(&mailbox, reply).from(Some(&stranger)).reply(&mailbox, reply);
            assert_eq!(host.wait(1).problem(), None, "{reply}");
        }
    }
}

#[test]
fn ten_strangers_in_a_row_are_a_problem_unless_they_guess_or_skip_the_primary_mx() {
    let problem = |standing, mailbox| {
        let mut host = Host { standing, ..Host::new() };
        for n in 0..10 {
            host.from(Some(&format!("shop{n}.test"))).reply(mailbox, "550 No");
        }
        host.wait(1).problem().is_some()
    };
    assert!(problem(Standing::Proven, "jane"));
    assert!(!problem(Standing::Proven, "guess") && !problem(Standing::Primary, "jane"));
}

#[test]
fn a_server_that_has_never_accepted_mail_has_no_strangers() {
    let host = Host { outcomes: Outcomes::default(), standing: Standing::Untried, ..Host::new() };
    assert_eq!(after_a_retry(host, "guess", "550 No"), Some(RejectsRecipients));
}

#[test]
fn a_small_domain_has_a_problem_if_all_of_its_mailboxes_are_refused() {
    let has_problem = |mut host: Host, mailboxes: &[&str], reply: &str| {
        for (round, mailbox) in (0..3).zip(mailboxes.iter().cycle()) {
            host.round = round;
            host.reply(mailbox, reply).wait(1);
        }
        host.problem().is_some()
    };
    let small = |mailboxes| Host { mailboxes, ..Host::new() };
    let new = || Host { outcomes: Outcomes::default(), standing: Standing::Untried, ..small(0) };
    for reply in ["553 pling plong", "451 pling plong", "550 5.1.1 User unknown"] {
        assert!(has_problem(new(), &["guess"], reply), "{reply}");
        assert!(has_problem(small(1), &["jane"], reply), "{reply}");
        assert!(has_problem(small(2), &["jane", "joe"], reply), "{reply}");
        assert!(!has_problem(small(1), &["guess1", "guess2"], reply), "{reply}");
    }
    assert!(!has_problem(small(2), &["jane"], "550 5.1.1 User unknown"));
    assert!(!has_problem(small(3), &["jane", "joe"], "550 5.1.1 User unknown"));
}

#[test]
fn unauthenticated_mail_that_waits_for_a_block_counts_unless_the_server_works() {
    let mut host = Host::new();
    assert_eq!(host.from(None).reply_three("user", BLOCKED).wait(60).problem(), None);
    assert_eq!(host.reply("user1", BLOCKED).reply("user2", BLOCKED).wait(1).problem(), None);
    assert_eq!(host.reply("user3", BLOCKED).wait(1).problem(), Some((RejectsRelay, false)));
}

#[test]
fn one_blocked_sender_or_mailbox_is_no_problem() {
    let blocked = "554 5.7.1 <joe@partner.test>: Sender address rejected: Access denied";
    assert_eq!(after_a_retry(Host::new(), "user", blocked), None);
    let mut host = Host::new();
    assert_eq!(host.reply("guess", "451 No").wait(5).reply("guess", "451 No").problem(), None);
}

#[test]
fn a_short_fault_is_no_problem_although_only_junk_and_strangers_follow() {
    let mut host = Host::new();
    host.reply_three("user", FULL_DISK).wait(4).from(None).reply_three("user", BLOCKED);
    assert_eq!(host.from(Some("stranger.test")).reply_three("user", BLOCKED).problem(), None);
    assert_eq!(host.from(PARTNER).reply("jane", OK).retries, 0, "deferred mail keeps its time");
}

#[test]
fn a_rejection_for_spf_is_a_problem_until_that_message_ends() {
    let mut host = Host::new();
    host.reply("jane", SPF).reply("joe", OK).wait(1).reply("joe", OK).wait(600);
    assert_eq!((host.problem(), host.retries), (Some((RejectsRelay, true)), 0));
    assert_eq!(host.reply("jane", OK).problem(), None);
}

#[test]
fn a_rejection_for_spf_hides_no_block() {
    let mut host = Host::new();
    host.reply("jane", SPF).wait(1).reply("joe", BLOCKED).wait(1);
    assert_eq!(host.problem(), Some((RejectsRelay, false)));
    assert_eq!(host.reply("jim", OK).retries, 1);
    assert_eq!(host.reply("joe", OK).problem(), Some((RejectsRelay, true)));
}

#[test]
fn the_first_delivery_retries_the_waiting_mail_but_ends_no_incident() {
    for (reply, kind) in [(BLOCKED, RejectsRelay), (FULL_DISK, RejectsRecipients)] {
        let mut host = Host::new();
        host.reply_three("user", reply).wait(1).reply_three("user", reply);
        assert_eq!(host.problem(), Some((kind, false)));
        assert_eq!(host.reply("postmaster", OK).reply("abuse", OK).retries, 0);
        host.reply("jane", OK).reply("user1", reply).reply("user2", OK).reply("user3", OK);
        assert_eq!((host.problem(), host.retries), (Some((kind, true)), 1));
        assert_eq!(host.reply("user1", "550 5.2.2 Mailbox full").problem(), None);
    }
}

#[test]
fn an_outage_goes_on_if_the_server_returns_only_to_refuse_the_waiting_mail() {
    let mut host = Host { standing: Standing::Primary, ..Host::new() };
    let (since, reply) = (host.wait(1).now, "connection refused".to_owned());
    host.wait(9).reported =
        Some(ServerProblem { kind: ProblemKind::Down, since, is_partial: false, reply });
    host.from(Some("stranger.test")).reply("guess", "554 5.7.1 Relay access denied");
    assert_eq!(host.problem(), Some((RejectsRelay, false)));
}

#[test]
fn mail_that_has_moved_keeps_the_problem_until_the_next_host_can_report_it() {
    let mut host = Host::new();
    let start = host.reply("jane", SPF).now;
    let is_open = [(9, true), (9, false), (10, false)].map(|(minutes, is_queued)| {
        host.outcomes.prune(|_| is_queued, MINUTE, start + MINUTE * minutes);
        host.outcomes.is_undecided()
    });
    assert_eq!(is_open, [true, true, false]);
}

#[test]
fn three_slow_messages_in_a_row_are_a_problem() {
    let mut host = Host { took: Duration::from_secs(40), ..Host::new() };
    assert_eq!(host.wait(1).reply("jane", OK).wait(1).reply("jane", OK).problem(), None);
    assert_eq!(host.reply("jane", OK).problem(), Some((ProblemKind::Slow, false)));
    host.took = Duration::from_secs(1);
    assert_eq!(host.reply("jane", OK).problem(), None);
}
