//! Periods of ownership: the time in which a name belongs to one customer.
//!
//! **Invariant:** nothing of one period is shown or delivered to the customer of another. What the
//! replicated state has about a domain is deleted when its period ends, in [`end_period`]. What
//! hosts keep for longer (mail, the trace and the statistics) carries the [`OwnerId`].

use std::io;
use std::time::Duration;

use compact_str::CompactString;
use mxfleet_util::UnixTime;
use mxfleet_util::duration::days;

use super::Domains;
use super::lookup::parents;
use super::subdomains::Subdomains;
use crate::collections::{Row, Sharded};
use crate::parts::{Reader, Writer};
use crate::table::Table;
use crate::{OwnerId, State};

/// How long the former owner of a domain is remembered. Its contacts may keep their addresses for
/// months.
const RETENTION: Duration = days(400);
/// The most former owners that are remembered for one domain. More only occur in tests of a
/// provisioning system.
const OWNERS_MAX: usize = 16;

/// The former owners of each domain name, oldest first, with the time at which their ownership
/// ended.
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
        input.rows(|row: Row<String, _>| self.put(&row.key, row.value))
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
        self.of(name).last().map_or(UnixTime::EPOCH, |(_, at)| *at)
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
    /// Returns whether exactly this domain name has a former owner. Matching wildcards do not
    /// count.
    pub fn was_owned(&self, name: &str) -> bool {
        !self.former.of(name).is_empty()
    }

    /// Returns the former owners of the domain `name` and of the wildcards that match it.
    pub fn former_owners(&self, name: &str) -> impl Iterator<Item = OwnerId> {
        matching_names(name).flat_map(|name| self.former.of(&name)).map(|(owner, _)| *owner)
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
    state.for_each_table(|table| table.forget_domain(name));
    // The blacklist has no index by domain, so it is searched once for all names in `ended`.
    state.ended.push(name.to_owned());
}
