//! Address extensions: `jane+shop` is the mailbox `jane` with the extension `shop` (RFC 5233).
//!
//! A local part is split like Postfix does with `recipient_delimiter`.

use super::Recipient;

/// The local parts that are never split at a delimiter, as in Postfix.
const UNSPLIT_LOCAL_PARTS: [&str; 3] = ["postmaster", "mailer-daemon", "double-bounce"];
/// Delimiters that are also common within the name of a mailbox, as in `mary-ann`.
const AMBIGUOUS_DELIMITERS: [char; 3] = ['-', '.', '_'];
/// An address extension that nobody has set up. A server that accepts it accepts any extension.
const PROBE_EXTENSION: &str = "mxfleet7any7extension";

/// Splits a local part at the first of any of the `delimiters`. Returns the mailbox and the
/// delimiter, or `None` if there is no extension.
pub fn split<'a>(local: &'a str, delimiters: &str) -> Option<(&'a str, char)> {
    let (at, delimiter) = local.char_indices().find(|(_, c)| delimiters.contains(*c))?;
    let is = |part: Option<&str>, text| part.is_some_and(|part| part.eq_ignore_ascii_case(text));
    let end = local.get(local.len().saturating_sub("-request".len())..);
    // The mailing list addresses `owner-*` and `*-request` are not split, as with
    // `owner_request_special` in Postfix.
    let is_of_list = is(local.get(.."owner-".len()), "owner-") || is(end, "-request");
    let is_whole = at == 0
        || local.starts_with('"')
        || UNSPLIT_LOCAL_PARTS.iter().any(|whole| local.eq_ignore_ascii_case(whole))
        || (is_of_list && delimiters.contains('-'));
    (!is_whole).then(|| (&local[..at], delimiter))
}

impl Recipient {
    /// Returns the recipient without its extension, such as `jane` for `jane+shop`. Returns `None`
    /// if there is no extension or the delimiter is ambiguous: `mary-ann` may well exist without
    /// `mary`.
    pub fn without_extension(&self, delimiters: &str) -> Option<Self> {
        let local = self.address.plain_local_part();
        let (mailbox, delimiter) = split(&local, delimiters)?;
        if AMBIGUOUS_DELIMITERS.contains(&delimiter) { None } else { self.with_local_part(mailbox) }
    }

    /// Returns the recipient with a made-up extension, which tests whether its server accepts all
    /// extensions. Returns `None` if the recipient has no extension.
    pub fn with_probe_extension(&self, delimiters: &str) -> Option<Self> {
        let local = self.address.plain_local_part();
        let (mailbox, delimiter) = split(&local, delimiters)?;
        self.with_local_part(&format!("{mailbox}{delimiter}{PROBE_EXTENSION}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_local_part_is_split_at_the_first_delimiter_with_the_exceptions_of_postfix() {
        for (local, delimiters, mailbox) in [
            ("jane+shop", "+", Some("jane")),
            ("jane+", "+", Some("jane")),
            ("jane-a+b", "+-", Some("jane")),
            ("jane-a+b", "+", Some("jane-a")),
            ("jü+ß", "+", Some("jü")),
            ("jane+shop", "", None),
            ("+shop", "+", None),
            ("MAILER-DAEMON", "-", None),
            ("double-bounce", "-", None),
            ("Owner-list", "+-", None),
            ("list+a-request", "+-", None),
            ("owner-list+a", "+", Some("owner-list")),
            ("\"a +b\"", "+", None),
        ] {
            assert_eq!(split(local, delimiters).map(|(found, _)| found), mailbox, "{local}");
        }
    }
}
