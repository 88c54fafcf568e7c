//! Generated mail in the queue, by the message that it responds to, so that none is written twice.

use std::collections::{BTreeSet, HashMap};

use mxfleet_base::smtp::{Generated, GeneratedKind};
use mxfleet_spool::{EntryId, RecoveredEntry};
use parking_lot::Mutex;

/// See the module.
#[derive(Debug, Default)]
pub struct GeneratedMail(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    by_original: HashMap<EntryId, Vec<Generated>>,
    /// DSNs that were queued at startup, by the message that they report.
    dsns: HashMap<EntryId, Vec<EntryId>>,
    /// All messages that were queued at startup have been found.
    is_complete: bool,
}

impl GeneratedMail {
    /// Mail was generated in response to `original`.
    pub fn add(&self, original: EntryId, generated: &Generated) {
        let mut state = self.0.lock();
        let known = state.by_original.entry(original).or_default();
        if !known.contains(generated) {
            known.push(generated.clone());
        }
    }

    /// A message was found in the queue.
    pub(super) fn found(&self, entry: &RecoveredEntry) {
        let Some(generated) = &entry.generated else { return };
        let Ok(original) = generated.id.parse() else { return };
        self.add(original, generated);
        let mut state = self.0.lock();
        if !state.is_complete && matches!(generated.kind, GeneratedKind::Dsn(_)) {
            state.dsns.entry(original).or_default().push(entry.id);
        }
    }

    /// The messages with DSNs that were queued at startup. Call it once all messages are found.
    pub(super) fn originals_at_startup(&self) -> BTreeSet<EntryId> {
        let mut state = self.0.lock();
        state.is_complete = true;
        state.dsns.keys().copied().collect()
    }

    /// The DSNs about a message that were queued at startup. They are returned once.
    pub(super) fn take_dsns(&self, original: EntryId) -> Vec<EntryId> {
        self.0.lock().dsns.remove(&original).unwrap_or_default()
    }

    /// Whether mail of this kind was generated for the recipient of a message.
    pub fn contains(&self, original: EntryId, kind: GeneratedKind, recipient: u32) -> bool {
        let state = self.0.lock();
        let mut known = state.by_original.get(&original).into_iter().flatten();
        known.any(|known| known.kind == kind && known.recipients.contains(&recipient))
    }

    /// Whether any mail was generated in response to a message.
    pub(super) fn has_any(&self, original: EntryId) -> bool {
        self.0.lock().by_original.contains_key(&original)
    }

    /// The message has left the queue, so that nothing more will be generated for it.
    pub fn remove(&self, original: EntryId) {
        self.0.lock().by_original.remove(&original);
    }

    /// The messages with generated mail.
    pub fn originals(&self) -> Vec<EntryId> {
        self.0.lock().by_original.keys().copied().collect()
    }

    /// The message was passed on to the operators completely.
    pub fn remove_operator_mail(&self, original: EntryId) {
        let mut state = self.0.lock();
        if let Some(known) = state.by_original.get_mut(&original) {
            known.retain(|known| !matches!(known.kind, GeneratedKind::Role(_)));
            if known.is_empty() {
                state.by_original.remove(&original);
            }
        }
    }
}
