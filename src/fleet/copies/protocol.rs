//! The decisions of owner and holder. Pure; `model` explores every order of events with them.

use std::time::Duration;

use mxfleet_cluster::{HostId, Presence};

/// A host without contact waits for this part of `host.lost_after` before it suspends messages, so
/// that it has done so when others take them over.
const PART: u32 = 3;
/// With fewer hosts, no quorum can declare this one lost while it is cut off.
const HOSTS_MIN: usize = 3;

/// What a holder does with the copies of an owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Fate {
    /// The owner delivers the messages.
    Keep,
    /// The owner is lost in this epoch, or was removed. Deliver the messages, unless another host
    /// has them or knows of their end.
    TakeOver(u64),
}

/// What a holder does, given the owner in the replicated state and the epoch of its loss. The disk
/// of a removed owner may return with a new host.
///
/// **Invariant:** a holder delivers nothing because the owner does not answer. Only the replicated
/// state, or the owner itself, permits that.
pub(crate) fn fate(owner: Presence, loss: Option<u64>) -> Fate {
    match (owner, loss) {
        (Presence::RemovedEmpty, _) => Fate::TakeOver(0),
        (Presence::Member | Presence::RemovedLost, Some(epoch)) => Fate::TakeOver(epoch),
        (Presence::Member | Presence::RemovedLost, None) | (Presence::Unknown, _) => Fate::Keep,
    }
}

/// What an owner does with its messages that have a copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Duty {
    /// It delivers them.
    Deliver,
    /// It goes on as before.
    Continue,
    /// Others may take them over soon: it suspends those whose holders do not answer.
    Suspend,
    /// This host was lost in this epoch, or has the disk of one that was: it suspends them and asks
    /// what others have taken over.
    Ask(Loss),
}

/// The loss of a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Loss {
    pub(crate) host: HostId,
    pub(crate) epoch: u64,
}

/// What an owner knows about the fleet.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Contact {
    /// A quorum confirms its state.
    pub(crate) is_current: bool,
    /// The loss of itself, or of the removed host whose disk it has.
    pub(crate) loss: Option<Loss>,
    /// Hosts of the fleet.
    pub(crate) hosts: usize,
    /// Since it last delivered with a current state.
    pub(crate) silent: Duration,
    /// The part of that time in which it was running, and so trying to reach the others.
    pub(crate) waited: Duration,
    /// The setting `host.lost_after`.
    pub(crate) lost_after: Duration,
    /// The setting `spool.isolation_wait`.
    pub(crate) isolation_wait: Duration,
}

/// What an owner does with its messages that have a copy.
pub(crate) fn duty(contact: Contact) -> Duty {
    let Contact { is_current, loss, hosts, silent, waited, lost_after, isolation_wait } = contact;
    match loss {
        Some(loss) if is_current => Duty::Ask(loss),
        None if is_current => Duty::Deliver,
        _ if waited >= isolation_wait => Duty::Deliver,
        _ if silent < lost_after / PART || hosts < HOSTS_MIN => Duty::Continue,
        _ => Duty::Suspend,
    }
}

/// Whether no other host can have taken over this host's messages.
pub(crate) fn is_sole_owner(is_current: bool, loss: Option<Loss>, hosts: usize) -> bool {
    loss.is_none() && (is_current || hosts < HOSTS_MIN)
}
