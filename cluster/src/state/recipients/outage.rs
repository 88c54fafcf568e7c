//! Which recipients are accepted while a domain's server is down, and who is known for that.

use std::borrow::Cow;

use super::RecipientsView;
use crate::duration::DAY_MS;
use crate::state::settings::{outage, recipient};
use crate::state::text::ADDRESS_BYTES_MAX;
use crate::state::{State, domain_of};

/// Mail for a known recipient is recorded again after this part of `outage.known_lifetime`, a day
/// by default. Records last that much longer.
const RENEWALS: u64 = 90;

impl<'a> RecipientsView<'a> {
    /// Whether the server of an address accepted mail for it within `outage.known_lifetime`.
    pub fn is_known(self, address: &str, now_ms: u64) -> bool {
        let since_ms = known_since(self.state, now_ms);
        last_received(self.state, address).is_some_and(|at_ms| at_ms >= since_ms)
    }

    /// The local parts of a domain's known recipients, in order.
    pub fn known(self, domain: &str, now_ms: u64) -> impl Iterator<Item = &'a str> + use<'a> {
        let since_ms = known_since(self.state, now_ms);
        let rows = self.state.known.of_domain(domain).filter(move |row| row.1 >= since_ms);
        rows.map(|(recipient, _)| recipient.split_once('@').map_or(recipient, |parts| parts.0))
    }

    /// Whether it matters to any table that mail was accepted for an address without rejections.
    pub fn wants_accepted(self, address: &str, now_ms: u64) -> bool {
        self.state.blacklist().wants_accepted(address, now_ms)
            || is_due(self.state, address, now_ms)
    }
}

/// The domain and the recipient under which an address is recorded. An extension is removed, or
/// one mailbox could fill the table. `mary-ann` stays, because `mary` need not exist.
fn key<'a>(state: &State, address: &'a str) -> Option<(&'a str, Cow<'a, str>)> {
    let (recipient, domain) = address.rsplit_once('@')?;
    if state.domains.get(domain).is_none() || address.len() > ADDRESS_BYTES_MAX {
        return None;
    }
    let delimiters = state.settings.get(recipient::DELIMITER);
    // In a wildcard, the subdomain follows the local part.
    let (local, subdomain) =
        recipient.split_at_checked(recipient.find('@').unwrap_or(recipient.len()))?;
    let mailbox = match local.split_once(|c| delimiters.contains(c) && !"-._".contains(c)) {
        Some((mailbox, _)) if !mailbox.is_empty() => Cow::Owned(format!("{mailbox}{subdomain}")),
        Some(_) | None => Cow::Borrowed(recipient),
    };
    Some((domain, mailbox))
}

fn last_received(state: &State, address: &str) -> Option<u64> {
    let (domain, recipient) = key(state, address)?;
    state.known.get(domain, &recipient)
}

fn renewal_ms(state: &State) -> u64 {
    (state.settings.ms(outage::KNOWN_LIFETIME) / RENEWALS).min(DAY_MS)
}

/// The time of the oldest record that counts.
fn known_since(state: &State, now_ms: u64) -> u64 {
    now_ms.saturating_sub(state.settings.ms(outage::KNOWN_LIFETIME) + renewal_ms(state))
}

/// Whether the record of an address is missing or old, or from a clock that was ahead.
fn is_due(state: &State, address: &str, now_ms: u64) -> bool {
    last_received(state, address).is_none_or(|at| at.abs_diff(now_ms) >= renewal_ms(state))
}

/// The server of an address accepted it, in a delivery or a callout.
pub(in crate::state) fn record_known(state: &mut State, address: &str, at_ms: u64) {
    if at_ms < state.domains.former.ended_ms(domain_of(address)) {
        return; // it was on its way while the domain left its owner
    }
    let now_ms = state.request_ms;
    if let Some((domain, recipient)) =
        key(state, address).filter(|_| is_due(state, address, now_ms))
    {
        state.known.record(&state.domains, domain, &recipient, at_ms.min(now_ms));
    }
}

/// Delete the recipients that are no longer known.
pub(in crate::state) fn sweep_known(state: &mut State) {
    state.known.sweep(known_since(state, state.request_ms));
}
