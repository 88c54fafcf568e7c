//! Parses recipient lists with one row per line: plain lists, Postfix tables, and exports of
//! spreadsheets and PowerShell. All addresses in a row count, in any column.

use super::{Collector, EntryError, Omission, mail_address};

/// The substrings that identify the heading of an address column, in lowercase and without spaces
/// or hyphens.
const HEADINGS: [&str; 5] =
    ["smtpaddress", "mailaddress", "mailadresse", "proxyaddresses", "principalname"];
/// The characters that separate the columns of CSV files.
const DELIMITERS: [char; 3] = [',', ';', '\t'];
/// The actions in a Postfix access(5) table with which a recipient gets no mail.
const REJECTIONS: [&str; 5] = ["reject", "defer", "defer_if_permit", "defer_if_reject", "discard"];
/// The type names that PowerShell's `Export-Csv` writes in place of an attribute with several
/// values.
const COLLECTION_TYPE_NAMES: [&str; 3] =
    ["ADPropertyValueCollection", "System.Object[]", "System.String[]"];

pub(super) fn read(reader: &mut Collector<'_>, lines: &[String]) {
    // After a heading with several columns, a word without `@` is not taken as a local part.
    let (mut has_columns, mut is_first) = (false, true);
    let mut lines = (1..).zip(lines).peekable();
    while let Some((number, line)) = lines.next() {
        reader.line = number;
        let row = line.trim_matches(|c: char| c.is_whitespace() || DELIMITERS.contains(&c));
        if unquoted(row).is_empty() || row.starts_with('#') {
            continue;
        }
        if is_heading(row, is_first) {
            has_columns |= row.contains(DELIMITERS) || row.contains("  ");
            continue;
        }
        is_first = false;
        if let Some(why) = detect_truncation(row) {
            reader.fail(row, why);
        } else if has_columns {
            if !add_addresses(reader, row) {
                reader.leave_out(Omission::NoAddress, row);
            }
        } else {
            // In a Postfix table, a line that starts with whitespace continues the previous line.
            let continued = lines.next_if(|(_, next)| {
                let value = next.trim();
                next.starts_with([' ', '\t']) && (is_ok(value) || is_rejection(value))
            });
            let value = continued.map_or("", |(_, value)| value);
            read_plain_row(reader, format!("{}{value}", without_comment(row)).trim_end());
        }
    }
}

/// Parses one row of a file that has no column headings.
fn read_plain_row(reader: &mut Collector<'_>, row: &str) {
    let (key, value) = row.split_once(char::is_whitespace).unwrap_or((row, ""));
    let is_key = !key.contains(DELIMITERS);
    let value = value.trim_start();
    if is_key && is_rejection(value) && (key.contains('@') || !value.contains('@')) {
        return reader.leave_out(Omission::Rejected, row);
    }
    if key.eq_ignore_ascii_case(reader.domain) && !value.is_empty()
        || key.contains('.') && !key.contains('@') && value == "anything"
    {
        return reader.leave_out(Omission::NoAddress, row); // declares a domain in virtual(5)
    }
    let text = if is_ok(value) || key.starts_with('@') { key } else { unquoted(row) };
    let why = match super::to_entry(reader.domain, text) {
        Ok(entry) => return reader.parsed.entries.push(entry),
        Err(EntryError::OtherDomain) => return reader.leave_out(Omission::OtherDomain, text),
        Err(EntryError::Invalid(why)) => why,
    };
    let is_valid =
        |address| !matches!(super::to_entry(reader.domain, address), Err(EntryError::Invalid(_)));
    match addresses_in(row).any(is_valid) {
        true => _ = add_addresses(reader, row),
        false => reader.fail(row, &why),
    }
}

/// Adds all addresses in a row to the list. Returns whether the row has any.
fn add_addresses(reader: &mut Collector<'_>, row: &str) -> bool {
    addresses_in(row).map(|address| reader.add_address(address)).count() > 0
}

/// Returns the mail addresses in all columns of a row, including columns with several values.
fn addresses_in(row: &str) -> impl Iterator<Item = &str> {
    let words = row.split(|c: char| c.is_whitespace() || ";,\"<>()[]{}|".contains(c));
    let addresses = words.filter_map(|word| mail_address(word.trim_matches(':')));
    addresses.filter(|address| !address.starts_with('@') && !address.ends_with('@'))
}

/// Returns whether the row holds column names, or the hyphens that PowerShell writes below them.
fn is_heading(row: &str, is_first: bool) -> bool {
    if row.contains('@') {
        return false;
    }
    let letters = row.chars().filter(|c| c.is_alphanumeric()).flat_map(char::to_lowercase);
    let letters: String = letters.collect();
    let is_rule = row.chars().all(|c| c == '-' || c.is_whitespace());
    let has_columns = row.contains([',', ';']) || row.split('\t').skip(1).any(|name| !is_ok(name));
    is_rule
        || HEADINGS.iter().any(|heading| letters.contains(heading))
        || is_first && (row == "sep=" || has_columns && letters.contains("mail"))
}

/// Returns advice if the row shows that PowerShell has left out addresses of its recipient.
fn detect_truncation(row: &str) -> Option<&'static str> {
    if COLLECTION_TYPE_NAMES.iter().any(|name| row.contains(name)) {
        return Some(
            "PowerShell wrote the type of a column instead of its values; select \
             @{n='proxyAddresses';e={$_.proxyAddresses -join ';'}}",
        );
    }
    let is_cut = |word: &str| ["...", "…"].iter().any(|end| word.trim_matches('}').ends_with(end));
    let is_value = |word: &str| word.contains(['@', ':', '}']);
    let is_last_cut = row.contains('{') && is_cut(row);
    (is_last_cut || row.split_whitespace().any(|word| is_cut(word) && is_value(word)))
        .then_some("PowerShell has cut the line; use Export-Csv instead of Format-Table")
}

fn is_ok(value: &str) -> bool {
    value.eq_ignore_ascii_case("ok")
}

/// Returns whether the right-hand side of a Postfix table rejects mail: see access(5) and error(8).
fn is_rejection(value: &str) -> bool {
    let (action, text) = value.split_once(' ').unwrap_or((value, ""));
    let action = action.to_ascii_lowercase();
    let is_code = matches!(action.as_bytes(), [b'4' | b'5', b'0'..=b'9', b'0'..=b'9']);
    is_code && !text.is_empty()
        || action.split('\t').next().is_some_and(|action| REJECTIONS.contains(&action))
        || action.starts_with("error:")
}

/// Strips a trailing comment from `row`. A `#` starts a comment only after whitespace and outside
/// quotes, since local parts may contain it.
fn without_comment(row: &str) -> &str {
    let (mut is_quoted, mut previous) = (false, 'x');
    let start = row.find(|c: char| {
        is_quoted ^= c == '"';
        std::mem::replace(&mut previous, c).is_whitespace() && c == '#' && !is_quoted
    });
    row.get(..start.unwrap_or(row.len())).unwrap_or(row).trim_end()
}

/// Strips the quotes from a row that consists of a single quoted CSV column.
fn unquoted(row: &str) -> &str {
    let inside = row.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
    inside.filter(|inside| !inside.contains('"')).map_or(row, str::trim)
}
