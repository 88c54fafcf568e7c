//! Adds up a server's refusals, and decides when they are a problem. This module does no I/O.

use std::collections::{BTreeMap, HashSet};
use std::time::Duration;

use mxfleet_spool::EntryId;
use mxfleet_state::incidents::ServerProblem;
use mxfleet_util::UnixTime;

/// The most refusals that a streak remembers, in about 50 KiB.
const REFUSALS_MAX: usize = 1000;

/// How much a refusal shows. Refusals are a problem once they add up to [`Weight::Full`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Weight {
    Nothing = 0,
    /// A server that works rejects many strangers, but seldom ten in a row.
    Tenth = 3,
    /// One message or mailbox may be the reason for a refusal, but seldom for three in a row.
    Third = 10,
    Half = 15,
    Full = 30,
}

/// The refusal of one recipient of one message.
#[derive(Debug, Clone, Copy)]
pub(super) struct Refusal {
    pub(super) since: UnixTime,
    pub(super) weight: Weight,
    /// A hash of what may be the reason: a sender, a mailbox or the message. Each counts once.
    pub(super) suspect: u64,
    /// Whether the recipient waits. Otherwise it has failed.
    pub(super) waits: bool,
    /// When the recipient was last refused, or seen in the queue.
    pub(super) seen_at: UnixTime,
}

/// The reply that stands for a streak.
#[derive(Debug, Clone)]
pub(super) struct LastReply {
    pub(super) problem: ServerProblem,
    /// Until when the server is known to refuse mail. After a deferral it may have recovered at
    /// once, but a rejection stands until a delivery.
    pub(super) until: Option<UnixTime>,
    pub(super) is_of_stranger: bool,
}

/// Refusals by queue ID and index of the recipient.
#[derive(Debug, Clone, Default)]
pub(super) struct Streak {
    pub(super) refusals: BTreeMap<(EntryId, u32), Refusal>,
    pub(super) last: Option<LastReply>,
}

impl Streak {
    pub(super) fn add(&mut self, key: (EntryId, u32), refusal: Refusal, reply: &LastReply) {
        // A stranger must not make a short fault look like a long one.
        let is_outranked = |last: &LastReply| reply.is_of_stranger && !last.is_of_stranger;
        if self.refusals.is_empty() || !self.last.as_ref().is_some_and(is_outranked) {
            self.last = Some(reply.clone());
        }
        self.refusals.insert(key, refusal);
        if self.refusals.len() > REFUSALS_MAX
            && let Some((&least, _)) = self.refusals.iter().min_by_key(|(_, it)| it.weight)
        {
            self.refusals.remove(&least);
        }
    }

    /// Returns the messages that wait because of the refusals.
    pub(super) fn waiting(&self) -> impl Iterator<Item = EntryId> {
        self.refusals.iter().filter(|(_, refusal)| refusal.waits).map(|((id, _), _)| *id)
    }

    /// Returns when the first recipient has failed because of the refusals.
    pub(super) fn first_failure_at(&self) -> Option<UnixTime> {
        self.refusals.values().filter(|it| !it.waits).map(|it| it.seen_at).min()
    }

    /// Returns the problem, if the refusals are enough and have lasted for `after`.
    pub(super) fn problem(&self, after: Duration, now: UnixTime) -> Option<ServerProblem> {
        let mut refusals = Vec::from_iter(self.refusals.values());
        refusals.sort_by_key(|refusal| refusal.since);
        let (mut suspects, mut sum) = (HashSet::new(), 0);
        let is_enough = |refusal: &&Refusal| {
            if suspects.insert((refusal.suspect, refusal.weight as u8)) {
                sum += refusal.weight as u8;
            }
            sum >= Weight::Full as u8
        };
        let (since, last) = (refusals.into_iter().find(is_enough)?.since, self.last.as_ref()?);
        let has_lasted = last.until.unwrap_or(now) >= since + after;
        has_lasted.then(|| ServerProblem { since, ..last.problem.clone() })
    }
}
