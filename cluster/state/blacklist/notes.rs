//! The replies with which addresses were rejected, for people who ask why an address is listed.
//!
//! Only the newest replies are kept, so that a dictionary attack cannot exhaust memory. First
//! rejections of an address and later ones are kept apart, so an attack on random addresses
//! displaces only the former. There is no index, so adding a reply is cheap, and a lookup reads all
//! of them.

use mxfleet_util::UnixTime;
use serde::{Deserialize, Serialize};

use super::MessageKey;
use super::leaf::RejectionTimes;
use crate::HostId;
use crate::collections::Ring;
use crate::table::{Table, save_fields};
use crate::text::clip;

const FIRST_REJECTIONS_MAX: usize = 20_000;
const LATER_REJECTIONS_MAX: usize = 40_000;
const REPLY_BYTES_MAX: usize = 120;

/// The reply with which a server rejected a recipient.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RejectionNote {
    pub at: UnixTime,
    /// The ID of the node that received the reply.
    pub node: HostId,
    /// The start of the reply.
    pub reply: String,
}

/// A stored rejection reply, with the address and the message that it concerns.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Noted {
    address: Box<str>,
    at: UnixTime,
    node: HostId,
    reply: Box<str>,
    message: MessageKey,
}

/// The newest rejection replies, in two ring buffers: one for the first rejection of each address,
/// and one for later rejections.
#[derive(Debug, Clone, Default)]
pub(super) struct Notes {
    first: Ring<Noted, FIRST_REJECTIONS_MAX>,
    later: Ring<Noted, LATER_REJECTIONS_MAX>,
}

impl Table for Notes {
    save_fields!(first, later);
}

impl Notes {
    /// Returns the replies that are still stored for the rejections of `address` at `times`, oldest
    /// first.
    pub(super) fn get(&self, address: &str, times: &RejectionTimes) -> Vec<RejectionNote> {
        let notes = self.first.iter().chain(self.later.iter());
        let wanted = notes.filter(|noted| {
            noted.address.as_ref() == address && times.as_slice().contains(&noted.at)
        });
        let note = |noted: &Noted| RejectionNote {
            at: noted.at,
            node: noted.node,
            reply: noted.reply.as_ref().to_owned(),
        };
        let mut notes: Vec<RejectionNote> = wanted.map(note).collect();
        // The replies need sorting, because the reports of different nodes arrive out of order.
        notes.sort_by_key(|note| note.at);
        notes
    }

    /// Stores the reply of a rejection. `is_first` is true if no other rejection of the address
    /// counts.
    pub(super) fn add(
        &mut self,
        address: &str,
        is_first: bool,
        (node, at, reply): (HostId, UnixTime, &str),
        message: MessageKey,
    ) {
        let reply = clip(reply, REPLY_BYTES_MAX).into();
        let noted = Noted { address: address.into(), at, node, reply, message };
        match is_first {
            true => self.first.push(noted),
            false => self.later.push(noted),
        };
    }

    /// Returns whether a rejection of `message` for `address` is stored.
    pub(super) fn has(&self, address: &str, message: MessageKey) -> bool {
        let mut notes = self.first.iter().chain(self.later.iter());
        notes.any(|noted| noted.message == message && noted.address.as_ref() == address)
    }

    /// Deletes the replies for whose address and time `has_expired` returns true.
    pub(super) fn sweep(&mut self, has_expired: impl Fn(&str, UnixTime) -> bool) {
        let matches = |noted: &Noted| has_expired(&noted.address, noted.at);
        self.first.remove(matches);
        self.later.remove(matches);
    }

    /// Deletes the replies whose address `is_meant` selects, and returns their number.
    pub(super) fn erase(&mut self, is_meant: impl Fn(&str) -> bool) -> usize {
        let matches = |noted: &Noted| is_meant(&noted.address);
        self.first.remove(matches) + self.later.remove(matches)
    }
}

#[cfg(test)]
mod tests {
    use super::super::leaf::REJECTIONS_MAX;
    use super::*;
    use crate::parts::testing::{pieces_of, restored};

    fn times(at: impl IntoIterator<Item = u64>) -> RejectionTimes {
        let mut times = RejectionTimes::default();
        at.into_iter().for_each(|at| times.push(UnixTime::from_ms(at)));
        times
    }

    #[test]
    fn an_attack_on_random_addresses_keeps_repeated_rejections() {
        let mut notes = Notes::default();
        let key = MessageKey::default();
        notes.add("a@x.test", true, (1, UnixTime::from_ms(1), "550 first"), key);
        notes.add("a@x.test", false, (2, UnixTime::from_ms(2), "550 second"), key);
        for n in 0..50_000 {
            notes.add(&format!("u{n}@x.test"), true, (1, UnixTime::from_ms(3), "550 no"), key);
        }
        let of_a: Vec<_> = notes.get("a@x.test", &times([1, 2])).iter().map(|n| n.node).collect();
        assert_eq!(of_a, [2]);
        assert!(notes.get("u0@x.test", &times([3])).is_empty());
        assert_eq!(notes.get("u49999@x.test", &times([3])).len(), 1);
        assert!(pieces_of(&restored(&notes)) == pieces_of(&notes));
    }

    #[test]
    fn only_replies_of_rejections_that_count_are_returned() {
        let mut notes = Notes::default();
        (0..20).for_each(|n| {
            notes.add("b@x.test", n == 0, (1, UnixTime::from_ms(n), "550"), MessageKey::default())
        });
        let shown = notes.get("b@x.test", &times(0..20));
        assert_eq!(
            shown.iter().map(|note| note.at.ms()).collect::<Vec<_>>(),
            Vec::from_iter(10..20)
        );
        assert_eq!(shown.len(), REJECTIONS_MAX);
        assert!(notes.get("b@x.test", &times([])).is_empty());
    }
}
