//! Exports of directories in LDIF (RFC 2849), as `ldapsearch` and `ldifde` write them.

use data_encoding::BASE64;

use super::{Collector, Omission, mail_address};

/// The attributes with which an LDIF file can start. `search:` begins the result of a search
/// without entries.
const LEADING_ATTRIBUTES: [&str; 4] = ["dn:", "version:", "ref:", "search:"];

/// Returns whether the file looks like LDIF, judged by its first line that is neither empty nor a
/// comment.
pub(super) fn is_ldif(lines: &[String]) -> bool {
    let mut content = unfolded(lines).map(|(_, line)| line.to_ascii_lowercase());
    content.next().is_some_and(|line| LEADING_ATTRIBUTES.iter().any(|name| line.starts_with(name)))
}

pub(super) fn read(reader: &mut Collector<'_>, lines: &[String]) {
    let mut first_entry = None;
    for (number, line) in unfolded(lines) {
        reader.line = number;
        let Some((name, value)) = line.split_once(':') else {
            reader.fail(&line, "expected `attribute: value`, as in the rest of this LDIF file");
            continue;
        };
        let name = name.to_ascii_lowercase();
        if name == "result" && !value.trim_start().starts_with("0 ") {
            reader.fail(&line, "the search failed, so the export is incomplete");
        } else if name == "dn" {
            first_entry.get_or_insert_with(|| (number, line.clone()));
        } else if !has_addresses(&name) {
            continue;
        } else if name.contains(";range=") && !name.ends_with('*') {
            reader.fail(&line, "the directory returned only a part of the values");
        } else {
            match decode_value(value) {
                Some(value) => {
                    let address = mail_address(value.trim());
                    let local_part = Some(value.trim()).filter(|it| is_local_part(&name, it));
                    address.or(local_part).into_iter().for_each(|it| reader.add_address(it));
                }
                None => reader.fail(&line, "expected a value in base64"),
            }
        }
    }
    // Entries without any address are not an empty list: the wrong attributes were exported.
    if let Some((number, line)) = first_entry.filter(|_| reader.parsed.entries.is_empty()) {
        reader.line = number;
        reader.leave_out(Omission::NoAddress, &line);
    }
}

/// Returns whether the attribute `name` may hold mail addresses. Each schema has its own name for
/// aliases: `mailAlternateAddress`, `mailLocalAddress`, `zimbraMailAlias`. A false match does no
/// harm, because the customer's server still decides.
fn has_addresses(name: &str) -> bool {
    name.contains("mail") || name.starts_with("proxyaddresses")
}

/// Returns whether `value` is a recipient without a domain, as a directory for one domain may have.
fn is_local_part(name: &str, value: &str) -> bool {
    let is_for_addresses = name == "mail"
        || ["alternateaddress", "localaddress", "alias"].iter().any(|end| name.ends_with(end));
    is_for_addresses && !value.is_empty() && !value.contains(['@', ':'])
}

/// Decodes the text after an attribute's colon. A second colon marks the value as base64.
fn decode_value(value: &str) -> Option<String> {
    let Some(encoded) = value.strip_prefix(':') else { return Some(value.to_owned()) };
    let bytes = BASE64.decode(encoded.trim().as_bytes()).ok()?;
    // Binary attributes, such as `msExchMailboxGuid`, are treated as empty.
    Some(String::from_utf8(bytes).unwrap_or_default())
}

/// Returns the logical lines with their numbers, without comments. A line that starts with a space
/// continues the previous line.
fn unfolded(lines: &[String]) -> impl Iterator<Item = (usize, String)> {
    let mut lines = (1..).zip(lines.iter().map(String::as_str)).peekable();
    let joined = std::iter::from_fn(move || {
        let (number, first) = lines.next()?;
        let mut line = first.to_owned();
        while let Some((_, next)) = lines.next_if(|(_, next)| next.starts_with(' ')) {
            line.push_str(next.strip_prefix(' ').unwrap_or(next));
        }
        Some((number, line))
    });
    joined.filter(|(_, line)| !line.trim().is_empty() && !line.starts_with('#'))
}
