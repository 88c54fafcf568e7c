//! Refuses mail whose party has used up its share of the spool (`src/spool/shares.rs`).
//!
//! A message that is being received counts against the customers of its recipients, and against the
//! network of its client. That has a smaller share, so that the unfinished messages of one stranger
//! leave room for the customer's other mail.

use std::net::IpAddr;
use std::sync::Arc;

use mxfleet_base::config::Limits;
use mxfleet_base::share::{Author, Ledger, Party, Resource, limited};
use mxfleet_base::smtp::Recipient;
use mxfleet_base::smtp::canned::{self, Canned};
use mxfleet_reports::bounce::verp::is_verp_token;
use mxfleet_spool::{RESULT_BYTES, Spool};
use mxfleet_state::StateView;
use parking_lot::Mutex;

/// How far a message may go beyond a customer's share. So ordinary mail is refused at RCPT, where
/// other recipients are not affected, and not after its text.
const OVERDRAFT_BYTES: u64 = 64 * 1024;

/// Limits the part of the spool that each party may fill with new mail.
#[derive(Clone)]
pub struct SpoolShares {
    inner: Arc<Inner>,
}

struct Inner {
    view: Arc<dyn StateView>,
    spool: Spool,
    limits: Arc<Limits>,
    /// The bytes of the messages that are being received.
    incoming: Mutex<Ledger<Party>>,
}

/// A guard that counts a message against the shares of its parties while it is received.
pub struct IncomingMessage {
    shares: SpoolShares,
    parties: Vec<Party>,
    bytes: u64,
}

impl SpoolShares {
    pub fn new(view: impl StateView, spool: Spool, limits: Arc<Limits>) -> Self {
        let incoming = Mutex::default();
        Self { inner: Arc::new(Inner { view: Arc::new(view), spool, limits, incoming }) }
    }

    /// Returns whether the share that `recipient` belongs to has room for another message.
    pub fn has_room(&self, recipient: &Recipient) -> bool {
        party_of(recipient).is_none_or(|party| self.is_within_share(party, 0))
    }

    /// Starts counting a message from `client` to `recipients`.
    pub fn begin_message(&self, client: IpAddr, recipients: &[Recipient]) -> IncomingMessage {
        let mut parties: Vec<Party> = recipients.iter().filter_map(party_of).collect();
        parties.push(Party::of_client(client));
        parties.sort_unstable();
        parties.dedup();
        let mut message = IncomingMessage { shares: self.clone(), parties, bytes: 0 };
        message.count(recipients.iter().map(envelope_bytes).sum());
        message
    }

    /// Returns whether `party` is within its share, apart from `excused` of its incoming bytes.
    fn is_within_share(&self, party: Party, excused: u64) -> bool {
        let Inner { view, spool, incoming, .. } = &*self.inner;
        let incoming = incoming.lock().held(party).saturating_sub(excused);
        let is_within = spool.is_within_share(party, incoming);
        if !is_within && limited::note(Resource::Spool, party) {
            let party = party.name(&view.state());
            tracing::warn!(party, "share of the spool used up; its mail is answered 452");
        }
        is_within
    }
}

impl IncomingMessage {
    /// Counts `bytes` more of the message's text.
    ///
    /// # Errors
    ///
    /// Returns the reply that refuses the message if a share is used up, or if mail to a role
    /// address exceeds `unread_message_bytes_max` while no operators are configured.
    pub fn grow(&mut self, bytes: usize) -> Result<(), Canned> {
        self.count(bytes as u64);
        let Inner { view, limits, .. } = &*self.shares.inner;
        // Nobody would read a large message while no operators are configured.
        if self.bytes > limits.unread_message_bytes_max
            && self.parties.contains(&Party::RoleMail)
            && view.state().settings().operators().next().is_none()
        {
            return Err(canned::TOO_BIG);
        }
        let has_room = |party: &Party| {
            // A network may always send one message that its customers have room for.
            let is_network = matches!(party, Party::Network(_));
            let excused = if is_network { self.bytes } else { self.bytes.min(OVERDRAFT_BYTES) };
            self.shares.is_within_share(*party, excused)
        };
        if self.parties.iter().all(has_room) { Ok(()) } else { Err(canned::SHARE_FULL) }
    }

    fn count(&mut self, bytes: u64) {
        self.bytes += bytes;
        let mut incoming = self.shares.inner.incoming.lock();
        self.parties.iter().for_each(|party| incoming.add(*party, bytes));
    }
}

impl Drop for IncomingMessage {
    fn drop(&mut self) {
        let mut incoming = self.shares.inner.incoming.lock();
        self.parties.iter().for_each(|party| incoming.release(*party, self.bytes));
    }
}

/// Returns the party of a recipient. A bounce to a return path has none, because it leaves the
/// queue at once.
fn party_of(recipient: &Recipient) -> Option<Party> {
    let party = Party::of_mail(recipient.owner, Author::Client);
    (party != Party::RoleMail || !is_verp_token(recipient.address.local_part())).then_some(party)
}

/// Returns about how much a recipient will take of the spool. Once the message is stored, the real
/// length of its record counts.
fn envelope_bytes(recipient: &Recipient) -> u64 {
    let orcpt = recipient.orcpt.as_ref().map_or(0, String::len);
    RESULT_BYTES + (recipient.address.as_str().len() + orcpt) as u64
}

#[cfg(test)]
mod tests {
    use mxfleet_base::smtp::Address;

    use super::*;

    #[test]
    fn bounces_to_return_paths_are_not_in_the_share_of_role_addresses() {
        let party = |text: &str| party_of(&Recipient::new(Address::parse(text, false).unwrap()));
        assert_eq!(party("postmaster@relay.test"), Some(Party::RoleMail));
        assert_eq!(party("rp-aaaaaaaaaaaa@relay.test"), None);
    }
}
