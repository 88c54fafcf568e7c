//! Tracks which mail this host has generated for each queued message, to avoid duplicates.

use std::collections::{BTreeSet, HashMap};

use mxfleet_base::smtp::{Generated, GeneratedKind};
use mxfleet_spool::{EntryId, RecoveredEntry};
use parking_lot::Mutex;

/// An index of DSNs and other generated mail, by the queued message that each responds to.
#[derive(Debug, Default)]
pub struct GeneratedMail(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    by_original: HashMap<EntryId, Vec<Generated>>,
    /// DSNs that were queued at startup, by the message that they report.
    dsns: HashMap<EntryId, Vec<EntryId>>,
    /// Whether the scan of the queue at startup has finished.
    is_complete: bool,
}

impl GeneratedMail {
    /// Records that mail was generated in response to the message `original`.
    pub fn add(&self, original: EntryId, generated: &Generated) {
        let mut state = self.0.lock();
        let known = state.by_original.entry(original).or_default();
        if !known.contains(generated) {
            known.push(generated.clone());
        }
    }

    /// Indexes a message that was recovered from the spool, if it is generated mail.
    pub(super) fn add_recovered(&self, entry: &RecoveredEntry) {
        let Some(generated) = &entry.generated else { return };
        let Ok(original) = generated.id.parse() else { return };
        self.add(original, generated);
        let mut state = self.0.lock();
        if !state.is_complete && matches!(generated.kind, GeneratedKind::Dsn(_)) {
            state.dsns.entry(original).or_default().push(entry.id);
        }
    }

    /// Returns the messages for which DSNs were queued at startup. Call this after the whole queue
    /// has been scanned.
    pub(super) fn originals_at_startup(&self) -> BTreeSet<EntryId> {
        let mut state = self.0.lock();
        state.is_complete = true;
        state.dsns.keys().copied().collect()
    }

    /// Removes and returns the IDs of the DSNs about `original` that were queued at startup.
    pub(super) fn take_dsns(&self, original: EntryId) -> Vec<EntryId> {
        self.0.lock().dsns.remove(&original).unwrap_or_default()
    }

    /// Returns whether mail of `kind` was generated for this recipient of the message `original`.
    pub fn contains(&self, original: EntryId, kind: GeneratedKind, recipient: u32) -> bool {
        let state = self.0.lock();
        let mut known = state.by_original.get(&original).into_iter().flatten();
        known.any(|known| known.kind == kind && known.recipients.contains(&recipient))
    }

    /// Returns whether any mail was generated in response to the message `original`.
    pub(super) fn has_any(&self, original: EntryId) -> bool {
        self.0.lock().by_original.contains_key(&original)
    }

    /// Forgets the message `original`, which has left the queue and so causes no more mail.
    pub fn remove(&self, original: EntryId) {
        self.0.lock().by_original.remove(&original);
    }

    /// Returns the IDs of all messages for which mail was generated.
    pub fn originals(&self) -> Vec<EntryId> {
        self.0.lock().by_original.keys().copied().collect()
    }
}
