//! The audit log: who changed the state, logged in or searched for mail, and when.
//!
//! **Invariant:** nobody can push out records of another kind, or those of an actor who has fewer
//! (`shares.rs`).

mod changes;
mod shares;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use mxfleet_util::UnixTime;
use mxfleet_util::duration::days;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub(super) use self::changes::RowChange;
use self::shares::Section;
use crate::audit_event::{ACTOR_BYTES_MAX, AuditKind, WHAT_BYTES_MAX};
use crate::collections::Ring;
use crate::links::{LinkCommand, LinkRequest};
use crate::parts::{Purpose, Reader, Writer};
use crate::table::Table;
use crate::text::clip;
use crate::{Command, CommandError, Person, Request, State, domain_of};

/// How long audit records are kept. Audits require a year, and privacy laws require a limit.
const AGE_MAX: Duration = days(365);
/// How far back an event may be dated. An event that seems to have waited longer for a quorum comes
/// from a wrong clock.
const DELAY_MAX: Duration = days(30);

/// A record in the audit log of who did what, and when.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AuditRecord {
    /// The log index of the request.
    pub index: u64,
    /// When the action happened.
    pub at: UnixTime,
    /// Who performed the action, according to the host that sent the request.
    pub actor: String,
    /// The name of the host that sent the request, according to its certificate.
    pub host: Option<String>,
    /// What was done, as a command line if there is one.
    pub what: String,
    /// The values that were replaced or removed.
    pub before: Option<String>,
    /// Why the action was refused, or `None` if it was applied.
    pub refused: Option<String>,
}

/// An audit record with its kind and its position in the audit log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditEntry {
    /// The ID of the entry, which is the same on all hosts. Newer entries have higher IDs.
    pub id: u64,
    pub kind: AuditKind,
    pub record: AuditRecord,
}

#[derive(Debug, Clone, Default)]
pub(super) struct AuditLog {
    /// All entries, oldest first. The ring has no limit of its own, because each section has a size
    /// limit.
    entries: Arc<Ring<Arc<AuditEntry>, { usize::MAX }>>,
    /// The size of each section, derived from `entries`.
    bytes: BTreeMap<Section, usize>,
}

impl Table for AuditLog {
    fn save(&self, out: &mut Writer<'_>) -> io::Result<()> {
        let is_for_digest = out.purpose == Purpose::Digest;
        out.rows(self.entries.iter().cloned().map(|mut entry| {
            if is_for_digest && entry.record.refused.is_some() {
                Arc::make_mut(&mut entry).record.refused = Some(String::new());
            }
            entry
        }))
    }

    fn load(&mut self, input: &mut Reader<'_>) -> io::Result<()> {
        input.rows(|entry| {
            self.push(entry);
        })
    }
}

impl State {
    /// Returns all entries of the audit log, newest first.
    pub fn audit_entries(&self) -> impl Iterator<Item = &AuditEntry> {
        self.audit.iter()
    }

    /// Returns the audit records of changes, newest first.
    pub fn audit(&self) -> impl Iterator<Item = &AuditRecord> {
        let is_change = |entry: &&AuditEntry| entry.kind == AuditKind::Change;
        self.audit.iter().filter(is_change).map(|entry| &entry.record)
    }
}

impl AuditLog {
    /// Adds the audit records for a request that `host` has sent.
    pub(super) fn record(
        &mut self,
        (index, now): (u64, UnixTime),
        host: Option<&str>,
        request: &Request,
        outcome: Result<Vec<RowChange>, &CommandError>,
    ) {
        let cut = |text: &str| clip(text, WHAT_BYTES_MAX).to_owned();
        let record = |at, actor: &str, what, refused| {
            let (actor, host) = (clip(actor, ACTOR_BYTES_MAX).to_owned(), host.map(str::to_owned));
            AuditRecord { index, at, actor, host, what, before: None, refused }
        };
        let Request { actor, command, .. } = request;
        match (command, outcome) {
            (Command::Audit(events), Ok(_)) => {
                for event in events {
                    let at = event.at.clamp(now - DELAY_MAX, now);
                    let refused = event.refused.as_deref().map(cut);
                    self.add(event.kind, record(at, &event.actor, cut(&event.what), refused));
                }
            }
            (_, Ok(changes)) => {
                for RowChange { what, before, .. } in RowChange::merged(changes) {
                    self.add(
                        kind_of(command),
                        AuditRecord { before, ..record(now, actor, what, None) },
                    );
                }
            }
            (_, Err(why)) => {
                if let Some(what) = command.summary() {
                    self.add(
                        kind_of(command),
                        record(now, actor, cut(&what), Some(why.to_string())),
                    );
                }
            }
        }
    }

    fn last_id(&self) -> u64 {
        self.entries.iter().next_back().map_or(0, |entry| entry.id)
    }

    fn add(&mut self, kind: AuditKind, record: AuditRecord) {
        let entry = Arc::new(AuditEntry { id: self.last_id() + 1, kind, record });
        let section = Section::of(&entry);
        if self.push(entry) > section.bytes_max() {
            let excess = shares::ids_to_evict(self.entries.iter().map(Arc::as_ref), section);
            self.rewrite(|entry| (!excess.contains(&entry.id)).then(|| Arc::clone(entry)));
        }
    }

    /// Appends an entry, and returns the new size of its section in bytes.
    fn push(&mut self, entry: Arc<AuditEntry>) -> usize {
        let bytes = self.bytes.entry(Section::of(&entry)).or_default();
        *bytes += shares::size(&entry);
        Arc::make_mut(&mut self.entries).push(entry);
        *bytes
    }

    /// Replaces each entry with the result of `change`, or deletes it if that is `None`.
    fn rewrite(&mut self, change: impl Fn(&Arc<AuditEntry>) -> Option<Arc<AuditEntry>>) {
        self.bytes.clear();
        for entry in std::mem::take(&mut self.entries).iter().filter_map(change) {
            self.push(entry);
        }
    }

    /// Deletes the records that are older than `AGE_MAX`.
    pub(super) fn sweep(&mut self, now: UnixTime) {
        let is_old = |entry: &Arc<AuditEntry>| entry.record.at + AGE_MAX <= now;
        if self.entries.iter().any(is_old) {
            self.rewrite(|entry| (!is_old(entry)).then(|| Arc::clone(entry)));
        }
    }

    /// Masks a person's address in the records of searches. The actor and the domain of each search
    /// remain.
    pub(super) fn erase(&mut self, person: &Person) {
        let erased = |word: &str| {
            let address = Person::addresses_in(word).find(|address| person.has_address(address))?;
            Some(format!("***@{}", domain_of(address)))
        };
        self.rewrite(|entry| {
            let mut entry = Arc::clone(entry);
            if entry.kind == AuditKind::Search
                && entry.record.what.split(' ').any(|word| erased(word).is_some())
            {
                let words = entry.record.what.split(' ');
                let words = words.map(|word| erased(word).unwrap_or_else(|| word.to_owned()));
                let what = words.collect::<Vec<_>>().join(" ");
                Arc::make_mut(&mut entry).record.what = what;
            }
            Some(entry)
        });
    }

    /// Returns all entries, newest first.
    pub(super) fn iter(&self) -> impl Iterator<Item = &AuditEntry> {
        self.entries.iter().rev().map(Arc::as_ref)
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
