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

use serde::{Deserialize, Serialize};

pub use commands::{LinkCommand, LinkRequest};
pub use queries::LinksView;

use super::collections::in_pieces;
use super::hosts::Hash;
use super::{CommandError, Outcome};

/// Links of one customer that were requested in the same way. A new one replaces the one that
/// expires first, so that requests of strangers cannot replace links of an operator or a contact.
const OF_CUSTOMER_MAX: usize = 10;
/// Notifications with a link to all contacts of a customer, or to one contact, within an hour.
const MAILED_IN_HOUR_MAX: usize = 3;
/// Notifications to all contacts of a customer within a day. Its domains, by which strangers can
/// request them, are public.
const MAILED_IN_DAY_MAX: usize = 6;
const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Link {
    customer: String,
    made_ms: u64,
    /// According to the setting when it was made.
    ends_ms: u64,
    request: LinkRequest,
}

/// A notification with a link.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Mailed {
    at_ms: u64,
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
    fn ends_ms(&self, life_ms: u64) -> u64 {
        self.ends_ms.min(self.made_ms.saturating_add(life_ms))
    }
}

impl Links {
    /// A valid link, and when it expires.
    fn valid(&self, hash: &Hash, life_ms: u64, now_ms: u64) -> Option<(&Link, u64)> {
        let link = self.rows.get(hash)?;
        let ends_ms = link.ends_ms(life_ms);
        (now_ms < ends_ms).then_some((link, ends_ms))
    }

    /// Whether a notification can be sent now.
    fn may_mail(&self, customer: &str, request: &LinkRequest, life_ms: u64, now_ms: u64) -> bool {
        let mailed_within = |period_ms| {
            let alike = |one: &&Mailed| one.customer == customer && one.request == *request;
            let recent =
                self.mailed.iter().filter(move |one| is_within(period_ms, one.at_ms, now_ms));
            recent.filter(alike).count()
        };
        // All contacts got a link within the last hour that still works.
        let has_link = |link: &Link| {
            link.customer == customer
                && link.request == LinkRequest::Domain
                && is_within(HOUR_MS, link.made_ms, now_ms)
                && now_ms < link.ends_ms(life_ms)
        };
        match request {
            LinkRequest::Operator | LinkRequest::Named(_) => true,
            LinkRequest::Contact(_) => mailed_within(HOUR_MS) < MAILED_IN_HOUR_MAX,
            LinkRequest::Domain => {
                mailed_within(HOUR_MS) < MAILED_IN_HOUR_MAX
                    && mailed_within(DAY_MS) < MAILED_IN_DAY_MAX
                    && !self.rows.values().any(has_link)
            }
        }
    }

    fn issue(&mut self, hash: Hash, link: Link, (life_ms, now_ms): (u64, u64)) -> Outcome {
        if !self.may_mail(&link.customer, &link.request, life_ms, now_ms) {
            return Err(CommandError::conflict(
                "links were mailed lately and still work; request another one later",
            ));
        }
        if self.rows.contains_key(&hash) {
            return Err(CommandError::conflict("this link exists already"));
        }
        let alike = |other: &Link| other.customer == link.customer && other.request == link.request;
        let theirs = || self.rows.iter().filter(|(_, other)| alike(other));
        let first = theirs().min_by_key(|(hash, other)| (other.ends_ms, **hash));
        let replaced = first.map(|(hash, _)| *hash).filter(|_| theirs().count() >= OF_CUSTOMER_MAX);
        if link.request.is_mailed() {
            let mailed = Arc::make_mut(&mut self.mailed);
            mailed.retain(|one| is_within(DAY_MS, one.at_ms, now_ms));
            let (customer, request) = (link.customer.clone(), link.request.clone());
            mailed.push(Mailed { at_ms: now_ms, customer, request });
        }
        let rows = Arc::make_mut(&mut self.rows);
        if let Some(replaced) = replaced {
            rows.remove(&replaced);
        }
        rows.insert(hash, link);
        Ok(1)
    }

    /// Delete expired links.
    pub(super) fn sweep(&mut self, life_ms: u64, now_ms: u64) {
        let has_ended = |link: &Link| link.ends_ms(life_ms) <= now_ms;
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

fn is_within(period_ms: u64, at_ms: u64, now_ms: u64) -> bool {
    now_ms < at_ms.saturating_add(period_ms)
}
