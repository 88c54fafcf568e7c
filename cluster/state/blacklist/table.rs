//! The table of addresses and their rejections.

use std::cmp::Reverse;
use std::io;

use bytes::Bytes;
use mxfleet_util::UnixTime;

use super::leaf::{self, AddressHistory, History, RejectionTimes};
use super::leaves::{LEAF_COUNT, Leaves};
use super::notes::Notes;
use super::rules::Rules;
use super::{Exemption, Policies, check_address};
use crate::collections::{Sharded, hash};
use crate::parts::{Reader, Writer};
use crate::table::Table;
use crate::{CommandResult, domain_of};

/// The maximum number of addresses in the table. At the limit, each new address evicts an old one.
const RECORDS_MAX: u64 = 12_000_000;
/// The maximum number of rejected addresses in one domain, about 76 MB. At the limit, each new
/// address evicts another of that domain.
const DOMAIN_TRACKED_MAX: u32 = 1_000_000;
/// The number of leaves that are searched for an address to evict from a full domain. At the limit,
/// each leaf has about one address of the domain.
const EVICTION_SCAN_LEAVES: usize = 16;
/// The size at which a leaf (hash bucket) is full. A leaf has about 10 addresses, and many more
/// only if an attacker can predict their hashes.
const LEAF_BYTES_MAX: usize = 8 << 10;
/// The number of leaves that each tick sweeps. At one tick a minute, a full pass takes about four
/// hours.
const LEAVES_PER_SWEEP: usize = LEAF_COUNT / 240;

/// The numbers of all, of rejected and of trusted addresses, in one domain or in the whole table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Counts {
    pub(super) records: u32,
    pub(super) tracked: u32,
    pub(super) trusted: u32,
}

impl Counts {
    fn of(history: &History) -> Self {
        Self {
            records: u32::from(!history.is_empty()),
            tracked: u32::from(!history.rejected.is_empty()),
            trusted: u32::from(history.accepted_at.is_some()),
        }
    }

    /// Updates the counts for a history whose contribution changes from `before` to `after`.
    fn change(&mut self, before: Self, after: Self) {
        self.records = self.records + after.records - before.records;
        self.tracked = self.tracked + after.tracked - before.tracked;
        self.trusted = self.trusted + after.trusted - before.trusted;
    }
}

/// The size limits of the table, which tests can lower.
#[derive(Debug, Clone, Copy)]
pub(super) struct Capacity {
    pub(super) records: u64,
    pub(super) of_domain: u32,
    pub(super) leaves: usize,
}

/// The blacklist table: the rejections and accepted mail of each address, with replies, exemptions
/// and frozen domains.
#[derive(Debug, Clone)]
pub(crate) struct Blacklist {
    leaves: Leaves,
    pub(super) rules: Rules,
    pub(super) notes: Notes,
    pub(super) capacity: Capacity,
    pub(super) total: Counts,
    /// Counts by domain, keyed by a hash of its name. Like `total` they are derived from `leaves`.
    domains: Sharded<u64, Counts>,
}

impl Table for Blacklist {
    fn save(&self, out: &mut Writer<'_>) -> io::Result<()> {
        self.rules.save(out)?;
        self.notes.save(out)?;
        out.rows(self.leaves.iter().map(|(at, leaf)| (at, Bytes::copy_from_slice(leaf))))
    }

    fn load(&mut self, input: &mut Reader<'_>) -> io::Result<()> {
        self.rules.load(input)?;
        self.notes.load(input)?;
        input.rows(|(at, leaf): (u32, Bytes)| {
            for record in leaf::records(&leaf) {
                self.count(record.address, &History::default(), &record.history);
            }
            self.leaves.set(at as usize, &leaf);
        })
    }
}

impl Default for Blacklist {
    fn default() -> Self {
        Self {
            leaves: Leaves::default(),
            rules: Rules::default(),
            notes: Notes::default(),
            capacity: Capacity {
                records: RECORDS_MAX,
                of_domain: DOMAIN_TRACKED_MAX,
                leaves: LEAF_COUNT,
            },
            total: Counts::default(),
            domains: Sharded::default(),
        }
    }
}

impl Blacklist {
    pub(super) fn records(&self) -> impl Iterator<Item = AddressHistory<'_>> {
        self.leaves.iter().flat_map(|(_, leaf)| leaf::records(leaf))
    }

    pub(super) fn history(&self, address: &str) -> Option<History> {
        leaf::find(self.leaves.get(self.leaf_of(address)), address)
    }

    /// Returns the history of `address` without times that are clearly after `now`, or `None` if
    /// nothing remains.
    pub(super) fn history_at(&self, address: &str, now: UnixTime) -> Option<History> {
        let history = self.history(address)?.valid_at(now);
        (!history.is_empty()).then_some(history)
    }

    /// Evicts a record from the leaf of `address` if that leaf or the table is full. Eviction
    /// prefers at most one rejection, then the domain with the most addresses, then the oldest
    /// record.
    fn make_room(&mut self, address: &str) {
        let bytes = self.leaves.get(self.leaf_of(address));
        let has_room =
            u64::from(self.total.records) < self.capacity.records && bytes.len() < LEAF_BYTES_MAX;
        if has_room {
            return;
        }
        let dropped = leaf::records(bytes)
            .max_by_key(|record| {
                let is_single = record.history.rejected.as_slice().len() <= 1;
                let records = self.domain_counts(domain_of(record.address)).records;
                (is_single, records, Reverse(record.history.newest()))
            })
            .map(|record| (record.address.to_owned(), record.history));
        if let Some((address, history)) = dropped {
            self.put(&address, &history, &History::default());
        }
    }

    /// Evicts a rejected address if the domain of `address` has too many. Eviction prefers the
    /// fewest rejections and then the oldest, so that guessed addresses do not displace blacklisted
    /// ones.
    fn make_room_in_domain(&mut self, address: &str) {
        let (domain, first) = (domain_of(address), self.leaf_of(address));
        if self.domain_counts(domain).tracked < self.capacity.of_domain {
            return;
        }
        let leaves = (first..first + EVICTION_SCAN_LEAVES).map(|at| at % self.capacity.leaves);
        let dropped = leaves
            .flat_map(|at| leaf::records(self.leaves.get(at)))
            .filter(|it| it.history.accepted_at.is_none() && domain_of(it.address) == domain)
            .min_by_key(|it| (it.history.rejected.as_slice().len(), it.history.newest()))
            .map(|record| (record.address.to_owned(), record.history));
        if let Some((address, history)) = dropped {
            self.put(&address, &history, &History::default());
        }
    }

    pub(super) fn domain_counts(&self, domain: &str) -> Counts {
        let key = self.domain_key(domain);
        self.domains.get(&key).map(|row| row.value).unwrap_or_default()
    }

    /// Returns the seeded hash under which a domain is counted. An attacker who lacks the seed
    /// cannot find collisions.
    fn domain_key(&self, domain: &str) -> u64 {
        hash(self.rules.seed, domain.as_bytes())
    }

    /// Replaces the history of an address. This is the only function that changes a leaf, so the
    /// counts always match. `before` must be the recorded history.
    pub(super) fn put(&mut self, address: &str, before: &History, after: &History) {
        if before.is_empty() && !after.is_empty() {
            self.make_room_in_domain(address);
            self.make_room(address);
        }
        let number = self.leaf_of(address);
        let changed = leaf::replace(self.leaves.get(number), address, after);
        self.leaves.set(number, &changed);
        self.count(address, before, after);
    }

    fn count(&mut self, address: &str, before: &History, after: &History) {
        let (before, after) = (Counts::of(before), Counts::of(after));
        if before == after {
            return;
        }
        self.total.change(before, after);
        let key = self.domain_key(domain_of(address));
        let mut left = after;
        let exists = self.domains.change(&key, |counts| {
            counts.change(before, after);
            left = *counts;
        });
        if !exists {
            self.domains.put(key, 0, after);
        } else if left.records == 0 {
            self.domains.remove(&key);
        }
    }

    /// Returns the number of the leaf to which `address` hashes.
    fn leaf_of(&self, address: &str) -> usize {
        let hash = hash(self.rules.seed, address.as_bytes());
        (hash >> 40) as usize % self.capacity.leaves
    }

    /// Sets the secret hash seed of a new fleet.
    pub(crate) fn set_seed(&mut self, seed: u64) {
        self.rules.seed = seed;
    }

    /// Deletes the rejections of an address, and returns whether there were any.
    pub(super) fn clear(&mut self, address: &str) -> bool {
        let Some(history) = self.history(address) else { return false };
        self.put(address, &history, &History { rejected: RejectionTimes::default(), ..history });
        !history.rejected.is_empty()
    }

    /// Deletes the rejections of the addresses in `domain` that `is_meant` selects. This reads the
    /// whole table, unless the domain has no rejections.
    pub(crate) fn clear_where(&mut self, domain: &str, is_meant: impl Fn(&str) -> bool) {
        if self.domain_counts(domain).tracked == 0 {
            return;
        }
        for AddressHistory { address, history } in self.clone().records() {
            if !history.rejected.is_empty() && domain_of(address) == domain && is_meant(address) {
                self.clear(address);
            }
        }
    }

    /// Takes an address off the blacklist by deleting its rejections.
    pub(super) fn remove(&mut self, address: &str) -> CommandResult {
        check_address(address)?;
        Ok(u64::from(self.clear(address)))
    }

    /// Exempts an address from blacklisting, or ends its exemption if `exemption` is `None`.
    pub(super) fn set_exemption(
        &mut self,
        address: &str,
        exemption: Option<&Exemption>,
        now: UnixTime,
    ) -> CommandResult {
        check_address(address)?;
        let changed = self.rules.set_exemption(address, exemption, now)?;
        if exemption.is_some() {
            self.clear(address);
        }
        Ok(changed)
    }

    /// Freezes or unfreezes a domain at an operator's request.
    pub(super) fn set_frozen(
        &mut self,
        policies: Policies<'_>,
        domain: &str,
        frozen: bool,
        now: UnixTime,
    ) -> CommandResult {
        self.rules.guard.set(domain, frozen, (now, policies.unfreeze_after()))
    }

    /// Deletes the histories and replies of the addresses that `is_meant` selects, but not their
    /// exemptions. Returns the number of deleted records.
    pub(super) fn erase(&mut self, is_meant: impl Fn(&str) -> bool) -> usize {
        self.notes.erase(&is_meant) + self.delete(is_meant)
    }

    /// Deletes everything about `domains`. This reads the whole table, unless they have no address
    /// in it.
    pub(crate) fn forget_domains(&mut self, mut domains: Vec<String>) {
        if domains.is_empty() {
            return;
        }
        domains.sort_unstable();
        let is_meant = |address: &str| {
            domains.binary_search_by(|domain| domain.as_str().cmp(domain_of(address))).is_ok()
        };
        if domains.iter().any(|domain| self.domain_counts(domain) != Counts::default()) {
            self.delete(is_meant);
        }
        self.notes.erase(is_meant);
        self.rules.forget(&domains, is_meant);
    }

    /// Deletes the histories of the addresses that `is_meant` selects, and returns their number.
    fn delete(&mut self, is_meant: impl Fn(&str) -> bool) -> usize {
        let before = self.clone();
        let meant = before.records().filter(|record| is_meant(record.address));
        meant
            .inspect(|record| self.put(record.address, &record.history, &History::default()))
            .count()
    }

    /// Deletes the expired records in the next part of the table. When a full pass ends, every few
    /// hours, this also deletes old replies and returns true.
    pub(crate) fn sweep(&mut self, policies: Policies<'_>, now: UnixTime) -> bool {
        self.rules.sweep(policies, now);
        let first = usize::try_from(self.rules.sweep_at).unwrap_or(0);
        for at in (first..first + LEAVES_PER_SWEEP).map(|at| at % LEAF_COUNT) {
            let leaf = self.leaves.get(at).to_vec();
            for record in leaf::records(&leaf) {
                let newest = record.history.newest().unwrap_or(UnixTime::EPOCH);
                let retention = policies.for_domain(domain_of(record.address)).retention();
                if newest + retention <= now {
                    self.put(record.address, &record.history, &History::default());
                }
            }
        }
        let next = (first + LEAVES_PER_SWEEP) % LEAF_COUNT;
        self.rules.sweep_at = next as u64;
        let is_done = next < first;
        if is_done {
            self.notes.sweep(|address, at| {
                at + policies.for_domain(domain_of(address)).retention() <= now
            });
        }
        is_done
    }
}
