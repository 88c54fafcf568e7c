//! The header fields in which this relay and its filters report spam.

/// The field with which this relay marks spam.
pub const SPAM_FLAG: &str = "X-Spam-Flag: YES\r\n";

/// Each of these names also covers its extensions, such as `X-Spam-Flag`.
const SPAM_FIELDS: [&[u8]; 3] = [b"X-Spam", b"X-Spamd", b"X-Rspamd"];

/// Returns whether a field with this name reports the verdict of a spam filter.
pub fn is_spam_field(name: &[u8]) -> bool {
    SPAM_FIELDS.iter().any(|field| {
        name.split_at_checked(field.len()).is_some_and(|(first, rest)| {
            first.eq_ignore_ascii_case(field) && matches!(rest, [] | [b'-', ..])
        })
    })
}

/// Returns the header `fields` except those that report a verdict.
pub fn without_spam_fields(fields: &str) -> String {
    let mut is_kept = true;
    let lines = fields.split_inclusive('\n').filter(|line| {
        // A continuation line belongs to the field above it.
        if !line.starts_with([' ', '\t']) {
            is_kept = !line.split_once(':').is_some_and(|(name, _)| is_spam_field(name.as_bytes()));
        }
        is_kept
    });
    lines.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_verdict_is_removed_with_its_continuation_lines() {
        let fields =
            "A: 1\r\n 2\r\nx-spamd-Result: yes\r\n\tB: 3\r\nX-Spammy: 4\r\nX-Spam: Yes\r\n";
        assert_eq!(without_spam_fields(fields), "A: 1\r\n 2\r\nX-Spammy: 4\r\n");
    }
}
