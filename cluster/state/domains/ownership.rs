//! Periods of ownership: the time in which a name belongs to one customer.
//!
//! **Invariant:** nothing of one period is shown or delivered to the customer of another. A host
//! keys what it learns about a domain by its [`Period`], and puts an [`OwnerStamp`] on what it
//! reports, so that a late fact matches nothing. Mail, the trace and the statistics carry the
//! [`OwnerId`]. The tables only have facts of current periods: see [`end_period`].

use std::io;
use std::sync::Arc;
use std::time::Duration;

use compact_str::CompactString;
use mxfleet_util::duration::days;
use mxfleet_util::{Added, UnixTime};

use super::lookup::parents;
use super::subdomains::Subdomains;
use super::{Domain, Domains, domain_of_route, second_route_name};
use crate::collections::{Sharded, VersionedRow};
use crate::parts::{Reader, Writer};
use crate::table::Table;
use crate::{OwnerId, State};

/// How long the former owner of a domain is remembered. Its contacts may keep their addresses for
/// months.
const RETENTION: Duration = days(400);
/// The most former owners that are remembered for one domain. More only occur in tests of a
/// provisioning system.
const OWNERS_MAX: usize = 16;

/// A route of a domain in the hands of one customer. Only the row of a route yields one.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Period {
    domain: Arc<str>,
    owner: OwnerId,
}

/// The owner for whom a host has observed a fact. It is empty until an upgrade from cluster version
/// 18 is finalized.
pub type OwnerStamp = Added<19, OwnerId>;

impl Period {
    /// Returns the name of the domain or wildcard, or of its second route.
    pub fn domain(&self) -> &str {
        &self.domain
    }

    /// Returns the route's row, unless this period has ended.
    pub fn row<'a>(&self, state: &'a State) -> Option<&'a Domain> {
        state.domains.route(&self.domain).filter(|row| row.owner == self.owner)
    }

    /// Returns the stamp for a command that reports a fact of this period.
    pub fn stamp(&self, state: &State) -> OwnerStamp {
        state.hosts.since(self.owner).map(Into::into).unwrap_or_default()
    }
}

impl Domain {
    /// Returns the domain's current period of ownership.
    pub fn period(&self) -> Period {
        Period { domain: self.name.as_str().into(), owner: self.owner }
    }
}

/// The former owners of each domain name, oldest first, with the time at which their ownership
/// ended. A removed customer is the former owner of `@` and its ID, which is also its key among the
/// sources, so that its source pays for the record.
#[derive(Debug, Clone, Default)]
pub(crate) struct FormerOwners {
    rows: Sharded<CompactString, Vec<(OwnerId, UnixTime)>>,
    /// The keys of `rows`, for finding those below a wildcard.
    pub(super) names: Subdomains,
}

impl Table for FormerOwners {
    fn save(&self, out: &mut Writer<'_>) -> io::Result<()> {
        self.rows.save(out)
    }

    fn load(&mut self, input: &mut Reader<'_>) -> io::Result<()> {
        input.rows(|row: VersionedRow<String, _>| self.put(&row.key, row.value))
    }
}

/// Returns the names of the wildcards that would match the domain `name`, and that name itself.
pub(super) fn matching_names(name: &str) -> impl Iterator<Item = String> {
    parents(name).map(|parent| format!("*.{parent}")).chain([name.to_owned()])
}

impl FormerOwners {
    pub(super) fn of(&self, name: &str) -> &[(OwnerId, UnixTime)] {
        self.rows.get(name).map_or(&[], |row| &row.value)
    }

    /// Returns when the last period of ownership of the domain `name` ended, or the epoch if none
    /// has.
    pub(crate) fn ended_at(&self, name: &str) -> UnixTime {
        self.of(domain_of_route(name)).last().map_or(UnixTime::EPOCH, |(_, at)| *at)
    }

    fn iter(&self) -> impl Iterator<Item = (&str, OwnerId)> {
        let rows = self.rows.sorted().into_iter();
        rows.flat_map(|row| row.value.iter().map(|(owner, _)| (row.key.as_str(), *owner)))
    }

    fn add(&mut self, name: &str, owner: OwnerId, now: UnixTime) {
        let others = self.of(name).iter().copied().filter(|(other, _)| *other != owner);
        let mut all: Vec<_> = others.chain([(owner, now)]).collect();
        all.drain(..all.len().saturating_sub(OWNERS_MAX));
        self.put(name, all);
    }

    fn put(&mut self, name: &str, owners: Vec<(OwnerId, UnixTime)>) {
        self.rows.put(name.into(), 0, owners);
        self.names.insert(name);
    }

    pub(crate) fn forget(&mut self, name: &str) {
        self.rows.remove(name);
        self.names.remove(name);
    }

    pub(crate) fn sweep(&mut self, now: UnixTime) {
        for row in self.rows.clone().sorted() {
            if self.ended_at(&row.key) + RETENTION <= now {
                self.forget(&row.key);
            }
        }
    }
}

impl Domains {
    /// Returns the current period of the domain or route `name`, if there is such a row.
    pub fn period(&self, name: &str) -> Option<Period> {
        self.route(name).map(Domain::period)
    }

    /// Returns the current period of the domain `name`, unless it has begun after `time`.
    pub fn period_at(&self, name: &str, time: UnixTime) -> Option<Period> {
        self.period(name).filter(|_| self.former.ended_at(name) <= time)
    }

    /// Returns whether a fact with this stamp belongs to the current period of the domain `name`.
    pub(crate) fn is_current(&self, name: &str, stamp: &OwnerStamp) -> bool {
        stamp.get().is_none_or(|owner| self.route(name).is_some_and(|row| row.owner == *owner))
    }

    /// Returns whether exactly this domain name has a former owner. Matching wildcards do not
    /// count.
    pub fn was_owned(&self, name: &str) -> bool {
        !self.former.of(name).is_empty()
    }

    /// Returns each domain that has left a customer in the last 400 days, with that customer.
    pub fn former_domains(&self) -> impl Iterator<Item = (&str, OwnerId)> {
        self.former.iter().filter(|(name, _)| !name.starts_with('@'))
    }

    /// Returns the ID and the owner ID of each customer that was removed in the last 400 days.
    pub fn former_customers(&self) -> impl Iterator<Item = (&str, OwnerId)> {
        self.former.iter().filter_map(|(name, owner)| Some((name.strip_prefix('@')?, owner)))
    }

    /// Returns the former owners of the domain `name` and of the wildcards that match it.
    pub fn former_owners(&self, name: &str) -> impl Iterator<Item = OwnerId> {
        matching_names(name).flat_map(|name| self.former.of(&name)).map(|(owner, _)| *owner)
    }
}

/// Remembers the ID of a removed customer, whose last mail may still have to be billed.
pub(crate) fn remember_customer(state: &mut State, id: &str, owner: OwnerId) {
    if state.has_version(19) {
        state.domains.former.add(&format!("@{id}"), owner, state.request_time);
    }
}

/// Ends the ownership of the domain `name` by `owner`, and deletes what the state knows about the
/// domain. Runs when a domain is removed or goes to another customer.
///
/// Three tables keep their rows: the MTA-STS policy is public, a tombstone is restored for no other
/// owner, and only admins read the audit log.
pub(super) fn end_period(state: &mut State, name: &str, owner: OwnerId) {
    state.domains.former.add(name, owner, state.request_time);
    state.domains.restore_list(name, 0);
    for route in [name, &second_route_name(name)] {
        state.for_each_table(|table| table.forget_domain(route));
    }
    // The blacklist has no index by domain, so it is searched once for all names in `ended`.
    state.ended.push(name.to_owned());
}
