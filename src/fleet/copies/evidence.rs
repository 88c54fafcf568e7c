//! What follows from that which the hosts know about a message. Pure; `model` explores every order
//! of events with these functions.
//!
//! **Invariant:** that a host lacks a message is never a reason to delete it elsewhere.

use mxfleet_base::telemetry::delivery_log::DuplicateCause;
use mxfleet_cluster::HostId;
use mxfleet_spool::Hold;
use serde::{Deserialize, Serialize};

/// What the hosts that were asked know about a message, the weakest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Found {
    /// Nobody has it, except as a copy at rest.
    #[default]
    Nothing,
    /// It may have been sent: a copy of it is active or has another owner, or the record of its end
    /// may be missing.
    Doubt,
    /// This host delivers it.
    Owner(HostId),
    /// It has ended.
    End,
}

/// What happens to a copy whose owner cannot deliver the message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Orphan {
    /// The holder deletes it.
    Release,
    /// The holder keeps it for this host.
    Assign(HostId),
    /// The holder delivers it. `is_possible`: it is marked, whatever the holder knows.
    Deliver { is_possible: bool },
    /// Nothing, until a transfer is complete.
    Keep,
}

/// The copy of a host that is lost.
pub(crate) fn of_lost_owner(found: Found) -> Orphan {
    match found {
        Found::End => Orphan::Release,
        Found::Owner(host) => Orphan::Assign(host),
        Found::Doubt => Orphan::Deliver { is_possible: true },
        Found::Nothing => Orphan::Deliver { is_possible: false },
    }
}

/// A copy at `holder` of a message that this host does not own. `here`: its entry in this spool.
pub(crate) fn of_this_host(found: Found, holder: HostId, here: Option<Hold>) -> Orphan {
    match (found, here) {
        (Found::End, _) => Orphan::Release,
        (Found::Owner(host), _) | (_, Some(Hold::Outgoing { to: host, .. })) if host == holder => {
            Orphan::Keep
        }
        (Found::Owner(host), _) | (_, Some(Hold::Outgoing { to: host, .. })) => {
            Orphan::Assign(host)
        }
        // That owner decides: it may be down, or about to hand the message over to this host. If it
        // is lost, the holders agree on one that delivers.
        (_, Some(Hold::Copy { owner, .. })) if owner != holder => Orphan::Assign(owner),
        (Found::Doubt | Found::Nothing, _) => of_lost_owner(found),
    }
}

/// What happens to a message in this host's queue that others may know better.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Own {
    /// It is deleted.
    Delete,
    /// It becomes a copy for this host, which may have no other.
    Yield(HostId),
    /// It is delivered, and marked if `is_possible`.
    Deliver { is_possible: bool },
}

/// A message of this host after its start or its return.
pub(crate) fn own(found: Found) -> Own {
    match found {
        Found::End => Own::Delete,
        Found::Owner(host) => Own::Yield(host),
        Found::Doubt => Own::Deliver { is_possible: true },
        Found::Nothing => Own::Deliver { is_possible: false },
    }
}

/// What a holder knows about the deliveries of a message, the least alarming first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Activity {
    /// The owner has not reported since the holder has started or was out of touch, or since the
    /// copy became its.
    Unreported,
    /// It waits, and the holder has all its results.
    AtRest,
    /// The owner has announced a delivery.
    Active,
}

/// What a host knows about a message that was in its spool when it started.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Survivor {
    /// It is in the log of delivery intents.
    pub(crate) was_being_sent: bool,
    /// That log may be incomplete, and its servers were reachable.
    pub(crate) may_lack_intent: bool,
    /// Other hosts know of something that this disk has lost.
    pub(crate) disk_went_back: bool,
    /// What its holders know; `None` if there are none.
    pub(crate) activity: Option<Activity>,
    /// A holder has results that this host lacks.
    pub(crate) lacks_results: bool,
}

/// Why recipients may receive such a message twice.
pub(crate) fn doubt(survivor: Survivor) -> Option<DuplicateCause> {
    let Survivor { was_being_sent, may_lack_intent, disk_went_back, .. } = survivor;
    let is_possible = match survivor.activity {
        _ if was_being_sent || survivor.lacks_results => true,
        Some(Activity::Active) => true,
        Some(Activity::AtRest) => false,
        Some(Activity::Unreported) | None => may_lack_intent || disk_went_back,
    };
    is_possible.then_some(if disk_went_back {
        DuplicateCause::DiskRollback
    } else {
        DuplicateCause::Interrupted
    })
}
