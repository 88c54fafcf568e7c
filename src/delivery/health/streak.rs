//! Tracks a server's refusals of credible mail, and decides when they are a problem. This module
//! does no I/O.
//!
//! **Invariant:** a problem that was reported lasts while mail waits for it. The delivery of other
//! mail only makes it partial.

use std::collections::BTreeMap;
use std::time::Duration;

use mxfleet_base::smtp::Failure;
use mxfleet_spool::EntryId;
use mxfleet_state::incidents::{ProblemKind, ServerProblem};
use mxfleet_util::UnixTime;

/// The number of different recipients that a server must refuse before the problem is taken to
/// concern all recipients.
const RECIPIENTS_MIN: usize = 3;
/// The factors by which deferrals must last longer than usual to be a problem, if they concern only
/// one recipient or only two. A single message may be the cause.
const FEW_RECIPIENTS_FACTORS: [u32; 2] = [15, 5];
/// The factor by which refusals with [`Evidence::Weak`] must last longer than usual.
const WEAK_EVIDENCE_FACTOR: u32 = 5;
/// How long after the last refusal a streak is forgotten if no mail waits.
const LIFETIME: Duration = Duration::from_hours(2);
/// The most waiting recipients that a streak remembers, in about 50 KiB. The newest stay, because
/// they expire last.
const WAITING_MAX: usize = 1000;

/// What a refusal shows about a server, the weakest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Evidence {
    /// Servers that work treat junk in the same way.
    Weak,
    /// The server has deferred reputable mail, or does not know a valid recipient.
    Recipients,
    /// The server has rejected reputable mail, and named this relay as the reason.
    Relay,
    /// The server has rejected mail for SPF or DMARC, although it has passed them here.
    Authentication,
}

/// The refusals since the last delivery, and the mail that waits because of them.
#[derive(Debug, Clone)]
pub(super) struct Streak {
    pub(super) since: UnixTime,
    pub(super) last_at: UnixTime,
    pub(super) last: Failure,
    pub(super) kind: ProblemKind,
    pub(super) evidence: Evidence,
    /// Whether the fleet has had an incident of this kind while the mail waited.
    pub(super) is_reported: bool,
    /// Whether the refusals concern only some mail.
    pub(super) is_partial: bool,
    /// The first few different recipients. One recipient may be the reason for all refusals.
    recipients: Vec<String>,
    /// The waiting recipients by queue ID and index, each with the time when it was last seen in
    /// the queue.
    pub(super) waiting: BTreeMap<(EntryId, u32), UnixTime>,
}

impl Streak {
    /// Begins a streak, to which the caller then adds its first refusal.
    pub(super) fn new(kind: ProblemKind, last: Failure, since: UnixTime) -> Self {
        Self {
            since,
            last_at: since,
            last,
            kind,
            evidence: Evidence::Weak,
            is_reported: false,
            is_partial: false,
            recipients: Vec::new(),
            waiting: BTreeMap::new(),
        }
    }

    pub(super) fn add_recipient(&mut self, recipient: &str) {
        let is_new = !self.recipients.iter().any(|known| known == recipient);
        if is_new && self.recipients.len() < RECIPIENTS_MIN {
            self.recipients.push(recipient.to_owned());
        }
    }

    pub(super) fn add_waiting(&mut self, key: (EntryId, u32), now: UnixTime) {
        self.waiting.insert(key, now);
        if self.waiting.len() > WAITING_MAX {
            self.waiting.pop_first();
        }
    }

    /// Forgets the messages that have left the queue at least `after` ago. Until then, a host to
    /// which they have moved has time to report the same problem.
    pub(super) fn forget_departed(
        &mut self,
        is_queued: impl Fn(EntryId) -> bool,
        after: Duration,
        now: UnixTime,
    ) {
        self.waiting.retain(|(id, _), seen_at| {
            if is_queued(*id) {
                *seen_at = now;
            }
            now < *seen_at + after
        });
    }

    /// Returns whether nothing is left that could make the streak a problem.
    pub(super) fn is_over(&self, now: UnixTime) -> bool {
        self.waiting.is_empty() && (self.is_partial || now >= self.last_at + LIFETIME)
    }

    /// Returns whether the refusals are a problem, which usually must last for `after`. `is_frozen`
    /// means that the fleet knows that the server rejects valid recipients.
    pub(super) fn is_problem(&self, after: Duration, is_frozen: bool, now: UnixTime) -> bool {
        let has_many = self.recipients.len() >= RECIPIENTS_MIN;
        let is_old = now >= self.since + after;
        // The time since the last refusal does not count, because the server may have recovered
        // long before the next retry.
        let spans = |factor: u32| self.last_at >= self.since + after.saturating_mul(factor);
        match self.evidence {
            _ if self.is_reported && !self.waiting.is_empty() => true,
            Evidence::Authentication | Evidence::Relay => is_old,
            Evidence::Recipients if self.last.status.0 == 5 => is_old && (has_many || is_frozen),
            Evidence::Recipients if has_many => spans(1),
            Evidence::Recipients => spans(FEW_RECIPIENTS_FACTORS[self.recipients.len().max(1) - 1]),
            Evidence::Weak => has_many && spans(WEAK_EVIDENCE_FACTOR),
        }
    }

    pub(super) fn problem(&self) -> ServerProblem {
        let Self { kind, since, is_partial, .. } = *self;
        ServerProblem { kind, since, is_partial, reply: self.last.to_string() }
    }
}
