//! The audit log: who changed the state, logged in or searched for mail, and when.
//!
//! **Invariant:** nobody can push out records of another kind, or those of an actor who has fewer
//! (`shares.rs`).

mod shares;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use self::shares::Section;
use super::audit_event::{ACTOR_BYTES_MAX, AuditKind, WHAT_BYTES_MAX};
use super::collections::{Ring, in_pieces};
use super::text::clip;
use super::{Command, LinkCommand, LinkRequest, Outcome, Request, State, domain_of};

/// The cluster version from which the log has kinds and shares.
pub const AUDIT_EVENTS_SINCE: u16 = 5;
/// Before that version, all actors share this many records.
const FORMER_RECORDS_MAX: usize = 10_000;
/// Older records are deleted: audits require a year, privacy laws an end.
const AGE_MAX_MS: u64 = 365 * 24 * 3_600_000;
/// An event that claims to have waited longer for a quorum comes from a wrong clock.
const DELAY_MAX_MS: u64 = 30 * 24 * 3_600_000;

/// Who did what.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditRecord {
    /// The log index of the request.
    pub index: u64,
    /// When it happened: milliseconds since 1970, UTC.
    pub at_ms: u64,
    /// Who did it, according to the host that sent it.
    pub actor: String,
    /// The name of that host, according to its certificate.
    pub host: Option<String>,
    /// What was done, as a command line if there is one.
    pub what: String,
    /// Why it was refused; `None` if it was applied.
    pub refused: Option<String>,
}

/// A record with its place in the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditEntry {
    /// Newer records have higher IDs. From [`AUDIT_EVENTS_SINCE`] on, all hosts agree on them.
    pub id: u64,
    pub kind: AuditKind,
    pub record: AuditRecord,
}

/// Only one of its two lists has records.
#[derive(Debug, Clone, Default)]
pub(super) struct AuditLog {
    /// The log as hosts of older versions keep it.
    former: Ring<Arc<AuditEntry>, FORMER_RECORDS_MAX>,
    /// The sections bound it.
    entries: Arc<Ring<Arc<AuditEntry>, { usize::MAX }>>,
    /// The size of `entries`; derived.
    bytes: BTreeMap<Section, usize>,
}

impl State {
    /// The audit log, from the newest to the oldest entry.
    pub fn audit_entries(&self) -> impl Iterator<Item = &AuditEntry> {
        self.audit.iter()
    }

    /// The changes in the audit log, from the newest to the oldest.
    pub fn audit(&self) -> impl Iterator<Item = &AuditRecord> {
        let is_change = |entry: &&AuditEntry| entry.kind == AuditKind::Change;
        self.audit.iter().filter(is_change).map(|entry| &entry.record)
    }
}

impl AuditLog {
    /// Add the records of a request that `host` sent. `version` is that of the cluster.
    pub(super) fn record(
        &mut self,
        (index, now_ms): (u64, u64),
        version: Option<u16>,
        host: Option<&str>,
        request: &Request,
        outcome: &Outcome,
    ) {
        let record = |at_ms, actor: &str, what: &str| AuditRecord {
            index,
            at_ms,
            actor: clip(actor, ACTOR_BYTES_MAX).to_owned(),
            host: host.map(str::to_owned),
            what: clip(what, WHAT_BYTES_MAX).to_owned(),
            refused: outcome.as_ref().err().map(ToString::to_string),
        };
        if let (Command::Audit(events), Ok(_)) = (&request.command, outcome) {
            for event in events {
                let at_ms = event.at_ms.clamp(now_ms.saturating_sub(DELAY_MAX_MS), now_ms);
                self.add(event.kind, record(at_ms, &event.actor, &event.what));
            }
        } else if let Some(what) = request.command.summary() {
            let record = record(now_ms, &request.actor, &what);
            if version < Some(AUDIT_EVENTS_SINCE) && self.last_id() == 0 {
                let id = self.last_former_id() + 1;
                self.former.push(Arc::new(AuditEntry { id, kind: AuditKind::Change, record }));
            } else {
                self.add(kind_of(&request.command), record);
            }
        }
    }

    fn last_id(&self) -> u64 {
        self.entries.iter().next_back().map_or(0, |entry| entry.id)
    }

    fn last_former_id(&self) -> u64 {
        self.former.iter().next_back().map_or(0, |entry| entry.id)
    }

    fn add(&mut self, kind: AuditKind, record: AuditRecord) {
        let former = std::mem::take(&mut self.former);
        let former = former.iter().map(|entry| (entry.kind, entry.record.clone()));
        for (kind, record) in former.chain([(kind, record)]) {
            let entry = Arc::new(AuditEntry { id: self.last_id() + 1, kind, record });
            let section = Section::of(&entry);
            if self.push(entry) > shares::SECTION_BYTES_MAX {
                let excess = shares::excess(self.entries.iter().map(Arc::as_ref), section);
                self.rewrite(|entry| (!excess.contains(&entry.id)).then(|| Arc::clone(entry)));
            }
        }
    }

    /// Returns the size of the entry's section.
    fn push(&mut self, entry: Arc<AuditEntry>) -> usize {
        let bytes = self.bytes.entry(Section::of(&entry)).or_default();
        *bytes += shares::size(&entry);
        Arc::make_mut(&mut self.entries).push(entry);
        *bytes
    }

    /// Replace or delete each entry.
    fn rewrite(&mut self, change: impl Fn(&Arc<AuditEntry>) -> Option<Arc<AuditEntry>>) {
        self.bytes.clear();
        for entry in std::mem::take(&mut self.entries).iter().filter_map(change) {
            self.push(entry);
        }
    }

    /// Delete old records.
    pub(super) fn sweep(&mut self, now_ms: u64) {
        let is_old =
            |entry: &Arc<AuditEntry>| entry.record.at_ms.saturating_add(AGE_MAX_MS) <= now_ms;
        self.former.remove(is_old);
        if self.entries.iter().any(is_old) {
            self.rewrite(|entry| (!is_old(entry)).then(|| Arc::clone(entry)));
        }
    }

    /// Take a person's address out of the searches. Who searched in which domain remains.
    pub(super) fn erase(&mut self, address: &str) {
        let (address, erased) = (address.to_lowercase(), format!("***@{}", domain_of(address)));
        let is_it = |word: &str| word.trim_matches(['<', '>', ',']).to_lowercase() == address;
        self.rewrite(|entry| {
            let mut entry = Arc::clone(entry);
            if entry.kind == AuditKind::Search && entry.record.what.split(' ').any(is_it) {
                let words = entry.record.what.split(' ');
                let words = words.map(|word| if is_it(word) { erased.as_str() } else { word });
                let what = words.collect::<Vec<_>>().join(" ");
                Arc::make_mut(&mut entry).record.what = what;
            }
            Some(entry)
        });
    }

    /// From the newest to the oldest.
    pub(super) fn iter(&self) -> impl Iterator<Item = &AuditEntry> {
        self.former.iter().chain(self.entries.iter()).rev().map(Arc::as_ref)
    }

    pub(super) fn former_chunks(&self) -> impl Iterator<Item = Vec<AuditRecord>> {
        self.former.chunks().map(|chunk| chunk.iter().map(|entry| entry.record.clone()).collect())
    }

    pub(super) fn absorb_former(&mut self, chunk: Vec<AuditRecord>) {
        let entry = |(id, record)| Arc::new(AuditEntry { id, kind: AuditKind::Change, record });
        let ids = self.last_former_id() + 1..;
        self.former.push_chunk(ids.zip(chunk).map(entry).collect());
    }

    pub(super) fn pieces(&self, rows: usize) -> impl Iterator<Item = Vec<AuditEntry>> {
        in_pieces(self.entries.iter().map(|entry| AuditEntry::clone(entry)), rows)
    }

    pub(super) fn absorb(&mut self, piece: Vec<AuditEntry>) {
        for entry in piece {
            self.push(Arc::new(entry));
        }
    }
}

fn kind_of(command: &Command) -> AuditKind {
    match command {
        Command::Link(LinkCommand::Issue {
            request: LinkRequest::Domain | LinkRequest::Contact(_),
            ..
        }) => AuditKind::LinkRequest,
        _ => AuditKind::Change,
    }
}
