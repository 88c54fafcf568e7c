//! Problems of automatic work, shown to operators until they are over.

use serde::{Deserialize, Serialize};

use super::text::clip;
use crate::clocks::UnixTime;

const TEXT_BYTES_MAX: usize = 2000;

/// Why something that the fleet does automatically fails.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fault {
    /// The reason, in plain words.
    pub text: String,
    /// Since when it fails.
    pub since: UnixTime,
}

impl Fault {
    /// Whether `text` is the recorded reason.
    pub(super) fn is_recorded(recorded: Option<&Self>, text: Option<&str>) -> bool {
        recorded.map(|fault| fault.text.as_str()) == text.map(|text| clip(text, TEXT_BYTES_MAX))
    }

    /// Record the current reason, or `None` if it works. Returns whether that changed anything.
    pub(super) fn record(recorded: &mut Option<Self>, text: Option<&str>, now: UnixTime) -> bool {
        let text = text.map(|text| clip(text, TEXT_BYTES_MAX));
        if Self::is_recorded(recorded.as_ref(), text) {
            return false;
        }
        // Another reason does not restart the clock: it still fails.
        let since = recorded.as_ref().map_or(now, |fault| fault.since);
        *recorded = text.map(|text| Self { text: text.to_owned(), since });
        true
    }
}
