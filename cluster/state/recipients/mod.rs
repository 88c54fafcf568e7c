//! The recipients of customers' domains: recipient lists, the results of callouts, and the
//! recipients that received mail.

mod answers;
mod commands;
mod known;
mod lists;
mod local_part;
mod observations;
mod outage;
mod routes;

pub(super) use answers::CalloutCache;
pub use answers::RecipientAnswer;
pub use commands::RecipientsCommand;
pub(super) use known::KnownRecipients;
pub use lists::RecipientList;
pub(super) use lists::{ListPiece, RecipientLists};
pub use local_part::{normalize_local_part, split_extension};
use mxfleet_util::UnixTime;
pub use observations::RecipientObservation;
pub(super) use outage::{record_known, sweep_known};

use crate::domains::Verify;
use crate::settings::callout;
use crate::{State, domain_of};

/// Whether a callout is needed for a recipient.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verification {
    /// The recipient is accepted without a callout.
    Passes,
    /// No callout is needed, because the server has recently rejected the recipient.
    Unknown,
    /// A callout must ask the server whether the recipient exists.
    Ask,
}

/// The recipients of customers' domains. Addresses have the form that [`crate::blacklist::RecipientEvent`]
/// describes.
#[derive(Debug, Clone, Copy)]
pub struct RecipientsView<'a> {
    pub(super) state: &'a State,
}

impl<'a> RecipientsView<'a> {
    /// Returns the valid recipients of a domain, if its customer has uploaded a list. For the name
    /// of a second route, returns the recipients that take it.
    pub fn list(self, domain: &str) -> Option<&'a RecipientList> {
        self.state.recipient_lists.get(domain)
    }

    /// Returns whether `address` needs a callout, or is decided by its domain's options or a cached
    /// answer.
    pub fn verification(self, address: &str, now: UnixTime) -> Verification {
        let route =
            self.state.route_of_key(address).filter(|it| it.options.verify == Verify::Callout);
        if route.is_none_or(|route| self.is_catch_all(&route.name, now) == Some(true)) {
            return Verification::Passes;
        }
        let positive = self.state.settings.get(callout::POSITIVE_LIFETIME);
        let negative = self.state.settings.get(callout::NEGATIVE_LIFETIME);
        let answered = self.last_answer(address).and_then(|answer| {
            let (verification, lifetime) = match answer.is_known? {
                true => (Verification::Passes, positive),
                false => (Verification::Unknown, negative),
            };
            answer.is_recent(now, lifetime).then_some(verification)
        });
        let blacklist = &self.state.blacklist;
        // A recent successful delivery to the address counts like a positive answer to a callout.
        let is_accepted = || {
            blacklist.is_allowed(address, now) || blacklist.accepted_within(address, positive, now)
        };
        answered.unwrap_or_else(|| match is_accepted() {
            true => Verification::Passes,
            false => Verification::Ask,
        })
    }

    /// Returns the server's last answer to a callout for `address`, unless the domain has changed
    /// since.
    pub fn last_answer(self, address: &str) -> Option<&'a RecipientAnswer> {
        let answer = self.state.answers.get(address)?;
        self.is_current_version(domain_of(address), answer.version).then_some(answer)
    }

    /// Returns whether a route's server accepts every recipient, or `None` if that is not known.
    pub fn is_catch_all(self, domain: &str, now: UnixTime) -> Option<bool> {
        let answer = self.state.answers.of_domain(domain)?;
        let lifetime = self.state.settings.get(callout::POSITIVE_LIFETIME);
        let is_valid =
            self.is_current_version(domain, answer.version) && answer.is_recent(now, lifetime);
        answer.is_known.filter(|_| is_valid)
    }

    /// Returns whether the domain's row still has this version. A change may have routed the domain
    /// to another server.
    fn is_current_version(self, domain: &str, version: u64) -> bool {
        version != 0 && self.state.domains.version(domain) == version
    }
}

impl State {
    /// Returns the recipient lists and the results of callouts.
    pub fn recipients(&self) -> RecipientsView<'_> {
        RecipientsView { state: self }
    }
}
