//! Local parts as recipient lists compare them: without case, and with or without an extension.

use unicode_normalization::UnicodeNormalization as _;

/// The local parts that are never split at a delimiter, as in Postfix.
const UNSPLIT_LOCAL_PARTS: [&str; 3] = ["postmaster", "mailer-daemon", "double-bounce"];

/// Splits a local part at the first of any of the `delimiters`, like Postfix with
/// `recipient_delimiter`. Returns the mailbox and the delimiter,
/// or `None` if there is no extension.
pub fn split_extension<'a>(local: &'a str, delimiters: &str) -> Option<(&'a str, char)> {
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

/// Returns a local part in the form in which lists are compared: NFC and case-folded, so that `ß`
/// equals `ss`.
pub fn normalize_local_part(local: &str) -> String {
    if local.is_ascii() {
        return local.to_ascii_lowercase();
    }
    // For addresses, converting to uppercase and then to lowercase equals full Unicode case
    // folding.
    local.nfc().flat_map(char::to_uppercase).flat_map(char::to_lowercase).nfc().collect()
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
            assert_eq!(
                split_extension(local, delimiters).map(|(found, _)| found),
                mailbox,
                "{local}"
            );
        }
    }
}
