//! Notes for the operator on the parts of a Postfix configuration that are not converted exactly.

use std::collections::BTreeSet;

/// The Postfix file that sets parameters.
pub(super) const MAIN_CF: &str = "main.cf";
/// The Postfix file that defines services.
pub(super) const MASTER_CF: &str = "master.cf";

/// The location of an entry in Postfix's configuration.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    /// The name of the table, list parameter or file that contains the entry.
    pub(super) source: String,
    pub(super) key: String,
}

/// The severity of a difference between Postfix and the fleet, from worst to mildest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Risk {
    /// Mail that Postfix delivers may be rejected, wait, or go elsewhere.
    Mail,
    /// The generated file cannot express the entry, so the operator must configure it on the hosts.
    Setup,
    Other,
}

/// A note on an entry of Postfix's configuration that is not converted exactly.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Note {
    pub(super) risk: Risk,
    /// How the fleet differs from Postfix. The report groups notes by this text.
    pub(super) cause: &'static str,
    pub(super) place: Place,
    /// Details that apply only to this entry. The text may be empty.
    pub(super) detail: String,
    /// The domain or address that the note concerns, or `None` if it concerns the whole site.
    pub(super) affected: Option<String>,
}

/// The notes of an import, without duplicates and in the order of the report.
pub(super) type Notes = BTreeSet<Note>;

impl Place {
    pub(super) fn new(source: &str, key: &str) -> Self {
        Self { source: source.to_owned(), key: key.to_owned() }
    }

    /// Returns the location of the parameter `name` in `main.cf`.
    pub(super) fn parameter(name: &str) -> Self {
        Self::new(MAIN_CF, name)
    }

    pub(super) fn note(&self, risk: Risk, cause: &'static str) -> Note {
        Note { risk, cause, place: self.clone(), detail: String::new(), affected: None }
    }
}

impl Note {
    pub(super) fn with_detail(self, detail: impl Into<String>) -> Self {
        Self { detail: detail.into(), ..self }
    }

    pub(super) fn affecting(self, affected: &str) -> Self {
        Self { affected: Some(affected.to_owned()), ..self }
    }
}
