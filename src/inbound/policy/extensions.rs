//! Applies what is known about a mailbox (`jane`) to its addresses with extensions (`jane+shop`).
//!
//! Knowledge about the full address takes precedence. A server may reject `jane+shop` and accept
//! `jane`, so nothing that is known about an extension is ever held against its mailbox.

use mxfleet_base::smtp::Recipient;
use mxfleet_state::domains::Domain;
use mxfleet_state::recipients::{RecipientList, Verification};
use mxfleet_state::{State, settings};
use mxfleet_util::UnixTime;

use super::checks::CheckInput;
use super::list;

impl CheckInput<'_> {
    pub(super) fn delimiters(&self) -> &str {
        self.state.settings().get(settings::recipient::DELIMITER)
    }

    pub(super) fn recipient_list(&self) -> Option<&RecipientList> {
        recipient_list(self.state, self.to)
    }

    /// Returns the row of the recipient's route.
    pub(super) fn route(&self) -> Option<&Domain> {
        Some(self.state.route_for(self.row?, &self.to.address.plain_local_part()))
    }

    /// Returns whether `list` has the recipient, with or without its extension. A recipient on the
    /// second route counts, because the list is usually an export of the first server.
    pub(super) fn is_on(&self, list: &RecipientList) -> bool {
        let second =
            || self.state.recipients().list(&self.route().filter(|it| it.is_second_route())?.name);
        list.accepts(&list::list_key(&self.to.address), self.delimiters())
            || second().is_some_and(|second| !second.has("*"))
    }

    pub(super) fn is_mailbox_blacklisted(&self) -> bool {
        blacklisted_mailbox(self.state, self.to, self.clock.latest()).is_some()
    }

    /// Returns whether a callout has shown that the recipient's mailbox accepts any extension.
    pub(super) fn accepts_any_extension(&self) -> bool {
        self.to.with_probe_extension(self.delimiters()).is_some_and(|any| {
            let found = self.state.recipients().verification(&any.key(), self.clock.latest());
            found == Verification::Passes
        })
    }
}

/// Returns the recipient list that applies. The list of an alias domain replaces the list of
/// its target.
fn recipient_list<'a>(state: &'a State, to: &Recipient) -> Option<&'a RecipientList> {
    let lists = state.recipients();
    let alias = to.original.as_ref().and_then(|given| state.row_of(given.domain()));
    alias.and_then(|alias| lists.list(&alias.name)).or_else(|| lists.list(to.domain_or_wildcard()))
}

/// Returns the recipient without its extension, if that mailbox is blacklisted and nothing
/// shows that the full address works.
pub fn blacklisted_mailbox(state: &State, to: &Recipient, now: UnixTime) -> Option<Recipient> {
    let blacklist = state.blacklist();
    let mailbox = to.without_extension(state.settings().get(settings::recipient::DELIMITER))?;
    if !blacklist.is_listed(&mailbox.key(), now) {
        return None;
    }
    let entry = blacklist.entry(&to.key(), now);
    let answer = state.recipients().last_answer(&to.key());
    // A list pattern that also matches the bare mailbox does not prove that the full address
    // works.
    let is_named = |list: &RecipientList| {
        list.has(&list::list_key(&to.address)) && !list.has(&list::list_key(&mailbox.address))
    };
    let works = entry.is_some_and(|it| it.exemption.is_some() || it.trusted_until.is_some())
        || answer.is_some_and(|answer| answer.is_known == Some(true))
        || recipient_list(state, to).is_some_and(is_named);
    (!works).then_some(mailbox)
}
