//! Periods of ownership: the time in which a name belongs to one customer.
//!
//! **Invariant:** nothing of one period is shown or delivered to the customer of another. What the
//! replicated state has about a domain is deleted when its period ends, in [`end_period`]. What
//! hosts keep for longer (mail, the trace and the statistics) carries the [`OwnerId`].

use std::time::Duration;

use compact_str::CompactString;

use super::Domains;
use super::lookup::parents;
use crate::clocks::UnixTime;
use crate::duration::days;
use crate::state::collections::Sharded;
use crate::state::{OwnerId, State};

/// How long the former owner of a domain is remembered. Its contacts may keep their addresses for
/// months.
const RETENTION: Duration = days(400);
/// The most former owners that are remembered for one domain. More only occur in tests of a
/// provisioning system.
const OWNERS_MAX: usize = 16;

/// The former owners of each domain name, oldest first, with the time at which their ownership
/// ended.
#[derive(Debug, Clone, Default)]
pub(in crate::state) struct FormerOwners(Sharded<CompactString, Vec<(OwnerId, UnixTime)>>);

impl FormerOwners {
    fn of(&self, name: &str) -> &[(OwnerId, UnixTime)] {
        self.0.get(name).map_or(&[], |row| &row.value)
    }

    /// Returns the former owners of the domain `name` and of the wildcards that match it.
    pub(super) fn matching(&self, name: &str) -> Vec<(OwnerId, UnixTime)> {
        let wildcards = parents(name).flat_map(|parent| self.of(&format!("*.{parent}")));
        wildcards.chain(self.of(name)).copied().collect()
    }

    /// Returns when the last period of ownership of the domain `name` ended, or the epoch if none
    /// has.
    pub(in crate::state) fn ended_at(&self, name: &str) -> UnixTime {
        self.of(name).last().map_or(UnixTime::EPOCH, |(_, at)| *at)
    }

    fn add(&mut self, name: &str, owner: OwnerId, now: UnixTime) {
        let others = self.of(name).iter().copied().filter(|(other, _)| *other != owner);
        let mut all: Vec<_> = others.chain([(owner, now)]).collect();
        all.drain(..all.len().saturating_sub(OWNERS_MAX));
        self.0.put(name.into(), 0, all);
    }

    pub(in crate::state) fn sweep(&mut self, now: UnixTime) {
        for row in self.0.clone().sorted() {
            if self.ended_at(&row.key) + RETENTION <= now {
                self.0.remove(row.key.as_str());
            }
        }
    }

    pub(in crate::state) fn rows(
        &self,
    ) -> impl Iterator<Item = (String, Vec<(OwnerId, UnixTime)>)> {
        self.0.sorted().into_iter().map(|row| (row.key.to_string(), row.value.clone()))
    }

    pub(in crate::state) fn restore(&mut self, rows: Vec<(String, Vec<(OwnerId, UnixTime)>)>) {
        for (name, owners) in rows {
            self.0.put(name.into(), 0, owners);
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
    pub fn former_owners(&self, name: &str) -> impl Iterator<Item = OwnerId> + use<> {
        self.former.matching(name).into_iter().map(|(owner, _)| owner)
    }
}

/// Ends the ownership of the domain `name` by `owner`, and deletes what the state knows about the
/// domain. Runs when a domain is removed or goes to another customer.
pub(super) fn end_period(state: &mut State, name: &str, owner: OwnerId) {
    // The pattern below has no `..`, so that a new table of the state cannot be forgotten here.
    #[rustfmt::skip]
    let State {
        domains, recipient_lists, answers, known, incidents, outages, surveyed, ended, request_time,
        // The blacklist has no index by domain, so it is searched once for all names in `ended`.
        blacklist: _,
        // The MTA-STS policy needs no deletion: it is public, and follows the row of the domain.
        mta_sts: _,
        // Tombstones can stay: each records its owner, and is restored for no other owner.
        sources: _,
        // The audit log can stay, because only admins read it.
        audit: _, changes: _,
        // The remaining fields hold nothing about a domain.
        customers: _, senders: _, default_policy: _, filters: _, return_paths: _,
        settings: _, hosts: _, authserv_ids: _, names: _, assignments: _, usages: _, traffic: _,
        certificates: _, migrations: _, notices: _, links: _, operators: _,
        losses: _, trace_log: _, failovers: _, availability: _, requests: _, clock: _,
        dkim_key: _, applied_index: _,
    } = state;
    domains.former.add(name, owner, *request_time);
    domains.restore_list(name, 0);
    recipient_lists.remove(name);
    answers.forget_domain(name);
    known.forget_domain(name);
    incidents.forget_domain(name);
    outages.forget_domain(name);
    surveyed.forget(name);
    ended.push(name.to_owned());
}
