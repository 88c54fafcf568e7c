//! Which recipients are accepted while a domain's server is down, and who is known for that.

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::RecipientsView;
use crate::duration::DAY_MS;
use crate::state::collections::Sharded;
use crate::state::settings::{outage, recipient};
use crate::state::{CommandError, State};

/// Older hosts have no known recipients, so nobody records any before this cluster version.
const KNOWN_SINCE: u16 = 3;
/// Mail for a known recipient is recorded again after this part of `outage.known_lifetime`, a day
/// by default. Records last that much longer.
const RENEWALS: u64 = 90;
const ADDRESS_BYTES_MAX: usize = 320;

/// Which recipients of a domain are accepted while its server is down.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum OutageRecipients {
    /// The same as at other times, and those that a callout would have rejected.
    #[default]
    All,
    /// Known recipients, and `outage.unknown_per_hour` others.
    Known,
}

impl FromStr for OutageRecipients {
    type Err = CommandError;

    fn from_str(text: &str) -> Result<Self, CommandError> {
        match text {
            "all" => Ok(Self::All),
            "known" => Ok(Self::Known),
            _ => Err(CommandError::invalid("the recipients during an outage are `all` or `known`")),
        }
    }
}

impl fmt::Display for OutageRecipients {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::All => "all",
            Self::Known => "known",
        })
    }
}

/// The domains that differ from the default.
#[derive(Debug, Clone, Default)]
pub(crate) struct OutageRules(Sharded<Arc<str>, OutageRecipients>);

impl OutageRules {
    fn get(&self, domain: &str) -> OutageRecipients {
        // Most fleets have none, and this is asked for each recipient.
        let row = if self.0.is_empty() { None } else { self.0.get(domain) };
        row.map(|row| row.value).unwrap_or_default()
    }

    /// Returns whether it is a change.
    pub(crate) fn set(&mut self, domain: &str, rule: OutageRecipients) -> bool {
        let before = match rule {
            OutageRecipients::All => self.0.remove(domain),
            OutageRecipients::Known => self.0.put(domain.into(), 0, rule),
        };
        before.map(|row| row.value).unwrap_or_default() != rule
    }

    pub(crate) fn forget_domain(&mut self, domain: &str) {
        self.0.remove(domain);
    }

    pub(crate) fn rows(&self) -> impl Iterator<Item = (String, OutageRecipients)> {
        self.0.sorted().into_iter().map(|row| (row.key.to_string(), row.value))
    }

    pub(crate) fn absorb(&mut self, rows: Vec<(String, OutageRecipients)>) {
        for (domain, rule) in rows {
            self.set(&domain, rule);
        }
    }
}

impl<'a> RecipientsView<'a> {
    /// Which recipients of a domain are accepted while its server is down.
    pub fn during_outage(self, domain: &str) -> OutageRecipients {
        self.state.outage_rules.get(domain)
    }

    /// Whether the server of an address accepted mail for it within `outage.known_lifetime`.
    pub fn is_known(self, address: &str, now_ms: u64) -> bool {
        let since_ms = known_since(self.state, now_ms);
        let lifetime_ms = self.state.settings.ms(outage::KNOWN_LIFETIME);
        // The blacklist knows the last days before an upgrade.
        last_received(self.state, address).is_some_and(|at_ms| at_ms >= since_ms)
            || self.state.blacklist.accepted_within(address, lifetime_ms, now_ms)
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
    state.hosts.cluster_version() >= Some(KNOWN_SINCE)
        && last_received(state, address).is_none_or(|at| at.abs_diff(now_ms) >= renewal_ms(state))
}

/// The server of an address accepted it, in a delivery or a callout.
pub(in crate::state) fn record_known(state: &mut State, address: &str, at_ms: u64) {
    let now_ms = state.request_ms;
    if let Some((domain, recipient)) =
        key(state, address).filter(|_| is_due(state, address, now_ms))
    {
        state.known.record(&state.domains, domain, &recipient, at_ms.min(now_ms));
    }
}

/// Returns whether the address was known.
pub(in crate::state) fn erase_known(state: &mut State, address: &str) -> bool {
    key(state, address).is_some_and(|(domain, recipient)| state.known.erase(domain, &recipient))
}

/// Delete the recipients that are no longer known.
pub(in crate::state) fn sweep_known(state: &mut State) {
    state.known.sweep(known_since(state, state.request_ms));
}
