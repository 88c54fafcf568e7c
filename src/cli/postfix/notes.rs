//! What is not converted exactly.

use std::collections::BTreeSet;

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

/// What a difference means, the worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Risk {
    /// Mail that Postfix delivers may be rejected, wait, or go elsewhere.
    Mail,
    /// The file cannot express it, so the operator must set it on the hosts.
    Setup,
    Other,
}

/// An entry that is not converted exactly.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Note {
    pub(super) risk: Risk,
    /// What differs. The report has each cause once.
    pub(super) cause: &'static str,
    pub(super) place: Place,
    /// What is particular about this entry; may be empty.
    pub(super) detail: String,
    /// The domain or address that it concerns, unless it concerns the whole site.
    pub(super) affected: Option<String>,
}

/// Each note once, in the order of the report.
pub(super) type Notes = BTreeSet<Note>;

impl Place {
    pub(super) fn new(source: &str, key: &str) -> Self {
        Self { source: source.to_owned(), key: key.to_owned() }
    }

    /// A parameter of `main.cf`.
    pub(super) fn parameter(name: &str) -> Self {
        Self::new(MAIN_CF, name)
    }

    pub(super) fn note(&self, risk: Risk, cause: &'static str) -> Note {
        Note { risk, cause, place: self.clone(), detail: String::new(), affected: None }
    }
}

impl Note {
    pub(super) fn with(self, detail: impl Into<String>) -> Self {
        Self { detail: detail.into(), ..self }
    }

    pub(super) fn on(self, affected: &str) -> Self {
        Self { affected: Some(affected.to_owned()), ..self }
    }
}
