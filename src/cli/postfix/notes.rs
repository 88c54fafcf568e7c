//! The list of what is not converted exactly.

use std::collections::BTreeSet;
use std::fmt;

/// The source of parameters.
pub(super) const MAIN_CF: &str = "main.cf";
/// The source of services.
pub(super) const MASTER_CF: &str = "master.cf";

/// An entry of Postfix's configuration.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    /// A table, a parameter that is a list, or a file.
    pub(super) source: String,
    pub(super) key: String,
}

impl Place {
    pub(super) fn new(source: &str, key: &str) -> Self {
        Self { source: source.to_owned(), key: key.to_owned() }
    }

    /// A parameter of `main.cf`.
    pub(super) fn parameter(name: &str) -> Self {
        Self::new(MAIN_CF, name)
    }

    pub(super) fn note(&self, reason: impl Into<String>) -> Note {
        Note { place: self.clone(), reason: reason.into() }
    }

    /// A note that names the affected domain or address, unless that is the key.
    pub(super) fn note_on(&self, affected: &str, reason: &str) -> Note {
        match self.key == affected {
            true => self.note(reason),
            false => self.note(format!("for {affected}, {reason}")),
        }
    }
}

/// An entry that is not converted exactly, and what the fleet does instead.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Note {
    place: Place,
    reason: String,
}

impl fmt::Display for Note {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}: {}", self.place.source, self.place.key, self.reason)
    }
}

/// Each note once, in order of source and key.
pub(super) type Notes = BTreeSet<Note>;
