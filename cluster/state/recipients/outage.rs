//! Records and queries the known recipients, for which mail is accepted while a domain's server is
//! down.

use std::borrow::Cow;
use std::time::Duration;

use mxfleet_util::UnixTime;
use mxfleet_util::duration::DAY;

use super::RecipientsView;
use crate::settings::{outage, recipient};
use crate::text::ADDRESS_BYTES_MAX;
use crate::{State, domain_of};

/// How often the record of a known recipient is renewed within `outage.known_lifetime`, which is
/// daily by default. Records last one renewal interval longer than that lifetime.
const RENEWALS_PER_LIFETIME: u32 = 90;

impl<'a> RecipientsView<'a> {
    /// Returns whether the server of an address has accepted mail for it within
    /// `outage.known_lifetime`.
    pub fn is_known(self, address: &str, now: UnixTime) -> bool {
        let since = known_since(self.state, now);
        last_received(self.state, address).is_some_and(|at| at >= since)
    }

    /// Returns the local parts of a domain's known recipients, sorted.
    pub fn known_local_parts(
        self,
        domain: &str,
        now: UnixTime,
    ) -> impl Iterator<Item = &'a str> + use<'a> {
        let since = known_since(self.state, now);
        let rows = self.state.known.of_domain(domain).filter(move |row| row.1 >= since);
        rows.map(|(recipient, _)| split(recipient).0)
    }

    /// Returns the address keys of at most `count` known recipients of a domain, sampled evenly.
    pub fn known_sample(self, domain: &str, now: UnixTime, count: usize) -> Vec<String> {
        let since = known_since(self.state, now);
        let rows = || self.state.known.of_domain(domain).filter(move |row| row.1 >= since);
        let step = rows().count().div_ceil(count.max(1)).max(1);
        rows().step_by(step).map(|(recipient, _)| format!("{recipient}@{domain}")).collect()
    }

    /// Returns whether a delivery to an address without rejections should be reported, because it
    /// would update the blacklist or the known recipients.
    pub fn should_report_accepted(self, address: &str, now: UnixTime) -> bool {
        self.state.blacklist().should_record_accepted(address, now)
            || needs_renewal(self.state, address, now)
    }
}

/// Returns the domain and the recipient under which an address is recorded. An address extension is
/// removed, so that one mailbox cannot fill the table. `mary-ann` stays, because `mary` need not
/// exist.
fn key<'a>(state: &State, address: &'a str) -> Option<(&'a str, Cow<'a, str>)> {
    let (recipient, domain) = address.rsplit_once('@')?;
    if state.domains.get(domain).is_none() || address.len() > ADDRESS_BYTES_MAX {
        return None;
    }
    let delimiters = state.settings.get(recipient::DELIMITER);
    let (local, subdomain) = split(recipient);
    let mailbox = match local.split_once(|c| delimiters.contains(c) && !"-._".contains(c)) {
        Some((mailbox, _)) if !mailbox.is_empty() => Cow::Owned(format!("{mailbox}{subdomain}")),
        Some(_) | None => Cow::Borrowed(recipient),
    };
    Some((domain, mailbox))
}

/// Splits a stored recipient into its local part and the `@subdomain` suffix, which is empty unless
/// the domain is a wildcard.
fn split(recipient: &str) -> (&str, &str) {
    recipient.split_at(recipient.find('@').unwrap_or(recipient.len()))
}

fn last_received(state: &State, address: &str) -> Option<UnixTime> {
    let (domain, recipient) = key(state, address)?;
    state.known.get(domain, &recipient)
}

fn renewal_interval(state: &State) -> Duration {
    (state.settings.get(outage::KNOWN_LIFETIME) / RENEWALS_PER_LIFETIME).min(DAY)
}

/// Returns the cutoff time: a recipient whose last recorded mail is older no longer counts as
/// known.
fn known_since(state: &State, now: UnixTime) -> UnixTime {
    now - (state.settings.get(outage::KNOWN_LIFETIME) + renewal_interval(state))
}

/// Returns whether the record of a known recipient is missing, old, or from a clock that was ahead.
fn needs_renewal(state: &State, address: &str, now: UnixTime) -> bool {
    last_received(state, address).is_none_or(|at| at.abs_diff(now) >= renewal_interval(state))
}

/// Records `address` as known, after its server accepted it in a delivery or a callout.
pub(crate) fn record_known(state: &mut State, address: &str, at: UnixTime) {
    if at < state.domains.former.ended_at(domain_of(address)) {
        return; // it was on its way while the domain left its owner
    }
    let now = state.request_time;
    if let Some((domain, recipient)) =
        key(state, address).filter(|_| needs_renewal(state, address, now))
    {
        state.known.record(&state.domains, domain, &recipient, at.min(now));
    }
}

/// Deletes the known recipients whose records have expired.
pub(crate) fn sweep_known(state: &mut State) {
    state.known.sweep(known_since(state, state.request_time));
}
