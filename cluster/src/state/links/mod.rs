//! Login links, which open a customer page for a limited time.
//!
//! The table stores SHA-256 of the secret in a link, so that nobody who reads the state can use
//! one. Anyone can request that a link is mailed to a customer. Notifications are limited by
//! customer and by contact, but not in total: strangers could exhaust a total limit.
//!
//! **Invariant:** a link gives access only to its customer. All links of a customer are deleted
//! when its contacts change, or when it is removed; those of an operator when that is removed.

mod commands;
mod queries;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use commands::{LinkCommand, LinkRequest};
pub use queries::LinksView;

use super::collections::in_pieces;
use super::hosts::Hash;
use super::{CommandError, Outcome};
use crate::clocks::UnixTime;
use crate::duration::{DAY, HOUR};

/// Links of one customer that were requested in the same way. A new one replaces the one that
/// expires first, so that requests of strangers cannot replace links of an operator or a contact.
const OF_CUSTOMER_MAX: usize = 10;
/// Notifications with a link to all contacts of a customer, or to one contact, within an hour.
const MAILED_IN_HOUR_MAX: usize = 3;
/// Notifications to all contacts of a customer within a day. Its domains, by which strangers can
/// request them, are public.
const MAILED_IN_DAY_MAX: usize = 6;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Link {
    customer: String,
    created_at: UnixTime,
    /// According to the setting when it was made.
    ends_at: UnixTime,
    request: LinkRequest,
}

/// A notification with a link.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Mailed {
    at: UnixTime,
    customer: String,
    request: LinkRequest,
}

/// A piece of the table in a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum LinksPart {
    Links(Vec<(Hash, Link)>),
    Mailed(Vec<Mailed>),
}

/// The links and notifications of all customers.
#[derive(Debug, Clone, Default)]
pub(super) struct Links {
    rows: Arc<BTreeMap<Hash, Link>>,
    /// Notifications of the last day, the oldest first.
    mailed: Arc<Vec<Mailed>>,
}

impl Link {
    /// A lower setting also applies to old links.
    fn ends_at(&self, lifetime: Duration) -> UnixTime {
        self.ends_at.min(self.created_at + lifetime)
    }
}

impl Links {
    /// A valid link, and when it expires.
    fn valid(&self, hash: &Hash, lifetime: Duration, now: UnixTime) -> Option<(&Link, UnixTime)> {
        let link = self.rows.get(hash)?;
        let ends_at = link.ends_at(lifetime);
        (now < ends_at).then_some((link, ends_at))
    }

    /// Whether a notification can be sent now.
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
        // All contacts got a link within the last hour that still works.
        let has_link = |link: &Link| {
            link.customer == customer
                && link.request == LinkRequest::Domain
                && is_within(HOUR, link.created_at, now)
                && now < link.ends_at(lifetime)
        };
        match request {
            LinkRequest::Operator | LinkRequest::Named(_) => true,
            LinkRequest::Contact(_) => mailed_within(HOUR) < MAILED_IN_HOUR_MAX,
            LinkRequest::Domain => {
                mailed_within(HOUR) < MAILED_IN_HOUR_MAX
                    && mailed_within(DAY) < MAILED_IN_DAY_MAX
                    && !self.rows.values().any(has_link)
            }
        }
    }

    fn issue(&mut self, hash: Hash, link: Link, (lifetime, now): (Duration, UnixTime)) -> Outcome {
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
        let replaced = first.map(|(hash, _)| *hash).filter(|_| theirs().count() >= OF_CUSTOMER_MAX);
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

    /// Delete expired links.
    pub(super) fn sweep(&mut self, lifetime: Duration, now: UnixTime) {
        let has_ended = |link: &Link| link.ends_at(lifetime) <= now;
        if self.rows.values().any(has_ended) {
            Arc::make_mut(&mut self.rows).retain(|_, link| !has_ended(link));
        }
    }

    /// Delete all links. The notifications still count.
    pub(super) fn revoke_all(&mut self) {
        self.rows = Arc::default();
    }

    /// Delete a customer's links. The notifications still count.
    pub(super) fn forget(&mut self, customer: &str) {
        if self.rows.values().any(|link| link.customer == customer) {
            Arc::make_mut(&mut self.rows).retain(|_, link| link.customer != customer);
        }
    }

    /// Delete the links that an operator made.
    pub(super) fn forget_operator(&mut self, name: &str) -> u64 {
        let request = LinkRequest::Named(name.to_owned());
        let before = self.rows.len();
        Arc::make_mut(&mut self.rows).retain(|_, link| link.request != request);
        (before - self.rows.len()) as u64
    }

    pub(super) fn parts(&self) -> impl Iterator<Item = LinksPart> {
        let links = self.rows.iter().map(|(hash, link)| (*hash, link.clone()));
        let mailed = self.mailed.iter().cloned();
        in_pieces(links).map(LinksPart::Links).chain(in_pieces(mailed).map(LinksPart::Mailed))
    }

    pub(super) fn restore(&mut self, part: LinksPart) {
        match part {
            LinksPart::Links(rows) => Arc::make_mut(&mut self.rows).extend(rows),
            LinksPart::Mailed(rows) => Arc::make_mut(&mut self.mailed).extend(rows),
        }
    }
}

fn is_within(period: Duration, at: UnixTime, now: UnixTime) -> bool {
    now < at + period
}
