//! Formats the notes of a Postfix import by cause: in full for the generated file, and as a summary
//! for the terminal. This module does no I/O.

use std::collections::BTreeSet;

use super::address::split_address;
use super::notes::{Note, Notes, Risk};
use crate::output::{ellipsize, pluralize, sanitize};

/// The maximum number of lines in the summary, which fill about two screens.
const LINES_MAX: usize = 44;
/// The maximum number of characters of an example in the summary.
const EXAMPLE_CHARS_MAX: usize = 160;
/// The maximum number of entries that the summary shows for a cause that puts mail at risk.
const EXAMPLES_MAX: usize = 2;
/// The maximum number of domains and addresses that the report names for one entry.
const AFFECTED_MAX: usize = 20;

/// The notes that have the same risk and cause.
struct Group<'a>(&'a [&'a Note]);

fn groups<'a>(notes: &'a [&'a Note]) -> impl Iterator<Item = Group<'a>> {
    notes.chunk_by(|a, b| (a.risk, a.cause) == (b.risk, b.cause)).map(Group)
}

impl Group<'_> {
    fn heading(&self) -> String {
        let Note { risk, cause, .. } = self.0[0];
        let risk = match risk {
            Risk::Mail => "MAIL AT RISK",
            Risk::Setup => "to do",
            Risk::Other => "to review",
        };
        format!("not exact, {risk}: {cause}")
    }

    /// Returns one line for each Postfix entry in the group, however many addresses the entry
    /// concerns.
    fn entries(&self) -> impl Iterator<Item = String> {
        self.0.chunk_by(|a, b| (&a.place, &a.detail) == (&b.place, &b.detail)).map(|same| {
            let Note { place, detail, .. } = same[0];
            let mut affected: Vec<&str> =
                same.iter().filter_map(|n| n.affected.as_deref()).collect();
            affected.retain(|name| same.len() > 1 || *name != place.key);
            let affected = (!affected.is_empty())
                .then(|| format!("for {}", join_at_most(&affected, AFFECTED_MAX)));
            let fields = [&place.source, &place.key].into_iter().chain(&affected).chain([detail]);
            let fields: Vec<&str> = fields.map(String::as_str).filter(|f| !f.is_empty()).collect();
            fields.join(": ")
        })
    }

    fn summary(&self) -> Vec<String> {
        if self.0[0].risk != Risk::Mail {
            let keys = Vec::from_iter(BTreeSet::from_iter(self.0.iter().map(|n| &*n.place.key)));
            return vec![format!("{} ({})", self.heading(), join_at_most(&keys, 4))];
        }
        let count = pluralize(self.entries().count() as u64, "difference");
        let examples = self
            .entries()
            .take(EXAMPLES_MAX)
            .map(|line| format!("    {}", ellipsize(&line, EXAMPLE_CHARS_MAX)));
        [format!("{} ({count})", self.heading())].into_iter().chain(examples).collect()
    }
}

fn join_at_most(names: &[&str], most: usize) -> String {
    match names.split_at_checked(most).filter(|(_, rest)| !rest.is_empty()) {
        Some((shown, rest)) => format!("{} and {} more", shown.join(", "), rest.len()),
        None => names.join(", "),
    }
}

/// Returns `line` without control characters, which table keys and error messages may contain.
fn printable(line: &str) -> String {
    sanitize(&line.replace(['\n', '\t'], " "))
}

/// Returns the domains that the fleet lacks, or treats differently than Postfix does.
pub(super) fn inexact_domains(notes: &Notes) -> BTreeSet<&str> {
    notes.iter().filter_map(|note| Some(split_address(note.affected.as_deref()?).1)).collect()
}

/// Returns the lines of the short report that is printed on the terminal.
pub(super) fn summary(notes: &Notes) -> Vec<String> {
    let (notes, mut lines) = (Vec::from_iter(notes), Vec::new());
    for (shown, summary) in groups(&notes).map(|group| group.summary()).enumerate() {
        if lines.len() + summary.len() > LINES_MAX {
            let rest = (groups(&notes).count() - shown) as u64;
            lines.push(format!("not exact: {} that only the file has", pluralize(rest, "cause")));
            break;
        }
        lines.extend(summary.iter().map(|line| printable(line)));
    }
    lines
}

/// Returns the lines of the complete report, which become comments in the generated file.
pub(super) fn full(notes: &Notes) -> Vec<String> {
    let (domains, notes) = (Vec::from_iter(inexact_domains(notes)), Vec::from_iter(notes));
    let mut lines = Vec::new();
    for group in groups(&notes) {
        lines.extend([String::new(), group.heading()]);
        lines.extend(group.entries().map(|line| format!("  {line}")));
    }
    if !domains.is_empty() {
        lines.extend([String::new(), "Domains that are not converted exactly:".to_owned()]);
        lines.extend(domains.chunks(4).map(|names| format!("  {}", names.join(" "))));
    }
    lines.iter().map(|line| printable(line)).collect()
}

#[cfg(test)]
mod tests {
    use super::super::notes::Place;
    use super::*;

    #[test]
    fn a_large_table_neither_fills_the_report_nor_hides_the_mail_at_risk() {
        let alias = |(key, domain)| {
            let place = Place::new("hash:/aliases", &format!("user{key}"));
            place.note(Risk::Other, "an alias").affecting(&format!("user{key}@d{domain}.test"))
        };
        let mut notes: Notes =
            (0..300).flat_map(|key| (0..30).map(move |of| (key, of))).map(alias).collect();
        notes.insert(
            Place::new("transport", "z.test").note(Risk::Mail, "left out").affecting("z.test"),
        );
        let expected = [
            "not exact, MAIL AT RISK: left out (1 difference)",
            "    transport: z.test",
            "not exact, to review: an alias (user0, user1, user10, user100 and 296 more)",
        ];
        assert_eq!(summary(&notes), expected);
        assert!(full(&notes).len() < 320 && inexact_domains(&notes).len() == 31);
    }
}
