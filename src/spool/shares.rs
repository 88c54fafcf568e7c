//! Shares the disk among the parties, so that mail for one failing server cannot fill it.
//!
//! What counts is the length of a message's records, with its envelope. Kept mail has a budget of
//! its own.

use mxfleet_base::share::{Author, Party, Resource, Share, limited};
use mxfleet_base::smtp::Envelope;

use super::shared::Shared;
use super::{EntryId, Spool};

impl Spool {
    /// Returns whether the queued mail of `party`, and `incoming` bytes that are not stored yet,
    /// are within its share. The message that passes the limit is thus still accepted.
    pub fn is_within_share(&self, party: Party, incoming: u64) -> bool {
        let shared = &self.handle.shared;
        let queued = shared.index.lock().totals.queued.held(party);
        queued + incoming <= limit(shared, party, queued)
    }

    /// Returns whether mail from `client` may cause another bounce to an outsider. The clients
    /// divide the share of these bounces by the usual rule, so that none can suppress those of
    /// the others.
    pub fn has_room_for_bounce(&self, client: Party) -> bool {
        let caused = self.handle.shared.index.lock().totals.caused.held(client);
        // A client has half of what the others leave free when as much is free as it has caused.
        let has_room = self.is_within_share(Party::Bounces, caused);
        if !has_room {
            limited::note(Resource::Spool, client);
        }
        has_room
    }

    /// Counts the bounce `id` against `client`, for as long as this host has to deliver it.
    pub fn charge_bounce(&self, id: EntryId, client: Party) {
        self.handle.shared.index.lock().set_cause(id, client);
    }

    /// Returns the party of the first recipient for which a message waits or is kept.
    pub fn party_of(&self, id: EntryId) -> Option<Party> {
        let index = self.handle.shared.index.lock();
        let entry = index.get(id)?;
        let mut slots = entry.slots().iter();
        let open = slots.clone().find(|slot| slot.outcome.is_none());
        let open = open.or_else(|| slots.find(|slot| slot.is_kept()))?;
        Some(Party::of_mail(open.owner, entry.author))
    }

    /// Returns whether this host takes another copy for the parties of a message. The owner has
    /// applied its own share, so this matters if its disk is larger, or if many hosts copy to one.
    pub fn has_room_for_copy(&self, envelope: &Envelope) -> bool {
        let (shared, author) = (&self.handle.shared, Author::of(envelope));
        let (room, index) = (shared.space.room_bytes(), shared.index.lock());
        let has_room = |party: &Party| {
            let held = index.totals.copied.held(*party);
            held <= Share::HALF.of(room + held)
        };
        let mut parties = envelope.recipients.iter().map(|to| Party::of_mail(to.owner, author));
        let full = parties.find(|party| !has_room(party));
        full.inspect(|party| _ = limited::note(Resource::HeldCopies, *party)).is_none()
    }
}

/// Returns the parties whose queued mail has used up their share.
pub(super) fn full(shared: &Shared) -> Vec<Party> {
    let holders: Vec<_> = shared.index.lock().totals.queued.holders().collect();
    let full = holders.into_iter().filter(|(party, held)| *held > limit(shared, *party, *held));
    full.map(|(party, _)| party).collect()
}

/// Returns the most bytes that `party` may have, of which `stored` are on the disk already.
fn limit(shared: &Shared, party: Party, stored: u64) -> u64 {
    let usual = Share { percent: shared.limits.spool_share_percent };
    let limit = party.share(usual).of(shared.space.room_bytes() + stored);
    // Anybody can write to role addresses, and there may be nobody who reads that mail.
    if party == Party::RoleMail { limit.min(shared.limits.role_waiting_bytes_max) } else { limit }
}
