//! Chooses the records that a full audit log evicts: the oldest records of the actor that uses the
//! most space.
//!
//! Each kind of record has a section of its own, and customers have their own sections, because
//! they are many. A full section is shared equally among the hosts, and each host's part among its
//! actors. Hosts come first, because a stolen one can invent any number of actors.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};

use super::{AuditEntry, AuditKind};
use crate::error::TEXT_BYTES_MAX as REFUSAL_BYTES_MAX;

/// The size limit of a section of the audit log, which holds about 30,000 typical records.
pub(super) const SECTION_BYTES_MAX: usize = 4 << 20;
/// The size limit of the section with the operators' changes, which has room for an `apply` of
/// 100,000 rows.
pub(super) const CHANGES_BYTES_MAX: usize = 16 << 20;
/// The fixed size that is charged for each record, in addition to its texts.
const ENTRY_OVERHEAD_BYTES: usize = 64;
/// The prefix of the actor for actions on a customer page.
const CUSTOMER_PREFIX: &str = "customer ";
/// The prefix of the actor for the changes of a source of `apply`.
const SOURCE_PREFIX: &str = "source ";

/// A class of audit records that share one size limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Section {
    kind: AuditKind,
    is_of_customers: bool,
}

impl Section {
    pub(super) fn bytes_max(self) -> usize {
        if self.kind == AuditKind::Change && !self.is_of_customers {
            CHANGES_BYTES_MAX
        } else {
            SECTION_BYTES_MAX
        }
    }

    pub(super) fn of(entry: &AuditEntry) -> Self {
        Self { kind: entry.kind, is_of_customers: entry.record.actor.starts_with(CUSTOMER_PREFIX) }
    }
}

/// Returns the bytes that an entry counts toward the limit of its section.
pub(super) fn size(entry: &AuditEntry) -> usize {
    let record = &entry.record;
    // A refusal counts with a fixed size, because program versions word it differently and must
    // still evict the same records.
    let refused = record.refused.as_ref().map_or(0, |_| REFUSAL_BYTES_MAX);
    ENTRY_OVERHEAD_BYTES
        + record.actor.len()
        + record.what.len()
        + record.before.as_ref().map_or(0, String::len)
        + refused
}

/// Returns the bare name in an actor: `jane` in `jane at mx1 (API)`, `acme` in `customer acme`, and
/// `source panel` in `source panel at mx1`.
fn actor_name(actor: &str) -> &str {
    if actor.starts_with(SOURCE_PREFIX) {
        return actor.rsplit_once(" at ").map_or(actor, |(source, _)| source);
    }
    let rest = actor.strip_prefix(CUSTOMER_PREFIX).unwrap_or(actor);
    rest.split(' ').next().unwrap_or(rest)
}

/// The records of one actor on one host. Shares are ordered for eviction: the largest goes first,
/// and of equal shares the one with the oldest record.
#[derive(Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Share {
    bytes: usize,
    /// The ID and the size of each record, oldest first.
    records: VecDeque<(Reverse<u64>, usize)>,
}

/// Returns the IDs of the entries to delete from a full section. `entries` is the whole audit log,
/// oldest first.
pub(super) fn ids_to_evict<'a>(
    entries: impl Iterator<Item = &'a AuditEntry>,
    section: Section,
) -> BTreeSet<u64> {
    let mut by_host: BTreeMap<Option<&str>, BTreeMap<&str, Share>> = BTreeMap::new();
    for entry in entries.filter(|entry| Section::of(entry) == section) {
        let actors = by_host.entry(entry.record.host.as_deref()).or_default();
        let share = actors.entry(actor_name(&entry.record.actor)).or_default();
        share.bytes += size(entry);
        share.records.push_back((Reverse(entry.id), size(entry)));
    }
    let mut hosts: Vec<(usize, BinaryHeap<Share>)> = Vec::new();
    for actors in by_host.into_values() {
        let bytes = actors.values().map(|share| share.bytes).sum();
        hosts.push((bytes, actors.into_values().collect()));
    }
    let mut total: usize = hosts.iter().map(|(bytes, _)| bytes).sum();
    let mut excess = BTreeSet::new();
    // An eighth of the section is freed at once, so that the log is not scanned for every new
    // record.
    while total > section.bytes_max() / 8 * 7
        && let Some((of_host, shares)) = hosts.iter_mut().max_by_key(|(bytes, _)| *bytes)
        && let Some(mut share) = shares.peek_mut()
        && let Some((Reverse(id), bytes)) = share.records.pop_front()
    {
        excess.insert(id);
        share.bytes -= bytes;
        *of_host -= bytes;
        total -= bytes;
    }
    excess
}
