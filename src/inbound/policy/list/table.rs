//! Parses recipient lists with one row per line: plain lists, Postfix tables, and exports of
//! spreadsheets and PowerShell. All addresses in a row count, in any column.

use super::heading::{Columns, DELIMITERS, cells, is_address_name};
use super::{Collector, EntryError, Omission, mail_address, to_entry};

/// The actions in a Postfix access(5) table with which a recipient gets no mail.
const REJECTIONS: [&str; 5] = ["reject", "defer", "defer_if_permit", "defer_if_reject", "discard"];
/// The type names that PowerShell's `Export-Csv` writes in place of an attribute with several
/// values.
const COLLECTION_TYPE_NAMES: [&str; 5] = [
    "ADPropertyValueCollection",
    "ProxyAddressCollection",
    "System.Collections.",
    "System.Object[]",
    "System.String[]",
];

pub(super) fn read(reader: &mut Collector<'_>, lines: &[String]) {
    let numbered = (1..).zip(lines.iter().map(String::as_str)).filter(|(_, row)| has_content(row));
    let (numbers, rows): (Vec<usize>, Vec<&str>) =
        numbered.clone().filter(|(_, row)| !is_comment(row, None)).unzip();
    let (heading_at, columns) = Columns::find(&rows).map(|(at, it)| (numbers[at], it)).unzip();
    let mut rows = numbered.filter(|(_, row)| !is_comment(row, columns.as_ref())).peekable();
    while let Some((number, line)) = rows.next() {
        reader.line = number;
        let row = trimmed(line);
        if is_address_name(row) || columns.as_ref().is_some_and(|it| it.heading == line) {
            continue;
        }
        if let Some(why) = detect_truncation(row) {
            reader.fail(row, why);
        } else if heading_at.is_some_and(|heading_at| number < heading_at) {
            reader.leave_out(Omission::NoAddress, row); // a title
        } else if let Some(columns) = &columns {
            read_export_row(reader, columns, line);
        } else if reader.parsed.entries.is_empty() && rows.peek().is_some() && is_title(row) {
            reader.leave_out(Omission::NoAddress, row);
        } else {
            // In a Postfix table, a line that starts with whitespace continues the previous line.
            let continued = rows.next_if(|(_, next)| {
                let value = next.trim();
                next.starts_with([' ', '\t']) && (is_ok(value) || is_rejection(value))
            });
            let value = continued.map_or("", |(_, value)| value);
            read_plain_row(reader, format!("{}{value}", without_comment(row)).trim_end());
        }
    }
}

fn trimmed(line: &str) -> &str {
    line.trim_matches(|c: char| c.is_whitespace() || DELIMITERS.contains(&c))
}

/// Returns whether a line is more than Excel's `sep=`, or a rule such as the hyphens that
/// PowerShell writes below a heading.
fn has_content(line: &str) -> bool {
    let row = unquoted(trimmed(line));
    row == "*" || row != "sep=" && row.contains(|c| !"-=*_| \t".contains(c))
}

/// Returns whether a line is a comment. In an export, `#Sales,sales@acme.test` is the row of a
/// group whose name is meant to sort first.
fn is_comment(line: &str, columns: Option<&Columns<'_>>) -> bool {
    line.trim_start().strip_prefix('#').is_some_and(|text| {
        let is_row = columns.is_some_and(|it| it.divides(text)) && text.contains('@');
        !is_row || text.starts_with(' ')
    })
}

/// Returns whether a row names a single column or has words of prose, and so is no recipient.
fn is_title(row: &str) -> bool {
    if ["Email", "E-Mail", "E-mail"].contains(&unquoted(row)) {
        return true;
    }
    let value = row.split_once(char::is_whitespace).map(|(_, value)| value.trim_start());
    !row.contains('@')
        && row.starts_with(char::is_uppercase)
        && without_comment(row) == row
        && value.is_some_and(|value| !is_ok(value) && !is_rejection(value))
}

/// Parses one row below a heading. A word without `@` is a local part only in a column for
/// addresses, or if it is all of its line. So is a catch-all: elsewhere, `@name` is a handle.
fn read_export_row(reader: &mut Collector<'_>, columns: &Columns<'_>, row: &str) {
    let mut has_recipient = add_addresses(reader, row);
    let mut cells = columns.address_cells(row);
    let is_added_by_hand = columns.delimiter.is_some()
        && !columns.divides(row)
        && !row.trim().contains(|c: char| c.is_whitespace() || c == '"');
    if is_added_by_hand {
        cells = vec![row.trim()];
    }
    // A cell with a colon has other kinds of addresses, such as `X500:`, which may have any text.
    let cells = cells.into_iter().filter(|cell| !cell.contains([':', '<']));
    for value in cells.flat_map(|cell| cell.split([',', ';', '|', '{', '}'])).map(str::trim) {
        let is_local_part =
            |word: &str| !word.contains('@') && word.contains(char::is_alphanumeric);
        if !value.starts_with('@') && !value.split_whitespace().any(is_local_part) {
            continue;
        }
        has_recipient = true;
        match value.contains(char::is_whitespace) {
            true => reader.fail(value, "this is no address, but its column is for addresses"),
            false => add_address(reader, value),
        }
    }
    if !has_recipient {
        reader.leave_out(Omission::NoAddress, trimmed(row));
    }
}

/// Parses one row of a file that has no column headings.
fn read_plain_row(reader: &mut Collector<'_>, row: &str) {
    // `Set-Content` of PowerShell writes objects as `@{Name=VALUE; Name=VALUE}`.
    if let Some(properties) = row.strip_prefix("@{") {
        let values = properties.split("; ").filter_map(|property| property.split_once('='));
        if !add_addresses(reader, &Vec::from_iter(values.map(|(_, value)| value)).join(" ")) {
            reader.fail(row, "none of these properties is an address");
        }
        return;
    }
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
    let text = if is_ok(value) || is_key && key.starts_with('@') { key } else { unquoted(row) };
    let why = match to_entry(reader.domain, text) {
        Ok(entry) => return reader.parsed.entries.push(entry),
        Err(EntryError::OtherDomain) => return reader.leave_out(Omission::OtherDomain, text),
        Err(EntryError::Invalid(why)) => why,
    };
    let is_valid = |text| !matches!(to_entry(reader.domain, text), Err(EntryError::Invalid(_)));
    if !addresses_in(row).any(is_valid) {
        let has_words = is_key && !value.is_empty() && !row.contains(['@', '"']);
        return reader.fail(row, if has_words { "write one recipient in each line" } else { &why });
    }
    // The key of a virtual(5) or aliases(5) table may be a local part, and its value is an address.
    let target = value.split([',', ' ', '\t']).next().unwrap_or_default();
    let has_target = target.contains('@') && !target.starts_with(['<', '(']);
    if is_key && has_target && !key.contains('@') {
        // A bullet, the number of an item or the name of a property is no key.
        let is_property = key.ends_with(':') && key.contains("Mail");
        let is_item = !key.contains(char::is_alphabetic) && !key.ends_with(char::is_numeric);
        if !is_item && !is_property && !is_address_name(key) {
            add_address(reader, key.trim_end_matches(':'));
        }
    } else if !(is_key && (key.contains('@') || is_address_name(key)))
        && let Some(word) = unexplained_cell(row)
    {
        let why = format!("`{word}` may be a recipient; write one in each line, or add a heading");
        return reader.fail(row, &why);
    }
    add_addresses(reader, row);
}

/// Returns the first cell of a row without a heading that may have a local part, because it is
/// neither a list of addresses nor the name of a person.
fn unexplained_cell(row: &str) -> Option<&str> {
    let is_name = |text: &str| text.contains(' ') && text.contains(char::is_uppercase);
    let is_known = |word: &str| addresses_in(row).any(|it| it.split('@').next() == Some(word));
    // A display name may have a comma: `Doe, Jane <jane@acme.test>`.
    let delimiters = if row.ends_with('>') { &DELIMITERS[1..] } else { &DELIMITERS };
    cells(row, delimiters).find(|cell| {
        let has_bare_word = cell.split_whitespace().any(|word| !word.contains(['@', ':']));
        has_bare_word
            && cell.contains(char::is_alphabetic)
            && !cell.contains('<')
            && !is_name(cell)
            && !is_known(&cell.to_lowercase())
    })
}

/// Adds all addresses in a row to the list. Returns whether the row has any.
fn add_addresses(reader: &mut Collector<'_>, row: &str) -> bool {
    addresses_in(row).map(|address| add_address(reader, address)).count() > 0
}

/// Adds a word of a row. One that is invalid may be a recipient that the row was split wrongly
/// for, so it is an error, unless it belongs to another domain.
fn add_address(reader: &mut Collector<'_>, word: &str) {
    let is_ours = !word.contains('@') || word.to_lowercase().contains(reader.domain);
    match to_entry(reader.domain, word) {
        Err(EntryError::Invalid(why)) if is_ours => reader.fail(word, &why),
        Ok(_) | Err(_) => reader.add_address(word),
    }
}

/// Returns the mail addresses in all columns of a row, including columns with several values.
fn addresses_in(row: &str) -> impl Iterator<Item = &str> {
    let words = row.split(|c: char| c.is_whitespace() || ";,\"“”„<>()[]{}|".contains(c));
    let words = words.flat_map(split_at_plus).map(|word| {
        let word = word.trim_matches(':');
        word.strip_prefix('\'').and_then(|word| word.strip_suffix('\'')).unwrap_or(word)
    });
    words
        .filter_map(mail_address)
        .filter(|address| !address.starts_with('@') && !address.ends_with('@'))
}

/// Splits values that Microsoft 365 has joined, as in `SMTP:jane@acme.test+smtp:sales@acme.test`.
fn split_at_plus(mut word: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        let begins_value = |at: &usize| {
            word[at + 1..].trim_start_matches(|c: char| c.is_ascii_alphanumeric()).starts_with(':')
        };
        let plus = word.match_indices('+').map(|(at, _)| at).find(begins_value);
        let (value, rest) = plus.map_or((word, ""), |at| (&word[..at], &word[at + 1..]));
        (!std::mem::replace(&mut word, rest).is_empty()).then_some(value)
    })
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
    let is_list_cut = row.contains('{') && (is_cut(row) || row.split_inclusive('}').any(is_cut));
    (is_list_cut || row.split_whitespace().any(|word| is_cut(word) && is_value(word)))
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
