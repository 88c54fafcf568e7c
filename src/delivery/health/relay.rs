//! Whether the server of a domain accepts mail from this relay. Pure.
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
use crate::verdict::{Control, Scope, Verdict, names_relay};

/// Different senders whose rejection means that everybody may be rejected. With fewer, a few
/// unwanted messages in a row would look like that.
const REJECTED_MIN: usize = 5;
/// The senders of a domain's latest deliveries that are remembered, in 1 KiB.
const CORRESPONDENTS_MAX: usize = 256;

/// What the earlier replies of a server mean for its rejection of a message.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Standing {
    /// Since when its replies are remembered; `None` if none is.
    pub(crate) watched_since: Option<UnixTime>,
    /// When it last accepted a message.
    pub(crate) accepted_at: UnixTime,
    /// It used to accept this sender, or seems to reject everybody.
    pub(crate) is_suspect: bool,
    /// It refuses every envelope, or did so when the connection was opened.
    pub(crate) was_blocking: bool,
}

/// What a server has accepted, and what it has rejected since.
#[derive(Debug, Default)]
pub(super) struct RelayHistory {
    accepted_at: UnixTime,
    /// When it last accepted a message or a control envelope after it had seemed to reject everybody.
    repaired_at: UnixTime,
    /// Hashes of the senders whose mail it has accepted, the newest last.
    correspondents: VecDeque<u32>,
    rejections: Option<Rejections>,
    /// When the probes since the last delivery began, when the next one is due, and its message.
    probes: Option<(UnixTime, UnixTime, EntryId)>,
}

/// Rejections of mail that is probably no junk, since the last delivery.
#[derive(Debug)]
struct Rejections {
    senders: Streak,
    evidence: Evidence,
}

/// How much a rejection shows about the server, the weakest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Evidence {
    /// The sender is authentic, but so are many senders of spam.
    Weak,
    /// It is an incident if [`REJECTED_MIN`] senders are rejected.
    Strong,
    /// It is an incident.
    Proof,
}

impl RelayHistory {
    pub(super) fn record(&mut self, seen: &Observation<'_>, now: UnixTime) {
        if seen.control == Some(Control::Accepted) && self.refuses_envelopes() {
            self.repaired_at = now;
        }
        self.rejections
            .take_if(|all| all.senders.is_ended_by(seen.verdict, seen.control, seen.earlier));
        let (scope, failure) = match seen.verdict {
            // Many servers exempt their postmaster from all checks.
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

    /// `None` if the deferral is no rejection, or the message may well be junk.
    fn evidence(&self, seen: &Observation<'_>, scope: Scope, why: &Failure) -> Option<Evidence> {
        let (is_known, is_named) = (self.has_accepted(seen.sender), names_relay(why));
        match scope {
            // If DNS has failed here, the message waits although it may be forged.
            Scope::Authentication => seen.is_reputable.then_some(Evidence::Proof),
            Scope::Relay | Scope::Unclear => match seen.control {
                Some(Control::Refused) => Some(Evidence::Proof),
                Some(Control::Accepted) => None,
                // Anybody can use the address of a correspondent.
                _ if !seen.is_reputable => is_known.then_some(Evidence::Strong),
                _ if is_known && is_named && why.stage >= Stage::Data => Some(Evidence::Proof),
                _ if is_known || is_named => Some(Evidence::Strong),
                // The server of a new domain, or after a restart, has no correspondents to reject.
                _ if self.correspondents.is_empty() && seen.is_overdue => Some(Evidence::Strong),
                _ => Some(Evidence::Weak),
            },
            Scope::Recipient
            | Scope::Message
            | Scope::Unconfirmed
            | Scope::Unsupported
            | Scope::Client => None,
        }
    }

    /// Whether the server has lately accepted mail from this sender.
    pub(super) fn has_accepted(&self, sender: Option<&Address>) -> bool {
        sender.is_some_and(|sender| self.correspondents.contains(&hash(sender)))
    }

    /// What a rejection of this sender would mean, on a connection that was opened at this time.
    pub(super) fn standing(&self, sender: Option<&Address>, connected_at: UnixTime) -> Standing {
        // Servers keep their old configuration for sessions that have begun.
        let is_outdated = connected_at < self.repaired_at;
        Standing {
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
            all.evidence == Evidence::Proof || all.senders.count() >= REJECTED_MIN
        })
    }

    /// The incident, if the server turns this relay away.
    pub(super) fn problem(&self) -> Option<ServerProblem> {
        let Rejections { senders, evidence, .. } = self.rejections.as_ref()?;
        let is_certain = match evidence {
            Evidence::Weak => false,
            Evidence::Strong => senders.count() >= REJECTED_MIN,
            Evidence::Proof => true,
        };
        is_certain.then(|| senders.problem(problem_kind(&senders.last)))
    }

    /// While the server turns everybody away, one message at a time is retried early, so that a
    /// repair is noticed. Returns its pause, unless another one has that task: half of the time so
    /// far, within these bounds.
    pub(super) fn claim_probe(
        &mut self,
        id: EntryId,
        (least, most): (Duration, Duration),
        now: UnixTime,
    ) -> Option<Duration> {
        let (since, due, prober) = self.probes.get_or_insert((now, now, id));
        let pause = ((now - *since) / 2).max(least).min(most);
        // The message keeps its task if it is retried early, as by `queue retry`.
        (*due <= now || *prober == id).then(|| {
            (*due, *prober) = (now + pause, id);
            pause
        })
    }

    /// Forget the rejections if there was none since this time.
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
