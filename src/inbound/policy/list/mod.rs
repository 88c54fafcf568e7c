//! Parses the recipient list of a customer: one recipient per line, with `*` as wildcard.
//!
//! ```text
//! # Staff
//! jane.doe
//! bob@acme.test
//! sales-*
//! ```
//!
//! A line is a local part or an address of the domain. `*` matches all recipients. Empty lines and
//! comments that begin with `#` are ignored. Tables of Postfix, spreadsheets and Exchange may have
//! other columns, if each line has one address of the domain. An address with a tag, such as
//! `jane+lists`, is a different one, which `jane+*` matches.

use unicode_normalization::UnicodeNormalization as _;

use crate::base::smtp::Address;
use crate::base::smtp::address::domain_to_ascii;

/// The local part in the form in which lists are compared: NFC and case-folded, so that `ß` equals
/// `ss`. Look-alikes of a recipient on the list are accepted too, and the customer's server decides
/// about them.
pub(super) fn folded(address: &Address) -> String {
    let local = address.plain_local_part();
    // For addresses, upper case and back is the same as full case folding.
    local.nfc().flat_map(char::to_uppercase).flat_map(char::to_lowercase).nfc().collect()
}

/// What the names of columns with addresses contain, without spaces and hyphens.
const HEADINGS: [&str; 5] =
    ["smtpaddress", "mailaddress", "mailadresse", "proxyaddresses", "principalname"];

/// Parse a line into a [`folded`] entry. `None` if the line is empty, a comment or a heading.
pub fn entry(domain: &str, line: &str) -> Option<Result<String, String>> {
    let line = plain(line);
    if line.is_empty() || line.starts_with('#') || is_heading(line) {
        return None;
    }
    let found = read(domain, line).or_else(|why| {
        // A local part may contain `#`, but not after a space.
        let end = line.find(" #").or_else(|| line.find("\t#")).unwrap_or(line.len());
        let line = plain(&line[..end]);
        read(domain, line).or_else(|_| only_address(domain, line).unwrap_or(Err(why)))
    });
    Some(found.map_err(|why| format!("{}: {why}", line.escape_debug())))
}

/// Whether the line has the names of columns, or the hyphens that PowerShell writes below them.
fn is_heading(line: &str) -> bool {
    let letters = line.chars().filter(|c| c.is_alphanumeric()).flat_map(char::to_lowercase);
    let letters: String = letters.collect();
    let is_rule = line.chars().all(|c| c == '-' || c.is_whitespace());
    is_rule || !line.contains('@') && HEADINGS.iter().any(|heading| letters.contains(heading))
}

/// The only address of the domain among several columns, if there is any.
fn only_address(domain: &str, line: &str) -> Option<Result<String, String>> {
    // None of these is part of an address without quotes.
    let columns = line.split(|c: char| c.is_whitespace() || ";,:\"<>()[]".contains(c));
    let addresses = columns.filter(|column| column.contains('@'));
    let mut found: Vec<String> =
        addresses.filter_map(|address| read(domain, address).ok()).collect();
    found.dedup();
    let first = found.pop()?;
    Some(match found.is_empty() {
        true => Ok(first),
        false => Err("has several addresses; write each on a line of its own".to_owned()),
    })
}

/// The line without what spreadsheets and Postfix tables add to an address.
fn plain(line: &str) -> &str {
    let line = line.trim_matches(|c: char| c.is_whitespace() || c == ';' || c == ',');
    let line = match line.rsplit_once(char::is_whitespace) {
        Some((address, value)) if value.eq_ignore_ascii_case("ok") => address.trim_end(),
        _ => line,
    };
    let unquoted = line.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
    unquoted.filter(|inside| !inside.contains('"')).map_or(line, str::trim)
}

fn read(domain: &str, text: &str) -> Result<String, String> {
    let local = match text.rsplit_once('@') {
        None | Some((_, "")) => text.trim_end_matches('@'),
        Some((local, of)) => {
            let of = of.strip_suffix('.').unwrap_or(of);
            if domain_to_ascii(of).is_ok_and(|of| *of == *domain) {
                local
            } else {
                return Err(format!("is not in {domain}"));
            }
        }
    };
    let address = Address::parse(&format!("{local}@{domain}"), true);
    Ok(folded(&address.map_err(|why| why.to_string())?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_a_local_part_an_address_or_a_pattern() {
        for (line, expected) in [
            ("jane", "jane"),
            (" Jane.Doe@ACME.test\r", "jane.doe"),
            ("JÜRGEN@acme.test", "jürgen"),
            ("ju\u{308}rgen", "jürgen"),
            ("STRASSE-ß", "strasse-ss"),
            ("ΟΔΟΣ", "οδοσ"),
            ("οδος", "οδοσ"),
            ("*", "*"),
            ("*@", "*"),
            ("*@acme.test", "*"),
            ("Sales-*", "sales-*"),
            ("\"a@b\"@acme.test", "\"a@b\""),
            ("\"Jane@acme.test\";;\r", "jane"),
            ("jane@acme.test\t", "jane"),
            ("jane@acme.test   OK", "jane"),
            ("jane   OK", "jane"),
            ("jane@acme.test x", "jane"),
            ("o'neil@acme.test\tsmtp:[10.0.0.1]:25", "o'neil"),
            ("jane@acme.test;Jane Doe", "jane"),
            ("\"Doe, Jane\",\"jane@acme.test\",\"jane@else.test\"", "jane"),
            ("Jane Doe <jane@acme.test>", "jane"),
            ("SMTP:jane@acme.test", "jane"),
            ("smtp:Jane@acme.test,SMTP:jane@acme.test", "jane"),
            ("jane@acme.test # boss, was joe@acme.test", "jane"),
            ("jane # boss", "jane"),
            ("ja#ne", "ja#ne"),
            ("jane@ACME.TEST.", "jane"),
            ("mail", "mail"),
        ] {
            assert_eq!(entry("acme.test", line), Some(Ok(expected.to_owned())), "{line}");
        }
        for line in [
            "",
            "  ",
            "# jane",
            "\t#",
            ";;;",
            "\"\"",
            "\"PrimarySmtpAddress\"",
            "Name,E-Mail Address",
            "------------------",
            "----   -----",
        ] {
            assert_eq!(entry("acme.test", line), None, "{line:?}");
        }
        for line in [
            "jane@other.test",
            "ja ne",
            "@",
            "@acme.test",
            "a;b",
            "a@b@acme.test",
            "jane@acme.test joe@acme.test",
            "\"ja ne\"@acme.test x",
        ] {
            assert!(entry("acme.test", line).unwrap().is_err(), "{line}");
        }
    }
}
