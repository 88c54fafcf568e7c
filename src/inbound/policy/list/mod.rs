//! Reads the recipient list of a customer, in the form in which the customer's system exports it.
//!
//! ```text
//! # Staff
//! jane.doe
//! bob@acme.test
//! sales-*
//! ```
//!
//! A line is a local part or an address, and `*` matches any text. Postfix tables, exports of
//! spreadsheets and Exchange (`table`) and LDIF (`ldif`) are recognized by their content.
//! Entries of the domain are imported, and the rest is reported. A file that is visibly incomplete
//! is an error, and so is a row that may name a recipient in a way that we do not understand.

mod heading;
mod ldif;
mod loss;
mod table;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;

pub use loss::{ListLoss, check_loss};
use mxfleet_base::smtp::address::domain_to_ascii;
use mxfleet_base::smtp::{Address, printable};
use mxfleet_state::recipients::normalize_local_part;

/// The maximum number of invalid lines that one error lists.
const ERRORS_MAX: usize = 20;
/// The maximum number of characters of a line that an error message quotes.
const QUOTED_CHARS_MAX: usize = 80;

/// The recipients that a file lists for one domain.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ParsedList {
    /// Local parts and patterns, in NFC and case-folded. Some may be repeated.
    pub entries: Vec<String>,
    /// A summary of the lines and addresses that were skipped.
    pub left_out: LeftOut,
}

/// The skipped content of a recipient file: for each reason, the count and the first line's number
/// and text.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LeftOut(BTreeMap<Omission, (usize, usize, String)>);

/// Why a line or address of a recipient file is skipped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Omission {
    OtherDomain,
    Rejected,
    Invalid,
    NoAddress,
}

/// Why a file cannot be used as a recipient list.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ListError {
    /// Some lines are invalid. The first of them are listed, each with its number and the reason.
    #[error("invalid recipients in the list:\n{}", .0.join("\n"))]
    Lines(Vec<String>),
    /// The file is not empty, but has no recipient of the domain.
    #[error("the list has no recipient of {domain}; {left_out}")]
    Foreign {
        /// The domain for which the list was meant.
        domain: String,
        /// A summary of what the file contains instead of the domain's recipients.
        left_out: LeftOut,
    },
}

/// Why a text cannot be an entry of the domain's recipient list.
#[derive(Debug, Clone, PartialEq, Eq)]
enum EntryError {
    OtherDomain,
    Invalid(String),
}

/// Returns the local part in the form in which lists are compared. Look-alikes of a recipient on
/// the list are thus accepted too, and the customer's server decides about them.
pub(super) fn list_key(address: &Address) -> String {
    normalize_local_part(&address.plain_local_part())
}

/// Parses the lines of a file into the list entries for `domain`. The result is empty only if the
/// file has nothing but comments and headings.
///
/// # Errors
///
/// Returns [`ListError::Lines`] if a line is invalid or the export is incomplete, and
/// [`ListError::Foreign`] if all recipients are left out.
pub fn parse(domain: &str, lines: &[String]) -> Result<ParsedList, ListError> {
    let mut reader =
        Collector { domain, line: 0, parsed: ParsedList::default(), errors: Vec::new() };
    // Appended files bring their byte order marks along, and copied text its invisible marks.
    let is_mark = |c| matches!(c, '\u{feff}' | '\u{200b}' | '\u{200e}' | '\u{200f}');
    let lines = lines.iter().flat_map(|line| line.trim_end_matches('\r').split('\r'));
    let lines: &[String] = &Vec::from_iter(lines.map(|line| line.replace(is_mark, "")));
    match ldif::is_ldif(lines) {
        true => ldif::read(&mut reader, lines),
        false => table::read(&mut reader, lines),
    }
    let Collector { parsed, errors, .. } = reader;
    if !errors.is_empty() {
        return Err(ListError::Lines(errors));
    }
    if parsed.entries.is_empty() && !parsed.left_out.is_empty() {
        return Err(ListError::Foreign { domain: domain.to_owned(), left_out: parsed.left_out });
    }
    Ok(parsed)
}

/// Parses a single local part, address or pattern into a list entry. Returns `None` if the text is
/// empty or a comment.
///
/// # Errors
///
/// Returns a message for the user if the text is malformed or belongs to another domain.
pub fn parse_line(domain: &str, text: &str) -> Option<Result<String, String>> {
    let text = Some(text.trim()).filter(|text| !text.is_empty() && !text.starts_with('#'))?;
    Some(parse_entry(domain, text))
}

/// Parses a local part, address or pattern into a list entry. A leading `#` does not start a
/// comment.
///
/// # Errors
///
/// Returns a message that quotes the text if it is malformed or is not in `domain`.
pub fn parse_entry(domain: &str, text: &str) -> Result<String, String> {
    // A quoted local part may contain `@`.
    let found = if text.ends_with('"') {
        to_entry(domain, &format!("{text}@"))
    } else {
        to_entry(domain, text)
    };
    found.map_err(|why| match why {
        EntryError::OtherDomain => format!("{}: is not in {domain}", quoted(text)),
        EntryError::Invalid(why) => format!("{}: {why}", quoted(text)),
    })
}

/// Converts a text to the normalized list entry for `domain`. As in Postfix, `@domain` matches all
/// recipients.
fn to_entry(domain: &str, text: &str) -> Result<String, EntryError> {
    let invalid = |why: &dyn fmt::Display| EntryError::Invalid(why.to_string());
    let local = match text.rsplit_once('@') {
        None | Some((_, "")) => text.trim_end_matches('@'),
        Some((local, of)) => {
            let of = of.strip_suffix('.').unwrap_or(of);
            let of = domain_to_ascii(of).map_err(|why| invalid(&why))?;
            let is_below = |suffix| of.ends_with(suffix);
            if *of != *domain && !domain.strip_prefix('*').is_some_and(is_below) {
                // Check the syntax first, so that a row of several columns is not mistaken for an
                // address in another domain.
                Address::parse(&format!("{}@{of}", wildcard_if_empty(local)), true)
                    .map_err(|e| invalid(&e))?;
                return Err(EntryError::OtherDomain);
            }
            wildcard_if_empty(local)
        }
    };
    let address = Address::parse(&format!("{local}@{}", domain.trim_start_matches("*.")), true);
    Ok(list_key(&address.map_err(|why| invalid(&why))?))
}

fn wildcard_if_empty(local: &str) -> &str {
    if local.is_empty() { "*" } else { local }
}

/// Extracts the mail address from a value such as `SMTP:jane@acme.test`. Returns `None` for the
/// other kinds that Exchange keeps in the same attribute, such as `sip:` and `X500:`.
fn mail_address(value: &str) -> Option<&str> {
    let address = match value.split_once(':').filter(|(kind, _)| !kind.contains(['@', '"'])) {
        Some((kind, address)) => {
            let kind = kind.to_ascii_lowercase();
            (kind == "smtp" || kind.contains("mail")).then_some(address)?
        }
        None => value,
    };
    // A value that starts with `/` is the rest of an X.500 name that was split at a space.
    (address.contains('@') && !address.starts_with('/')).then_some(address)
}

fn quoted(text: &str) -> String {
    let start: String = text.chars().take(QUOTED_CHARS_MAX).collect();
    let cut = if start.len() < text.len() { "..." } else { "" };
    format!("{}{cut}", printable(&start))
}

/// Collects the entries, omissions and errors that the parser of a file format finds.
struct Collector<'a> {
    domain: &'a str,
    /// The number of the current line.
    line: usize,
    parsed: ParsedList,
    errors: Vec<String>,
}

impl Collector<'_> {
    /// Adds an address if it is valid and in the domain, and otherwise records it as skipped.
    fn add_address(&mut self, text: &str) {
        match to_entry(self.domain, text) {
            Ok(entry) => self.parsed.entries.push(entry),
            Err(EntryError::OtherDomain) => self.leave_out(Omission::OtherDomain, text),
            Err(EntryError::Invalid(_)) => self.leave_out(Omission::Invalid, text),
        }
    }

    fn leave_out(&mut self, why: Omission, text: &str) {
        let first = || (0, self.line, quoted(text));
        self.parsed.left_out.0.entry(why).or_insert_with(first).0 += 1;
    }

    fn fail(&mut self, text: &str, why: &str) {
        if self.errors.len() < ERRORS_MAX {
            self.errors.push(format!("line {}: {}: {why}", self.line, quoted(text)));
        }
    }
}

impl LeftOut {
    /// Returns whether nothing in the file was skipped.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether an address was skipped, because it is invalid or of another domain.
    pub fn has_address(&self) -> bool {
        [Omission::OtherDomain, Omission::Invalid].iter().any(|why| self.0.contains_key(why))
    }
}

impl fmt::Display for LeftOut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kinds = self.0.iter().map(|(why, (count, line, text))| {
            let (one, several) = match why {
                Omission::OtherDomain => {
                    ("address of another domain", "addresses of other domains")
                }
                Omission::Rejected => ("entry that rejects mail", "entries that reject mail"),
                Omission::Invalid => ("invalid address", "invalid addresses"),
                Omission::NoAddress => ("line without an address", "lines without an address"),
            };
            match count {
                1 => format!("1 {one} (line {line}: {text})"),
                _ => format!("{count} {several} (the first in line {line}: {text})"),
            }
        });
        write!(f, "left out: {}", kinds.collect::<Vec<_>>().join("; "))
    }
}
