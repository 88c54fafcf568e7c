//! Decides whether a delivery may begin. First its intent must reach the holders and the next
//! process, so that they can name every message that may arrive twice.
//!
//! This rarely takes a round trip: a new copy counts as an intent if its destination works, and the
//! intents of the messages that are next in the queue are sent ahead.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use mxfleet_base::smtp::Destination;
use mxfleet_base::telemetry::delivery_log::DuplicateCause;
use mxfleet_cluster::{HostId, timers};
use mxfleet_delivery::worker::DeliveryPermit;
use mxfleet_spool::EntryId;

use super::Owner;
use super::peer::Peer;
use crate::copies::protocol::{self, Contact, Duty};

/// How long a delivery waits for a holder; if that does not answer, later ones do not wait. A host
/// that is cut off from the fleet notices it within this time.
pub(crate) fn patience() -> Duration {
    timers::current_for() + timers::round_trips(1)
}

/// A delivery whose server has accepted the connection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Intent<'a> {
    pub(crate) id: EntryId,
    pub(crate) to: &'a Destination,
    /// It has waited for [`patience`].
    pub(crate) is_late: bool,
    /// It has not done [`Step::Copy`] yet.
    pub(crate) may_copy: bool,
}

/// What a delivery does next. After each step but the last, it asks again.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Wait for `Wake::deliveries`.
    Await,
    /// Store another copy: a holder that has the intent corrects those that lack it.
    Copy,
    /// Write a checkpoint, because the last one has the destination as unreachable.
    Checkpoint,
    Done(DeliveryPermit),
}

/// What the replicated state shows about this host.
#[derive(Debug)]
pub(crate) struct Standing {
    /// A quorum confirms that state.
    pub(crate) is_current: bool,
    /// No other host can have taken over its messages.
    pub(crate) is_sole_owner: bool,
    /// The hosts that could take them over.
    pub(crate) others: Vec<HostId>,
}

/// The contact of this host with the fleet.
#[derive(Debug, Default)]
pub(super) struct Isolation {
    /// No host answered in the last survey, and this one had no quorum.
    pub(super) is_cut_off: bool,
    /// How long it has been running without contact.
    pub(super) waited: Duration,
    /// That is longer than `spool.isolation_wait`.
    is_over: bool,
    /// The messages whose wait an operator has ended.
    pub(super) released: HashSet<EntryId>,
    /// The deliveries that were marked meanwhile. A mark is for the recipients at one destination.
    marked: HashSet<(EntryId, Destination)>,
}

impl Owner {
    /// A delivery is about to begin. Most do not need the `standing`, which takes time to find out.
    pub(crate) fn declare_intent(
        &mut self,
        intent: Intent<'_>,
        standing: impl FnOnce() -> Standing,
        now: Instant,
    ) -> Step {
        let Intent { id, to, may_copy, .. } = intent;
        if let Some(step) = self.inform_holders(intent, now) {
            return step;
        }
        let mut is_unanswered = self.peers.values().any(|peer| peer.unannounced.contains(&id));
        let is_unconfirmed =
            self.peers.values().any(|peer| peer.unconfirmed.contains(&id)) && self.lacks_holder(id);
        let is_over = self.isolation.is_over || self.isolation.released.contains(&id);
        let mut may_be_lost = false;
        // The holders of an older message may be unknown.
        if is_unanswered || is_unconfirmed || self.previous.is_older(id) {
            let Standing { is_current, is_sole_owner, others } = standing();
            if is_current && (self.isolation.is_cut_off || !is_sole_owner && !is_over) {
                self.wake.anti_entropy = true; // it is back, but has not asked the others yet
                return Step::Done(DeliveryPermit::Wait);
            }
            may_be_lost = !is_sole_owner;
            is_unanswered |=
                self.lacks_holder(id) && others.iter().any(|host| self.is_unlisted(*host, id));
        }
        // A holder that is down does not stop mail, unless this host may be lost.
        if is_unanswered && may_be_lost && !is_over {
            return Step::Done(DeliveryPermit::Wait);
        }
        self.destinations.sending(to, now);
        let needs_mark = may_be_lost && (is_over || is_unconfirmed);
        if is_unanswered && !may_be_lost && may_copy && self.lacks_holder(id) {
            Step::Copy
        } else if self.destinations.is_recorded(to) {
            Step::Checkpoint
        } else if needs_mark && self.isolation.marked.insert((id, to.clone())) {
            Step::Done(DeliveryPermit::Mark(DuplicateCause::HostUnreachable))
        } else {
            Step::Done(DeliveryPermit::Send)
        }
    }

    /// Whether no host that answers has a copy of a message.
    fn lacks_holder(&self, id: EntryId) -> bool {
        self.peers.values().all(|peer| peer.is_silent || !peer.held.contains(&id))
    }

    /// `None` if each holder has the intent, or does not answer.
    fn inform_holders(&mut self, intent: Intent<'_>, now: Instant) -> Option<Step> {
        let Intent { id, is_late, .. } = intent;
        let is_unchecked = self.previous.is_older(id) && !self.is_checked();
        if self.unverified.contains(&id) || self.is_disputed(id) || is_unchecked && is_late {
            return Some(Step::Done(DeliveryPermit::Wait));
        } else if is_unchecked {
            return Some(Step::Await);
        }
        self.activate(id, now);
        let (mut is_awaited, lacks_holder) = (false, self.lacks_holder(id));
        let lacks_intent = |peer: &&mut Peer| {
            peer.unannounced.contains(&id) || lacks_holder && peer.unconfirmed.contains(&id)
        };
        for peer in self.peers.values_mut().filter(lacks_intent) {
            peer.is_silent |= is_late;
            is_awaited |= !peer.is_silent;
        }
        self.wake.reporter |= is_awaited;
        is_awaited.then_some(Step::Await)
    }

    /// A message is being delivered, or is about to be.
    pub(super) fn activate(&mut self, id: EntryId, now: Instant) {
        if let Some(last) = self.active.get_mut(&id) {
            *last = now;
            return;
        }
        for peer in self.peers.values_mut().filter(|peer| peer.held.contains(&id)) {
            self.active.insert(id, now);
            peer.announce(id);
        }
    }

    /// This process has been running for some more time. That of a frozen one does not count.
    pub(crate) fn ran_for(&mut self, time: Duration) {
        self.isolation.waited += time;
        if let Some(dispute) = &mut self.dispute {
            dispute.waited += time;
        }
    }

    /// What to do with the messages that have a copy, and whether `spool.isolation_wait` is over.
    /// `contact` gets the time that this host has waited.
    pub(crate) fn assess(&mut self, contact: impl FnOnce(Duration) -> Contact) -> (Duty, bool) {
        let Isolation { waited, is_over, marked, released, .. } = &mut self.isolation;
        let contact = contact(*waited);
        *is_over = *waited >= contact.isolation_wait;
        if contact.is_current && contact.loss.is_none() {
            (*waited, *marked, *released) = Default::default();
        }
        (protocol::duty(contact), *is_over)
    }
}
