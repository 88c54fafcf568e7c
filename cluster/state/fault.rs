//! Problems of automatic work, shown to operators until they are over.

use mxfleet_util::UnixTime;
use serde::{Deserialize, Serialize};

use crate::text::clip;

const TEXT_BYTES_MAX: usize = 2000;

/// An ongoing failure of a task that the fleet runs automatically.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fault {
    /// The reason for the failure, in plain words.
    pub text: String,
    /// When the task began to fail.
    pub since: UnixTime,
}

impl Fault {
    /// Returns whether `recorded` already has `text` as its reason, or both are `None`.
    pub(super) fn is_recorded(recorded: Option<&Self>, text: Option<&str>) -> bool {
        recorded.map(|fault| fault.text.as_str()) == text.map(|text| clip(text, TEXT_BYTES_MAX))
    }

    /// Records `text` as the reason why a task fails, or clears the fault if it is `None`. Returns
    /// whether anything changed.
    pub(super) fn record(recorded: &mut Option<Self>, text: Option<&str>, now: UnixTime) -> bool {
        let text = text.map(|text| clip(text, TEXT_BYTES_MAX));
        if Self::is_recorded(recorded.as_ref(), text) {
            return false;
        }
        // A new reason keeps the start time of the fault, because the task has not worked in
        // between.
        let since = recorded.as_ref().map_or(now, |fault| fault.since);
        *recorded = text.map(|text| Self { text: text.to_owned(), since });
        true
    }
}
