//! Detects servers that answer, but do not take good mail or are very slow. This module does no I/O.
//!
//! A server has a problem if it refuses credible mail, and accepts none. It does not matter whether
//! that mail waits or fails, at which stage, or in which words; `symptom.rs` has the exceptions.
//! Strangers choose most messages, and a server is right to refuse theirs. So a refusal weighs most
//! if the server has accepted that sender before.
//!
//! **Invariant:** a problem that was reported lasts while mail waits for it. The delivery of other
//! mail only makes it partial.

use std::collections::VecDeque;
use std::time::Duration;

use mxfleet_base::smtp::{Address, Failure, Reply, Stage};
use mxfleet_spool::EntryId;
use mxfleet_state::incidents::{Finding, ProblemKind, ServerProblem};
use mxfleet_util::UnixTime;

use super::streak::{LastReply, Refusal, Streak, Weight};
use super::symptom::Symptom;
use super::{FORGET_AFTER, hash};
use crate::verdict::{DeferralScope, RejectionGrounds, Verdict};

/// A server counts as working if it has accepted a message within this time.
const RECENT_DELIVERY_WINDOW: Duration = Duration::from_hours(1);
/// The most senders that are remembered for a domain, in 1 KiB. The most recent ones stay.
const SENDERS_MAX: usize = 128;
/// The number of slow deliveries in a row after which a server counts as slow.
const SLOW_DELIVERIES_MIN: u32 = 3;
/// A delivery is slow if it takes this long, plus the time to transmit its text.
const SLOW_DELIVERY_AFTER: Duration = Duration::from_secs(30);
/// The lowest transfer rate that is not counted against the server, in bytes per second.
const BYTES_PER_SECOND_MIN: u64 = 64 << 10;
/// The number of refused mailboxes that is no coincidence. A smaller domain needs fewer.
pub(crate) const MAILBOXES_ENOUGH: usize = 3;

/// What the fleet knows about the server of a domain, apart from its problems.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// It has never accepted mail.
    Untried,
    Proven,
    /// The fleet is its backup MX, and gets little but junk while it works.
    Primary,
}

/// The result of an attempt for one recipient.
#[derive(Debug, Clone, Copy)]
pub struct Observation<'a> {
    /// The queue ID of the message, and the index of the recipient in its envelope.
    pub key: (EntryId, u32),
    /// The domain that vouches for the message; `None` if it is not reputable.
    pub sender: Option<&'a str>,
    pub recipient: &'a Address,
    /// Whether the recipient is listed, or has received mail before.
    pub is_known: bool,
    /// What the server's reply means for the recipient.
    pub verdict: &'a Verdict,
    pub symptom: Option<Symptom>,
    pub standing: Standing,
    /// How many mailboxes the domain is known to have, counted up to `MAILBOXES_ENOUGH`.
    pub mailboxes: usize,
    /// The problem that a host of the fleet has reported for the domain.
    pub reported: Option<&'a ServerProblem>,
    /// How long the message has been in the queue.
    pub age: Duration,
    /// The size of the message.
    pub bytes: u64,
    /// How long the connection and the transaction took.
    pub took: Duration,
}

/// What has become of the mail for one server.
#[derive(Debug, Clone, Default)]
pub(super) struct Outcomes {
    /// When the server last accepted a message.
    pub(super) accepted_at: Option<UnixTime>,
    accepted: Option<EntryId>,
    /// The hashes of the senders that the server has accepted, the most recent first.
    senders: VecDeque<u64>,
    /// The refusals since the last delivery.
    all_mail: Streak,
    /// The waiting mail that the delivery of other mail does not excuse.
    some_mail: Streak,
    /// Since when each delivery was slow, and their number.
    slow: Option<(UnixTime, u32)>,
}

impl Outcomes {
    /// Records the result of an attempt for one recipient. Returns whether it is the first delivery
    /// after a problem, so that the waiting mail should be retried.
    pub(super) fn record(&mut self, seen: &Observation<'_>, now: UnixTime) -> bool {
        let earlier = self.streaks_mut().map(|it| it.refusals.remove(&seen.key).map(|it| it.since));
        match (seen.verdict.failure(), seen.symptom) {
            (None, _) => return self.record_delivery(seen, now),
            (Some(failure), Some(symptom)) if seen.sender.is_some() || is_blocked(seen.verdict) => {
                self.record_refusal(seen, (failure, symptom), earlier, now);
            }
            (Some(_), _) => {}
        }
        false
    }

    fn record_delivery(&mut self, seen: &Observation<'_>, now: UnixTime) -> bool {
        if seen.recipient.is_usually_exempt() {
            return false;
        }
        (self.accepted_at, self.accepted) = (Some(now), Some(seen.key.0));
        if let Some(sender) = seen.sender.filter(|sender| !sender.is_empty()).map(hash) {
            self.senders.retain(|known| *known != sender);
            self.senders.truncate(SENDERS_MAX - 1);
            self.senders.push_front(sender);
        }
        let usual = SLOW_DELIVERY_AFTER + Duration::from_secs(seen.bytes / BYTES_PER_SECOND_MIN);
        let (since, count) = self.slow.unwrap_or((now - seen.took, 0));
        self.slow = (seen.took >= usual).then_some((since, count + 1));

        let ended = std::mem::take(&mut self.all_mail);
        let (Some(_), Some(last)) = (ended.problem(Duration::ZERO, now), &ended.last) else {
            return false;
        };
        for (key, refusal) in ended.refusals.iter().filter(|(_, it)| it.waits) {
            if let Some(reported) = seen.reported {
                self.keep_waiting(*key, Refusal { since: reported.since, ..*refusal }, last);
            }
        }
        // Deferred mail keeps its retry times unless there was an incident, as with Postfix.
        seen.reported.is_some() || (last.until.is_none() && ended.waiting().next().is_some())
    }

    /// `earlier` is since when the recipient has been in each of the streaks.
    fn record_refusal(
        &mut self,
        seen: &Observation<'_>,
        (failure, symptom): (&Failure, Symptom),
        [in_all_mail, in_some_mail]: [Option<UnixTime>; 2],
        now: UnixTime,
    ) {
        let (waits, reported) = (seen.verdict.scope().is_some(), seen.reported.map(|it| it.since));
        // Without a delivery, this is the problem that the fleet knows, with another face.
        let continued = seen.reported.filter(|it| !it.is_partial).map(|it| it.since);
        let continued = continued.filter(|since| self.accepted_at < Some(*since));
        let is_untried = seen.standing == Standing::Untried && self.accepted_at.is_none();
        let is_credible = seen.sender.is_some_and(|sender| self.senders.contains(&hash(sender)))
            || continued.is_some()
            || is_untried
            // Nobody gets a bounce for mail that waits, so only a working server is excused.
            || (waits && (reported.is_some() || self.works_at(now).is_none()));
        let (weight, suspect) = match (seen.sender, is_credible) {
            (Some(sender), true) => weigh(seen, failure.stage, symptom.grounds, sender, is_untried),
            (Some(sender), false) => weigh_stranger(seen, sender),
            (None, true) => weigh_mailbox(seen, is_untried),
            (None, false) => (Weight::Nothing, 0),
        };
        let since = continued.or(in_all_mail).unwrap_or(now);
        let refusal = Refusal { since, weight, suspect, waits, seen_at: now };
        let reply = LastReply {
            problem: ServerProblem {
                kind: symptom.kind,
                since,
                is_partial: false,
                reply: failure.to_string(),
            },
            until: (failure.status.0 != 5).then_some(now),
            is_of_stranger: !is_credible,
        };
        // A server that checks SPF behind us accepts other senders. That problem is as old as the
        // message, also on a host that has just received it from another, or has restarted.
        let is_spf = seen.verdict.scope() == Some(DeferralScope::Authentication);
        let partial = in_some_mail.or(is_spf.then(|| now - seen.age));
        if let Some(since) = partial.or(reported.filter(|_| continued.is_none())).filter(|_| waits)
        {
            self.keep_waiting(seen.key, Refusal { since, ..refusal }, &reply);
        }
        // A server that has accepted this message for others only objects to the recipient.
        if partial.is_none() && (waits || self.accepted != Some(seen.key.0)) {
            self.all_mail.add(seen.key, refusal, &reply);
        }
    }

    fn keep_waiting(&mut self, key: (EntryId, u32), refusal: Refusal, reply: &LastReply) {
        let mut reply = LastReply { is_of_stranger: false, ..reply.clone() };
        reply.problem.is_partial = true;
        self.some_mail.add(key, Refusal { weight: Weight::Full, ..refusal }, &reply);
    }

    /// Returns the streaks, the more serious one first.
    pub(super) fn streaks(&self) -> impl Iterator<Item = &Streak> {
        [&self.all_mail, &self.some_mail].into_iter().filter(|it| !it.refusals.is_empty())
    }

    pub(super) fn streaks_mut(&mut self) -> [&mut Streak; 2] {
        [&mut self.all_mail, &mut self.some_mail]
    }

    /// Returns whether the finding may change with time alone.
    pub(super) fn is_undecided(&self) -> bool {
        self.slow.is_some() || self.streaks().next().is_some()
    }

    /// Forgets old failures, and the waiting mail that has left the queue at least `after` ago.
    /// Until then, a host to which it has moved has time to report the same problem.
    pub(super) fn prune(
        &mut self,
        is_queued: impl Fn(EntryId) -> bool,
        after: Duration,
        now: UnixTime,
    ) {
        for streak in self.streaks_mut() {
            streak.refusals.retain(|(id, _), refusal| {
                if refusal.waits && is_queued(*id) {
                    refusal.seen_at = now;
                }
                now < refusal.seen_at + if refusal.waits { after } else { FORGET_AFTER }
            });
        }
    }

    fn works_at(&self, now: UnixTime) -> Option<UnixTime> {
        self.accepted_at.filter(|at| now < *at + RECENT_DELIVERY_WINDOW)
    }

    /// Returns the server's problem if that has lasted for `after`, or else that it has worked
    /// recently; `None` if neither is known.
    pub(super) fn finding(&self, after: Duration, now: UnixTime) -> Option<Finding> {
        let slow = || {
            let (since, count) = self.slow?;
            let reply = format!("{count} messages in a row took more than 30 seconds each");
            let problem =
                ServerProblem { kind: ProblemKind::Slow, since, is_partial: false, reply };
            (count >= SLOW_DELIVERIES_MIN && now >= since + after).then_some(problem)
        };
        let problem = self.streaks().find_map(|it| it.problem(after, now)).or_else(slow);
        problem.map(Finding::Fails).or(self.works_at(now).map(|at| Finding::Works { at }))
    }
}

/// Returns whether a recipient waits although the server has rejected it (rule 4). That makes mail
/// credible even if nobody vouches for it, because the recipient is known.
pub(crate) fn is_blocked(verdict: &Verdict) -> bool {
    let reply = verdict.failure().and_then(|failure| failure.reply.as_ref());
    verdict.scope() == Some(DeferralScope::Relay) && reply.is_some_and(Reply::is_permanent)
}

/// Returns the weight of a refusal of credible mail, and what else than the server could explain it.
fn weigh(
    seen: &Observation<'_>,
    stage: Stage,
    grounds: RejectionGrounds,
    sender: &str,
    is_untried: bool,
) -> (Weight, u64) {
    let (mailbox, waits) = (weigh_mailbox(seen, is_untried), seen.verdict.scope().is_some());
    match grounds {
        RejectionGrounds::Sender => (Weight::Third, hash(sender)),
        RejectionGrounds::Recipient => mailbox,
        _ if waits && is_untried => (Weight::Full, 0),
        // Servers turn mailboxes that do not exist away with any words.
        RejectionGrounds::Unclear if stage == Stage::Rcpt && !seen.is_known => mailbox,
        _ if waits => (Weight::Full, 0),
        _ => (Weight::Third, hash(seen.key.0)),
    }
}

/// Returns the weight of a refusal that the mailbox could explain. That is an excuse only while mail
/// may arrive for other mailboxes.
fn weigh_mailbox(seen: &Observation<'_>, is_untried: bool) -> (Weight, u64) {
    let recipient = hash(seen.recipient.as_str());
    match seen.mailboxes {
        count if is_untried || (count == 1 && seen.is_known) => (Weight::Third, hash(seen.key)),
        2 if seen.is_known => (Weight::Half, recipient),
        _ => (Weight::Third, recipient),
    }
}

/// Returns the weight of a refusal of a stranger's mail, and the stranger. Anybody can make up
/// subdomains, so they count as one.
fn weigh_stranger(seen: &Observation<'_>, sender: &str) -> (Weight, u64) {
    let counts = seen.is_known && seen.standing != Standing::Primary;
    let site = Vec::from_iter(sender.rsplit('.').take(2));
    (if counts { Weight::Tenth } else { Weight::Nothing }, hash(site))
}

#[cfg(test)]
mod tests;
