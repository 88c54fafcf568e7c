//! Login links, which open a customer page for a limited time.
//!
//! The table stores only the SHA-256 hash of a link's secret, so that reading the state yields no
//! usable link. Anyone can request that a link is mailed to a customer. These emails are limited
//! per customer and per contact, but not in total: strangers could exhaust a total limit.
//!
//! **Invariant:** a login link gives access only to its customer. A customer's links are deleted
//! when its contacts change or it is removed. The links that an operator created are deleted with
//! the operator, and end with the session in which they were created.

mod commands;
mod owned;
mod queries;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

pub use commands::{LinkCommand, LinkRequest};
use mxfleet_util::UnixTime;
use mxfleet_util::duration::{DAY, HOUR};
pub use owned::OwnedChange;
pub use queries::LinksView;
use serde::{Deserialize, Serialize};

use crate::hosts::Hash;
use crate::table::{Table, save_fields};
use crate::{CommandError, CommandResult, State};

/// The most login links of one customer for each requester. A further link replaces the one that
/// expires first in its group, so strangers cannot displace the links of an operator or a contact.
const LINKS_PER_REQUESTER_MAX: usize = 10;
/// The most login links that are mailed within an hour to all contacts of a customer, or to one
/// contact.
const MAILED_IN_HOUR_MAX: usize = 3;
/// The most login links that are mailed within a day to all contacts of a customer. Strangers can
/// request them with just a domain name, which is public.
const MAILED_IN_DAY_MAX: usize = 6;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Link {
    customer: String,
    created_at: UnixTime,
    /// When the link expires, according to the lifetime that was configured at its creation.
    ends_at: UnixTime,
    request: LinkRequest,
}

/// A record that a login link was mailed, kept for rate limiting.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Mailed {
    at: UnixTime,
    customer: String,
    request: LinkRequest,
}

/// The login links of all customers, and a record of those that were mailed recently.
#[derive(Debug, Clone, Default)]
pub(super) struct Links {
    rows: Arc<BTreeMap<Hash, Link>>,
    /// The emails with a login link that were sent in the last day, oldest first.
    mailed: Arc<Vec<Mailed>>,
}

impl Table for Links {
    save_fields!(rows, mailed);

    fn expire(state: &mut State) {
        let lifetime = state.links().lifetime();
        state.links.sweep(lifetime, state.clock);
    }

    fn forget_customer(&mut self, customer: &str) {
        if self.rows.values().any(|link| link.customer == customer) {
            Arc::make_mut(&mut self.rows).retain(|_, link| link.customer != customer);
        }
    }
}

impl Link {
    /// Returns when the link expires. Lowering the configured `lifetime` also shortens existing
    /// links.
    fn ends_at(&self, lifetime: Duration) -> UnixTime {
        self.ends_at.min(self.created_at + lifetime)
    }
}

impl Links {
    /// Returns the link with this hash and its expiry time, unless it is unknown or has expired.
    fn get_valid(
        &self,
        hash: &Hash,
        lifetime: Duration,
        now: UnixTime,
    ) -> Option<(&Link, UnixTime)> {
        let link = self.rows.get(hash)?;
        let ends_at = link.ends_at(lifetime);
        (now < ends_at).then_some((link, ends_at))
    }

    /// Returns whether the rate limits allow mailing a login link to `customer` now.
    fn may_mail(
        &self,
        customer: &str,
        request: &LinkRequest,
        lifetime: Duration,
        now: UnixTime,
    ) -> bool {
        let mailed_within = |period| {
            let alike = |one: &&Mailed| one.customer == customer && one.request == *request;
            let recent = self.mailed.iter().filter(move |one| is_within(period, one.at, now));
            recent.filter(alike).count()
        };
        // This closure matches a link that was mailed to all contacts within the last hour and
        // still works.
        let has_link = |link: &Link| {
            link.customer == customer
                && link.request == LinkRequest::Domain
                && is_within(HOUR, link.created_at, now)
                && now < link.ends_at(lifetime)
        };
        match request {
            LinkRequest::Operator | LinkRequest::Named(_) | LinkRequest::InSession(_) => true,
            LinkRequest::Contact(_) => mailed_within(HOUR) < MAILED_IN_HOUR_MAX,
            LinkRequest::Domain => {
                mailed_within(HOUR) < MAILED_IN_HOUR_MAX
                    && mailed_within(DAY) < MAILED_IN_DAY_MAX
                    && !self.rows.values().any(has_link)
            }
        }
    }

    fn issue(
        &mut self,
        hash: Hash,
        link: Link,
        (lifetime, now): (Duration, UnixTime),
    ) -> CommandResult {
        if !self.may_mail(&link.customer, &link.request, lifetime, now) {
            return Err(CommandError::conflict(
                "links were mailed lately and still work; request another one later",
            ));
        }
        if self.rows.contains_key(&hash) {
            return Err(CommandError::conflict("this link exists already"));
        }
        let alike = |other: &Link| other.customer == link.customer && other.request == link.request;
        let theirs = || self.rows.iter().filter(|(_, other)| alike(other));
        let first = theirs().min_by_key(|(hash, other)| (other.ends_at, **hash));
        let replaced =
            first.map(|(hash, _)| *hash).filter(|_| theirs().count() >= LINKS_PER_REQUESTER_MAX);
        if link.request.is_mailed() {
            let mailed = Arc::make_mut(&mut self.mailed);
            mailed.retain(|one| is_within(DAY, one.at, now));
            let (customer, request) = (link.customer.clone(), link.request.clone());
            mailed.push(Mailed { at: now, customer, request });
        }
        let rows = Arc::make_mut(&mut self.rows);
        if let Some(replaced) = replaced {
            rows.remove(&replaced);
        }
        rows.insert(hash, link);
        Ok(1)
    }

    /// Deletes expired login links.
    pub(super) fn sweep(&mut self, lifetime: Duration, now: UnixTime) {
        let has_ended = |link: &Link| link.ends_at(lifetime) <= now;
        if self.rows.values().any(has_ended) {
            Arc::make_mut(&mut self.rows).retain(|_, link| !has_ended(link));
        }
    }

    /// Deletes all login links. Links that were mailed still count toward the rate limits.
    pub(super) fn revoke_all(&mut self) {
        self.rows = Arc::default();
    }

    /// Deletes the login links that the operator `name` created, and returns their number.
    pub(super) fn forget_operator(&mut self, name: &str) -> u64 {
        let before = self.rows.len();
        Arc::make_mut(&mut self.rows).retain(|_, link| link.request.operator() != Some(name));
        (before - self.rows.len()) as u64
    }
}

fn is_within(period: Duration, at: UnixTime, now: UnixTime) -> bool {
    now < at + period
}
