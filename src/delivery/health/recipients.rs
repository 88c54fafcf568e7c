//! Detects servers that answer, but refuse good mail or are very slow. This module does no I/O.
//!
//! Strangers choose most messages, and a server is right to refuse theirs, with any words. So what
//! a server does only with junk does not count.

use std::time::Duration;

use mxfleet_base::smtp::{Address, Failure, Stage};
use mxfleet_spool::EntryId;
use mxfleet_state::incidents::{Finding, ProblemKind, ServerProblem};
use mxfleet_util::UnixTime;

use super::streak::{Evidence, Streak};
use super::symptom::Symptom;
use crate::verdict::{Reason, Verdict};

/// A server counts as working if it has accepted a message within this time.
const RECENT_DELIVERY_WINDOW: Duration = Duration::from_hours(1);
/// The number of slow deliveries in a row after which a server counts as slow.
const SLOW_DELIVERIES_MIN: u32 = 3;
/// A delivery is slow if it takes this long, plus the time to transmit its text.
const SLOW_DELIVERY_AFTER: Duration = Duration::from_secs(30);
/// The lowest transfer rate that is not counted against the server, in bytes per second.
const BYTES_PER_SECOND_MIN: u64 = 64 << 10;

/// The result of an attempt for one recipient.
#[derive(Debug, Clone, Copy)]
pub struct Observation<'a> {
    /// The queue ID of the message, and the index of the recipient in its envelope.
    pub key: (EntryId, u32),
    /// Whether SPF or DKIM confirms the message, and it is not marked as spam.
    pub is_reputable: bool,
    pub recipient: &'a Address,
    /// Whether the recipient is valid, as far as the fleet knows.
    pub is_valid: bool,
    /// What the server's reply means for the recipient.
    pub verdict: &'a Verdict,
    /// The problem that the verdict points to if the message is no junk.
    pub symptom: Option<Symptom>,
    /// The problems that hosts of the fleet have reported for the domain.
    pub reported: &'a [ProblemKind],
    /// How long the message has been in the queue.
    pub age: Duration,
    /// The size of the message.
    pub bytes: u64,
    /// How long the connection and the transaction took.
    pub took: Duration,
}

impl Observation<'_> {
    /// Returns the symptom, as far as it counts for this message and recipient.
    fn counted_symptom(&self, failure: &Failure) -> Option<Symptom> {
        let symptom = self.symptom?;
        let may_be_guess =
            failure.stage == Stage::Rcpt && !self.is_valid && symptom.fits_unknown_recipient;
        let evidence = match (self.verdict, symptom.evidence) {
            (_, Evidence::Authentication) if self.is_reputable => Evidence::Authentication,
            _ if may_be_guess => return None,
            (Verdict::Fail { reason: Reason::UnknownUser, .. }, evidence) => evidence,
            (_, evidence) if self.is_reputable || failure.stage < Stage::Mail => evidence,
            (_, Evidence::Relay) => Evidence::Weak,
            (_, Evidence::Weak | Evidence::Recipients | Evidence::Authentication) => return None,
        };
        Some(Symptom { evidence, ..symptom })
    }
}

/// A server's refusals and slow deliveries since it last worked normally.
#[derive(Debug, Clone, Default)]
pub(super) struct RecipientHistory {
    /// When the server last accepted a message.
    pub(super) accepted_at: Option<UnixTime>,
    refused: Option<Streak>,
    /// The rejections for SPF or DMARC. They may go on for days, and must not hide other refusals.
    unauthenticated: Option<Streak>,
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
    /// Records the result of an attempt for one recipient. Returns whether it is the first delivery
    /// after refusals of all mail, so that the waiting mail should be retried.
    pub(super) fn record(&mut self, seen: &Observation<'_>, now: UnixTime) -> bool {
        let is_repaired = seen.verdict.failure().is_none() && self.record_delivery(seen, now);
        let evidence = self.record_refusal(seen, now);
        let is_authentication = evidence == Some(Evidence::Authentication);
        let renewed = [evidence.is_some() && !is_authentication, is_authentication];
        for (streak, _) in self.slots().into_iter().zip(renewed).filter(|(_, is_own)| !is_own) {
            // A streak ends with the last recipient that has waited for it, even without a
            // delivery: a backup MX may get nothing but junk for days.
            streak.take_if(|it| it.waiting.remove(&seen.key).is_some() && it.waiting.is_empty());
        }
        is_repaired
    }

    /// Returns the streaks, the more serious one first.
    pub(super) fn streaks(&self) -> impl Iterator<Item = &Streak> {
        self.refused.iter().chain(&self.unauthenticated)
    }

    pub(super) fn has_streak(&self) -> bool {
        self.slow.is_some() || self.streaks().next().is_some()
    }

    /// Returns the places of both streaks, so that they can be ended.
    pub(super) fn slots(&mut self) -> [&mut Option<Streak>; 2] {
        [&mut self.refused, &mut self.unauthenticated]
    }

    fn record_delivery(&mut self, seen: &Observation<'_>, now: UnixTime) -> bool {
        if seen.recipient.is_usually_exempt() {
            return false;
        }
        self.accepted_at = Some(now);
        self.record_duration(seen, now);
        let Some(streak) = &mut self.refused else { return false };
        streak.is_reported |= seen.reported.contains(&streak.kind);
        let lasts = streak.is_reported && !streak.waiting.is_empty();
        // Deferred mail keeps its retry times unless there was an incident, as with Postfix.
        let is_block = streak.kind == ProblemKind::RejectsRelay && streak.is_reported;
        let is_repaired =
            !streak.is_partial && (lasts || is_block || streak.evidence == Evidence::Relay);
        streak.is_partial = true;
        self.refused.take_if(|_| !lasts);
        is_repaired
    }

    /// Adds a refusal to its streak, and returns its evidence; `None` if the result does not count.
    fn record_refusal(&mut self, seen: &Observation<'_>, now: UnixTime) -> Option<Evidence> {
        let failure = seen.verdict.failure()?;
        let Symptom { kind, evidence, .. } = seen.counted_symptom(failure)?;
        let slot = match evidence {
            Evidence::Authentication => &mut self.unauthenticated,
            Evidence::Weak | Evidence::Recipients | Evidence::Relay => &mut self.refused,
        };
        slot.take_if(|old| old.evidence < evidence && old.waiting.is_empty());
        let streak = slot.get_or_insert_with(|| Streak::new(kind, failure.clone(), now));
        // Junk must not make a short fault look like a long one.
        if evidence < streak.evidence {
            return None;
        }
        streak.is_partial &= evidence == streak.evidence;
        (streak.kind, streak.evidence, streak.last_at) = (kind, evidence, now);
        streak.last.clone_from(failure);
        // Deferred mail that has moved here must keep its incident open. A rejection soon opens one
        // by itself.
        streak.is_reported |= evidence == Evidence::Recipients && seen.reported.contains(&kind);
        streak.add_recipient(seen.recipient.as_str());
        if evidence == Evidence::Authentication {
            // Such a server accepts other senders. The problem is as old as the message, also on a
            // host that has just received it from another, or has restarted.
            (streak.is_partial, streak.since) = (true, streak.since.min(now - seen.age));
        }
        match seen.verdict.scope() {
            Some(_) if evidence > Evidence::Weak => streak.add_waiting(seen.key, now),
            Some(_) | None => _ = streak.waiting.remove(&seen.key),
        }
        Some(evidence)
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
        if let Some(streak) = self.streaks().find(|it| it.is_problem(after, is_frozen, now)) {
            return Some(streak.problem());
        }
        let slow =
            self.slow.filter(|it| it.count >= SLOW_DELIVERIES_MIN && now >= it.since + after)?;
        let reply = format!("the last message took {} seconds", slow.last.as_secs());
        Some(ServerProblem { kind: ProblemKind::Slow, since: slow.since, is_partial: false, reply })
    }
}

#[cfg(test)]
mod tests;
