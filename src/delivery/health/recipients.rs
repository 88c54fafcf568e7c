//! Detects servers that answer, but accept no recipient or are very slow. This module does no I/O.
//!
//! Most mail has unknown recipients, and much of the rest is greylisted, deferred because of its
//! content, or for full mailboxes. None of that counts, and neither does what a server does only
//! with junk. What counts is reset by the next accepted message.

use std::time::Duration;

use mxfleet_base::smtp::{Address, Cause, Enhanced, Failure, FailureKind, Stage};
use mxfleet_cluster::{Finding, ProblemKind, ServerProblem, UnixTime};

use super::streak::Streak;
use crate::verdict::{
    ControlOutcome, DeferralScope, Reason, RejectionClass, RejectionGrounds, Verdict,
    classify_deferral, is_setup_problem, mentions_greylisting,
};

/// The number of different recipients that a server must refuse before the problem is taken to
/// concern all recipients.
const RECIPIENTS_MIN: usize = 3;
/// The factors by which deferrals must last longer than usual to be a problem, if they concern only
/// one recipient or only two. A single message may be the cause.
const FEW_RECIPIENTS_WAIT_FACTORS: [u32; 2] = [15, 5];
/// How long after the last refusal a server's refusals are forgotten. Messages are retried more
/// often than this.
const REFUSAL_LIFETIME: Duration = Duration::from_hours(2);
/// A server counts as working if it has accepted a message within this time.
const RECENT_DELIVERY_WINDOW: Duration = Duration::from_hours(1);
/// Greylisting ends within this time.
const GREYLISTING_DELAY_MAX: Duration = Duration::from_mins(15);
/// The number of slow deliveries in a row after which a server counts as slow.
const SLOW_DELIVERIES_MIN: u32 = 3;
/// A delivery is slow if it takes this long, plus the time to transmit its text.
const SLOW_DELIVERY_AFTER: Duration = Duration::from_secs(30);
/// The lowest transfer rate that is not counted against the server, in bytes per second.
const BYTES_PER_SECOND_MIN: u64 = 64 << 10;

/// The result of an attempt for one recipient.
#[derive(Debug, Clone, Copy)]
pub struct Observation<'a> {
    pub sender: Option<&'a Address>,
    /// Whether SPF or DKIM confirms the message, and it is not marked as spam.
    pub is_reputable: bool,
    pub recipient: &'a Address,
    /// Whether the recipient is valid, as far as the fleet knows.
    pub is_valid: bool,
    /// What the server's reply means for the recipient.
    pub verdict: &'a Verdict,
    /// How the server answered the control envelope, a neutral MAIL and RCPT that shows whether it
    /// refuses this relay.
    pub control: Option<ControlOutcome>,
    /// How the previous attempt for this recipient has failed.
    pub earlier: Option<(FailureKind, Enhanced)>,
    /// Whether this attempt is a retry and the fleet is the only MX. Other mail should then have
    /// been delivered meanwhile, whereas a backup MX may get nothing but junk.
    pub is_overdue: bool,
    /// How long the message has been in the queue.
    pub age: Duration,
    /// The size of the message.
    pub bytes: u64,
    /// How long the connection and the transaction took.
    pub took: Duration,
}

/// A server's refusals of recipients and slow deliveries since it last worked normally.
#[derive(Debug, Clone, Default)]
pub(super) struct RecipientHistory {
    /// When the server last accepted a message.
    accepted_at: Option<UnixTime>,
    /// The recipients that the server has refused since it last accepted a message, and what the
    /// last refusal means.
    refused: Option<(Streak, ProblemKind)>,
    slow: Option<SlowStreak>,
}

/// A series of slow deliveries, without a quick one in between.
#[derive(Debug, Clone, Copy)]
struct SlowStreak {
    since: UnixTime,
    count: u32,
    last: Duration,
}

impl RecipientHistory {
    /// Records the result of an attempt for one recipient. `is_credible` means that the message is
    /// probably not junk.
    pub(super) fn record(&mut self, seen: &Observation<'_>, is_credible: bool, now: UnixTime) {
        let Some(failure) = seen.verdict.failure() else {
            (self.accepted_at, self.refused) = (Some(now), None);
            return self.record_duration(seen, now);
        };
        self.refused
            .take_if(|(streak, _)| streak.is_ended_by(seen.verdict, seen.control, seen.earlier));
        if let Some(kind) = problem_from_refusal(seen, is_credible) {
            let before = self.refused.take().map(|(streak, _)| streak);
            self.refused =
                Some((Streak::extend(before, seen.recipient.as_str(), failure, now), kind));
        }
    }

    pub(super) fn forget_refusals(&mut self) {
        self.refused = None;
    }

    fn record_duration(&mut self, seen: &Observation<'_>, now: UnixTime) {
        if seen.took < SLOW_DELIVERY_AFTER + Duration::from_secs(seen.bytes / BYTES_PER_SECOND_MIN)
        {
            self.slow = None;
            return;
        }
        let slow = self.slow.get_or_insert(SlowStreak { since: now, count: 0, last: seen.took });
        slow.since = slow.since.min(now - seen.took);
        (slow.count, slow.last) = (slow.count + 1, seen.took);
    }

    /// Returns the server's problem if it has one, or else that it has worked recently; `None` if
    /// neither is known.
    pub(super) fn finding(
        &self,
        after: Duration,
        is_frozen: bool,
        now: UnixTime,
    ) -> Option<Finding> {
        let recent = self.accepted_at.filter(|at| now < *at + RECENT_DELIVERY_WINDOW);
        let works = recent.map(|at| Finding::Works { at });
        self.problem(after, is_frozen, now).map(Finding::Fails).or(works)
    }

    /// Returns the server's problem, if that has lasted for at least `after`. `is_frozen` means
    /// that the fleet knows that the server rejects valid recipients.
    fn problem(&self, after: Duration, is_frozen: bool, now: UnixTime) -> Option<ServerProblem> {
        let lasts = |since: UnixTime, times: u32| now >= since + after.saturating_mul(times);
        let is_lasting = |(refused, _): &&(Streak, ProblemKind)| {
            let times = match refused.count() {
                RECIPIENTS_MIN.. => Some(1),
                _ if refused.last.status.0 == 5 => is_frozen.then_some(1),
                count => Some(FEW_RECIPIENTS_WAIT_FACTORS[count.clamp(1, 2) - 1]),
            };
            now < refused.last_at + REFUSAL_LIFETIME
                && times.is_some_and(|times| lasts(refused.since, times))
        };
        if let Some((refused, kind)) = self.refused.as_ref().filter(is_lasting) {
            return Some(refused.problem(*kind));
        }
        let slow =
            self.slow.filter(|slow| slow.count >= SLOW_DELIVERIES_MIN && lasts(slow.since, 1))?;
        let reply = format!("the last message took {} seconds", slow.last.as_secs());
        Some(ServerProblem { kind: ProblemKind::Slow, since: slow.since, reply })
    }
}

/// Returns the problem that a refusal indicates, if the refusal is likely to concern all mail.
fn problem_from_refusal(seen: &Observation<'_>, is_credible: bool) -> Option<ProblemKind> {
    match seen.verdict {
        Verdict::Fail { reason: Reason::UnknownUser, .. } => {
            seen.is_valid.then_some(ProblemKind::RejectsRecipients)
        }
        Verdict::Retry { scope: DeferralScope::Client, .. } => None,
        // A failure before MAIL comes from a second connection for one message, and is ignored. The
        // schedule detects whether the server stays down.
        Verdict::Retry { failure, .. }
            if failure.stage < Stage::Mail && failure.cause.is_broken() =>
        {
            None
        }
        Verdict::Retry { failure, .. } => {
            suspected_problem(failure, seen.age).filter(|_| match seen.control {
                Some(control) => control == ControlOutcome::Refused,
                None => is_credible || failure.stage < Stage::Mail,
            })
        }
        Verdict::Fail { .. } | Verdict::Delivered { .. } => None,
    }
}

/// Returns the problem that the deferral of a message of this age would indicate if it concerned
/// all mail.
pub(crate) fn suspected_problem(failure: &Failure, age: Duration) -> Option<ProblemKind> {
    let Some(reply) = &failure.reply else {
        // If the reply to the final dot is garbled, the message has probably arrived.
        let has_arrived = failure.kind().is_unconfirmed() && failure.cause == Cause::Garbled;
        let is_broken = failure.cause.is_broken() && !has_arrived;
        let is_incompatible =
            failure.stage < Stage::Mail && matches!(failure.cause, Cause::Tls | Cause::Unsupported);
        return (is_broken || is_incompatible).then(|| problem_kind(failure));
    };
    if failure.ends_connection() && failure.stage < Stage::Data {
        return Some(problem_kind(failure));
    }
    // A deferral may be greylisting, unless its status is about the mail system (X.3.X) or the
    // network (X.4.X).
    let Enhanced(_, subject, detail) = failure.status;
    // Postfix denies relaying with 454 by default, and 4.7.25 is about our PTR record (RFC 7372).
    let found = classify_deferral(reply);
    let is_lasting = found.class == RejectionClass::RelayRejected
        && (is_setup_problem(reply) || (subject, detail) == (7, 25));
    let may_be_greylisting =
        (age < GREYLISTING_DELAY_MAX && !is_lasting) || mentions_greylisting(reply);
    if !reply.is_transient() || (may_be_greylisting && !matches!(subject, 3 | 4)) {
        return None;
    }
    let is_system = subject == 3 && detail != 4; // 4.3.4: the message is too large
    match (found.class, found.grounds) {
        (RejectionClass::RelayRejected, _) => Some(ProblemKind::RejectsRelay),
        (RejectionClass::UnknownUser, _) => None,
        // "Insufficient storage" may also be about a mailbox.
        (_, Some(RejectionGrounds::Message)) if !is_system => None,
        (RejectionClass::OtherPermanent | RejectionClass::Temporary, _) => {
            Some(ProblemKind::RejectsRecipients)
        }
    }
}

/// Classifies a failure that keeps all mail of a domain waiting. A server that answers only to
/// reject this relay is not down.
pub(crate) fn problem_kind(failure: &Failure) -> ProblemKind {
    match &failure.reply {
        None if failure.cause == Cause::Loop => ProblemKind::Loop,
        None if failure.cause == Cause::Forbidden => ProblemKind::Forbidden,
        None if matches!(failure.cause, Cause::Tls | Cause::Unsupported) => {
            ProblemKind::Incompatible
        }
        Some(reply)
            if reply.is_permanent()
                || classify_deferral(reply).class == RejectionClass::RelayRejected =>
        {
            ProblemKind::RejectsRelay
        }
        Some(_) | None => ProblemKind::Down,
    }
}

#[cfg(test)]
mod tests {
    use mxfleet_base::smtp::Reply;

    use super::*;
    use crate::verdict::{FailureContext, judge};

    const MINUTE: Duration = Duration::from_mins(1);

    fn address(local: &str) -> Address {
        Address::parse(&format!("{local}@acme.test"), false).unwrap()
    }

    fn observation<'a>(recipient: &'a Address, verdict: &'a Verdict) -> Observation<'a> {
        Observation {
            sender: None,
            is_reputable: true,
            recipient,
            is_valid: true,
            verdict,
            control: None,
            earlier: None,
            is_overdue: false,
            age: Duration::ZERO,
            bytes: 1000,
            took: Duration::from_millis(80),
        }
    }

    /// What happened, as `RECIPIENT REPLY`, one a minute. The problem after each.
    fn problems(replies: &[(&str, &str)], age: Duration) -> Vec<Option<ProblemKind>> {
        let mut health = RecipientHistory::default();
        let step = |(at, (recipient, reply)): (u64, &(&str, &str))| {
            let code = reply[..3].parse().unwrap();
            let (enhanced, text) = Enhanced::parse_prefix(&reply[4..]).unwrap();
            let reply = Reply { code, enhanced: Some(enhanced), lines: vec![text.to_owned()] };
            let verdict = match code {
                250 => Verdict::Delivered { reply },
                _ => judge(Failure::from_reply(Stage::Rcpt, reply), &FailureContext::NONE),
            };
            let is_valid = !recipient.starts_with("unknown");
            let recipient = &address(recipient);
            let seen = Observation { is_valid, age, ..observation(recipient, &verdict) };
            health.record(&seen, true, UnixTime::from_periods(at, MINUTE));
            health
                .problem(MINUTE, false, UnixTime::from_periods(at, MINUTE))
                .map(|problem| problem.kind)
        };
        (1..).zip(replies).map(step).collect()
    }

    const OK: (&str, &str) = ("jane", "250 2.0.0 taken");

    #[test]
    fn a_server_that_refuses_valid_recipients_only_has_a_problem() {
        let unknown = |who| (who, "550 5.1.1 User unknown");
        let attack = ["unknown1", "unknown2", "unknown3", "unknown4"].map(unknown);
        assert_eq!(problems(&attack, Duration::ZERO), [None; 4]);
        let broken = [OK, unknown("a"), unknown("b"), unknown("unknown"), unknown("c"), OK];
        let found = problems(&broken, Duration::ZERO);
        assert_eq!(found, [None, None, None, None, Some(ProblemKind::RejectsRecipients), None]);
        let one = [unknown("a"); 9];
        assert_eq!(problems(&one, Duration::ZERO), [None; 9], "a mailbox was removed");
    }

    #[test]
    fn a_broken_mail_system_is_a_problem_and_greylisting_is_not() {
        let all = |reply| ["a", "b", "c"].map(|who| (who, reply));
        let expected = |kind| [None, None, Some(kind)];
        let disk = all("452 4.3.1 Insufficient system storage");
        assert_eq!(problems(&disk, Duration::ZERO), expected(ProblemKind::RejectsRecipients));
        for reply in [
            "450 4.2.0 Greylisted, see http://postgrey.example",
            "451 4.7.1 Please try again later",
            "452 4.2.2 Mailbox full",
            "450 4.1.1 User unknown",
        ] {
            assert_eq!(problems(&all(reply), Duration::ZERO), [None; 3], "{reply}");
        }
        let blocked = all("450 4.7.1 Client host rejected: cannot find your hostname");
        assert_eq!(problems(&blocked, Duration::ZERO), [None; 3]);
        assert_eq!(problems(&blocked, GREYLISTING_DELAY_MAX), expected(ProblemKind::RejectsRelay));
        for reply in
            ["454 4.7.1 <a@acme.test>: Relay access denied", "450 4.7.25 Client host rejected"]
        {
            assert_eq!(problems(&all(reply), Duration::ZERO), expected(ProblemKind::RejectsRelay));
        }
        let greylisted = all("450 4.2.0 Greylisted");
        assert_eq!(problems(&greylisted, GREYLISTING_DELAY_MAX), [None; 3]);
    }

    #[test]
    fn a_short_outage_is_over_although_only_junk_follows() {
        let now = UnixTime::from_ms(1);
        let has_problem = |steps: &[(Stage, Option<ControlOutcome>)]| {
            let mut health = RecipientHistory::default();
            for &(stage, control) in steps {
                let failure = Failure::broken(stage, Cause::Closed, "lost connection");
                let verdict = judge(failure, &FailureContext::NONE);
                for recipient in ["a", "b", "c"].map(address) {
                    let seen = Observation { control, ..observation(&recipient, &verdict) };
                    health.record(&seen, false, now);
                }
            }
            health.problem(MINUTE, false, now + MINUTE).is_some()
        };
        let outage = (Stage::Rcpt, Some(ControlOutcome::Refused));
        assert!(has_problem(&[outage]));
        assert!(!has_problem(&[outage, (Stage::Rcpt, Some(ControlOutcome::Accepted))]));
        assert!(!has_problem(&[(Stage::Banner, None)]));
    }

    #[test]
    fn three_slow_messages_in_a_row_are_a_problem() {
        let mut health = RecipientHistory::default();
        let reply = Reply { code: 250, enhanced: None, lines: vec!["ok".to_owned()] };
        let verdict = Verdict::Delivered { reply };
        let mut accept = |at, seconds, bytes| {
            let took = Duration::from_secs(seconds);
            let recipient = address("jane");
            health.record(
                &Observation { bytes, took, ..observation(&recipient, &verdict) },
                true,
                at,
            );
            health.problem(MINUTE, false, at).map(|problem| (problem.kind, problem.since.ms()))
        };
        assert_eq!(accept(UnixTime::from_ms(100_000), 40, 1000), None);
        assert_eq!(accept(UnixTime::from_ms(150_000), 40, 1000), None);
        assert_eq!(accept(UnixTime::from_ms(190_000), 40, 1000), Some((ProblemKind::Slow, 60_000)));
        assert_eq!(
            accept(UnixTime::from_ms(260_000), 60, 50 << 20),
            None,
            "a large text takes its time"
        );
    }
}
