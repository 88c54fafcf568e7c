//! Tracks whether the server of a domain accepts mail from this relay. This module does no I/O.
//!
//! Strangers choose most messages, and a server is right to reject theirs, with any words. So a
//! rejection counts against the server only with evidence that a stranger does not choose: the
//! server has also refused the control envelope, or it rejects senders that it used to accept.
//! Nothing here delays a first attempt.

use std::collections::VecDeque;
use std::time::Duration;

use mxfleet_base::smtp::{Address, Failure, Stage};
use mxfleet_cluster::{ServerProblem, UnixTime};
use mxfleet_spool::EntryId;

use super::recipients::{Observation, problem_kind};
use super::streak::Streak;
use crate::verdict::{ControlOutcome, DeferralScope, Verdict, blames_relay};

/// The number of different senders that a server must reject before it seems to reject everybody.
/// With fewer, a few unwanted messages in a row would look the same.
const REJECTED_SENDERS_MIN: usize = 5;
/// The number of recently accepted senders that are remembered for each domain. Their hashes take 1
/// KiB.
const CORRESPONDENTS_MAX: usize = 256;

/// What the earlier replies of a server mean for its rejection of a message.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RejectionContext {
    /// Since when the server's replies are remembered; `None` if no reply is.
    pub(crate) watched_since: Option<UnixTime>,
    /// When the server last accepted a message.
    pub(crate) accepted_at: UnixTime,
    /// Whether a rejection is suspicious, because the server used to accept this sender, or seems
    /// to reject everybody.
    pub(crate) is_suspect: bool,
    /// Whether the server refuses every envelope, or did so when the connection was opened.
    pub(crate) was_blocking: bool,
}

/// The senders that a server has accepted, and its rejections since the last delivery.
#[derive(Debug, Default)]
pub(super) struct RelayHistory {
    accepted_at: UnixTime,
    /// When the server last accepted a message or a control envelope after it had seemed to reject
    /// everybody.
    repaired_at: UnixTime,
    /// The hashes of the senders whose mail the server has accepted, the newest last.
    correspondents: VecDeque<u32>,
    rejections: Option<Rejections>,
    /// The early retries that probe a rejecting server: when they began, when the next is due, and
    /// which message is used.
    probes: Option<(UnixTime, UnixTime, EntryId)>,
}

/// Rejections of mail that is probably no junk, since the last delivery.
#[derive(Debug)]
struct Rejections {
    senders: Streak,
    evidence: Evidence,
}

/// How strongly a rejection indicates that the server rejects this relay, the weakest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Evidence {
    /// The sender is authentic, but so are many senders of spam.
    Weak,
    /// Such rejections are an incident once they concern [`REJECTED_SENDERS_MIN`] different
    /// senders.
    Strong,
    /// A single such rejection is an incident.
    Proof,
}

impl RelayHistory {
    pub(super) fn record(&mut self, seen: &Observation<'_>, now: UnixTime) {
        if seen.control == Some(ControlOutcome::Accepted) && self.refuses_envelopes() {
            self.repaired_at = now;
        }
        self.rejections
            .take_if(|all| all.senders.is_ended_by(seen.verdict, seen.control, seen.earlier));
        let (scope, failure) = match seen.verdict {
            // A delivery to the postmaster proves nothing, because many servers exempt that address
            // from all checks.
            Verdict::Delivered { .. } if seen.recipient.is_postmaster() => return,
            Verdict::Delivered { .. } => return self.record_delivery(seen.sender, now),
            Verdict::Retry { scope, failure } => (*scope, failure),
            Verdict::Fail { .. } => return,
        };
        let Some(found) = self.evidence(seen, scope, failure) else { return };
        let (before, evidence) = self.rejections.take().map(|it| (it.senders, it.evidence)).unzip();
        let senders = Streak::extend(before, seen.sender.map_or("", Address::as_str), failure, now);
        self.rejections =
            Some(Rejections { senders, evidence: evidence.map_or(found, |it| it.max(found)) });
    }

    fn record_delivery(&mut self, sender: Option<&Address>, now: UnixTime) {
        if self.rejects_everybody() {
            self.repaired_at = now;
        }
        (self.accepted_at, self.rejections, self.probes) = (now, None, None);
        if let Some(sender) = sender.map(hash) {
            self.correspondents.retain(|known| *known != sender);
            if self.correspondents.len() == CORRESPONDENTS_MAX {
                self.correspondents.pop_front();
            }
            self.correspondents.push_back(sender);
        }
    }

    /// Returns how strongly a deferral indicates that the server rejects this relay; `None` if the
    /// deferral is no rejection, or the message may well be junk.
    fn evidence(
        &self,
        seen: &Observation<'_>,
        scope: DeferralScope,
        why: &Failure,
    ) -> Option<Evidence> {
        let (is_known, is_named) = (self.has_accepted(seen.sender), blames_relay(why));
        match scope {
            // Only authenticated mail is proof: if DNS failed on this host, a message waits
            // although it may be forged.
            DeferralScope::Authentication => seen.is_reputable.then_some(Evidence::Proof),
            DeferralScope::Relay | DeferralScope::Unclear => match seen.control {
                Some(ControlOutcome::Refused) => Some(Evidence::Proof),
                Some(ControlOutcome::Accepted) => None,
                // The rejection of a previously accepted sender is no proof without authentication,
                // because anybody can forge the address.
                _ if !seen.is_reputable => is_known.then_some(Evidence::Strong),
                _ if is_known && is_named && why.stage >= Stage::Data => Some(Evidence::Proof),
                _ if is_known || is_named => Some(Evidence::Strong),
                // For a new domain, or after a restart, no accepted senders are known yet, so a
                // rejected retry counts instead.
                _ if self.correspondents.is_empty() && seen.is_overdue => Some(Evidence::Strong),
                _ => Some(Evidence::Weak),
            },
            DeferralScope::Recipient
            | DeferralScope::Message
            | DeferralScope::Unconfirmed
            | DeferralScope::Unsupported
            | DeferralScope::Client => None,
        }
    }

    /// Returns whether the server has lately accepted mail from this sender.
    pub(super) fn has_accepted(&self, sender: Option<&Address>) -> bool {
        sender.is_some_and(|sender| self.correspondents.contains(&hash(sender)))
    }

    /// Returns what a rejection of `sender` would mean, on a connection that was opened at
    /// `connected_at`.
    pub(super) fn rejection_context(
        &self,
        sender: Option<&Address>,
        connected_at: UnixTime,
    ) -> RejectionContext {
        // A connection from before the server's repair may still be rejected, because servers keep
        // their old configuration for open sessions.
        let is_outdated = connected_at < self.repaired_at;
        RejectionContext {
            watched_since: None,
            accepted_at: if is_outdated { UnixTime::EPOCH } else { self.accepted_at },
            is_suspect: is_outdated || self.has_accepted(sender) || self.rejects_everybody(),
            was_blocking: is_outdated || self.refuses_envelopes(),
        }
    }

    fn refuses_envelopes(&self) -> bool {
        self.rejects_everybody()
            && self.rejections.as_ref().is_some_and(|all| all.senders.last.stage < Stage::Data)
    }

    fn rejects_everybody(&self) -> bool {
        self.rejections.as_ref().is_some_and(|all| {
            all.evidence == Evidence::Proof || all.senders.count() >= REJECTED_SENDERS_MIN
        })
    }

    /// Returns the problem to report, if there is enough evidence that the server rejects this
    /// relay.
    pub(super) fn problem(&self) -> Option<ServerProblem> {
        let Rejections { senders, evidence, .. } = self.rejections.as_ref()?;
        let is_certain = match evidence {
            Evidence::Weak => false,
            Evidence::Strong => senders.count() >= REJECTED_SENDERS_MIN,
            Evidence::Proof => true,
        };
        is_certain.then(|| senders.problem(problem_kind(&senders.last)))
    }

    /// Tries to make `id` the one message that is retried early while the server rejects everybody,
    /// so that a repair is noticed. Returns the pause, which is half of the time since the first
    /// probe, within the bounds; `None` if another message is the probe.
    pub(super) fn claim_probe(
        &mut self,
        id: EntryId,
        (least, most): (Duration, Duration),
        now: UnixTime,
    ) -> Option<Duration> {
        let (since, due, prober) = self.probes.get_or_insert((now, now, id));
        let pause = ((now - *since) / 2).max(least).min(most);
        // A message remains the probe if it is retried before it is due, as by `queue retry`.
        (*due <= now || *prober == id).then(|| {
            (*due, *prober) = (now + pause, id);
            pause
        })
    }

    /// Forgets the rejections if there has been none since `oldest`.
    pub(super) fn forget_before(&mut self, oldest: UnixTime) {
        self.rejections.take_if(|all| all.senders.last_at <= oldest);
    }

    pub(super) fn forget_rejections(&mut self) {
        self.rejections = None;
    }
}

fn hash(sender: &Address) -> u32 {
    crc32fast::hash(sender.canonical().as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_probe_that_is_retried_early_stays_the_only_probe() {
        let (mut history, pause) = (RelayHistory::default(), Duration::from_secs(5));
        let claims = [(1, 0), (2, 1000), (1, 1000), (2, 5000), (2, 6000)].map(|(id, ms)| {
            let (id, now) = (EntryId::new(id, 1).unwrap(), UnixTime::from_ms(ms));
            history.claim_probe(id, (pause, pause), now).is_some()
        });
        assert_eq!(claims, [true, false, true, false, true]);
    }
}
