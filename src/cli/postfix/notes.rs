//! Notes for the operator on what an import has not converted. This module does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use mxfleet_base::smtp::printable;

use crate::output::ellipsize;

/// The maximum length of the examples of one cause in the summary.
const EXAMPLES_CHARS_MAX: usize = 200;

/// The differences between Postfix and the fleet: for each cause, the entries that it concerns.
#[derive(Debug, Default)]
pub(super) struct Notes(BTreeMap<String, BTreeSet<String>>);

impl Notes {
    /// Notes that `entry`, such as a domain or a table, differs for the reason `cause`.
    pub(super) fn add(&mut self, cause: &str, entry: &str) {
        self.0.entry(printable(cause)).or_default().insert(printable(entry));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns one line for each cause, with its first entries, for the terminal.
    pub(super) fn summary(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for (cause, entries) in &self.0 {
            let all = Vec::from_iter(entries.iter().map(String::as_str)).join(", ");
            let examples = ellipsize(&all, EXAMPLES_CHARS_MAX);
            lines.push(format!("not exact: {cause} ({}): {examples}", entries.len()));
        }
        lines
    }

    /// Returns each cause with all its entries, for the comments of the generated file.
    pub(super) fn full(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for (cause, entries) in &self.0 {
            lines.extend([String::new(), format!("not exact: {cause}")]);
            lines.extend(entries.iter().map(|entry| format!("  {entry}")));
        }
        lines
    }
}
