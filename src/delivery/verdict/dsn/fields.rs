//! Parses the machine-readable part of a DSN, which consists of blocks of fields (RFC 3464 section
//! 2.1).

use mxfleet_base::smtp::{Enhanced, xtext};

/// The machine-readable DSN fields that describe one recipient.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct RecipientFields {
    /// The lowercase name and the unfolded value of each field.
    fields: Vec<(String, String)>,
}

/// Parses the per-recipient blocks of a DSN, and skips the block that describes the whole message.
pub(super) fn parse(text: &str) -> Vec<RecipientFields> {
    let mut blocks = vec![RecipientFields::default()];
    for line in text.lines() {
        let line = line.trim_end();
        if line.is_empty() {
            blocks.push(RecipientFields::default());
            continue;
        }
        let Some(block) = blocks.last_mut() else { continue };
        if line.starts_with([' ', '\t']) {
            if let Some((_, value)) = block.fields.last_mut() {
                value.push(' ');
                value.push_str(line.trim());
            }
        } else if let Some((name, value)) = line.split_once(':') {
            block.fields.push((name.trim().to_ascii_lowercase(), value.trim().to_owned()));
        }
    }
    blocks.retain(|block| block.get("action").is_some() && block.recipient().is_some());
    blocks
}

impl RecipientFields {
    fn get(&self, name: &str) -> Option<&str> {
        self.fields.iter().find(|(known, _)| known == name).map(|(_, value)| &**value)
    }

    /// Returns the address in `Final-Recipient`, or in `Original-Recipient` if that field is
    /// missing.
    pub(super) fn recipient(&self) -> Option<String> {
        let field = self.get("final-recipient").or_else(|| self.get("original-recipient"))?;
        Some(extract_address(field)).filter(|address| !address.is_empty())
    }

    /// Returns whether the original and the final recipient differ, as with an alias or a forward.
    pub(super) fn is_redirected(&self) -> bool {
        match (self.get("original-recipient"), self.get("final-recipient")) {
            (Some(original), Some(last)) => {
                !is_same_address(&extract_address(original), &extract_address(last))
            }
            _ => false,
        }
    }

    /// Returns the first word of the `Action` field, in lowercase.
    pub(super) fn action(&self) -> String {
        let action = self.get("action").unwrap_or_default();
        let word = action.split(|c: char| !c.is_ascii_alphabetic()).find(|word| !word.is_empty());
        word.unwrap_or_default().to_ascii_lowercase()
    }

    /// Returns the code in the `Status` field, without the comment that may follow it.
    pub(super) fn status(&self) -> Option<Enhanced> {
        Enhanced::parse_prefix(self.get("status")?).map(|(status, _)| status)
    }

    /// Returns the text of the `Diagnostic-Code` field, without a type prefix such as `smtp;`.
    pub(super) fn diagnostic(&self) -> Option<String> {
        let value = self.get("diagnostic-code")?;
        let text = match value.split_once(';') {
            Some((kind, text)) if kind.chars().all(|c| c.is_ascii_alphanumeric() || c == '-') => {
                text
            }
            _ => value,
        };
        Some(text.trim().to_owned()).filter(|text| !text.is_empty())
    }
}

/// Extracts the address from a field such as `rfc822; <user@domain>`, dropping the type, the
/// brackets and any source route.
fn extract_address(field: &str) -> String {
    let mut rest = field;
    // Some servers write the address type twice.
    while let Some((kind, after)) = rest.split_once(';') {
        if !matches!(kind.trim().to_ascii_lowercase().as_str(), "rfc822" | "utf-8") {
            break;
        }
        rest = after;
    }
    let rest = rest.trim().trim_start_matches('<');
    let rest = rest.split(['>', ' ', '\t']).next().unwrap_or_default();
    match rest.strip_prefix('@').and_then(|route| route.split_once(':')) {
        Some((_, address)) => address.to_owned(),
        None => rest.to_owned(),
    }
}

/// Returns whether two addresses are equal, ignoring case. Either address may be encoded as xtext.
fn is_same_address(a: &str, b: &str) -> bool {
    let plain = |text: &str| xtext::decode(text).unwrap_or_else(|| text.to_owned());
    a.eq_ignore_ascii_case(b)
        || plain(a).eq_ignore_ascii_case(b)
        || a.eq_ignore_ascii_case(&plain(b))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_are_read_with_folded_lines_and_any_case() {
        let text = "Reporting-MTA: dns; x\nArrival-Date: now\n\n\
            final-recipient: RFC822; <A@b.test>\nACTION: Failed (really)\n\
            Status: 5.1.1 (bad)\nDiagnostic-Code: smtp; 550 5.1.1\n  no\n\n";
        let blocks = parse(text);
        assert_eq!(blocks.len(), 1);
        let block = &blocks[0];
        assert_eq!(block.recipient().as_deref(), Some("A@b.test"));
        assert_eq!(block.action(), "failed");
        assert_eq!(block.status(), Some(Enhanced(5, 1, 1)));
        assert_eq!(block.diagnostic().as_deref(), Some("550 5.1.1 no"));
        assert!(!block.is_redirected());
    }

    #[test]
    fn addresses_are_read_in_all_notations() {
        for (field, expected) in [
            ("rfc822;a@b.test", "a@b.test"),
            ("rfc822; rfc822;a@b.test", "a@b.test"),
            ("utf-8; jürgen@b.test", "jürgen@b.test"),
            ("<a@b.test>", "a@b.test"),
            ("rfc822; @x.test,@y.test:a@b.test", "a@b.test"),
            ("rfc822; a@b.test (comment)", "a@b.test"),
            ("", ""),
        ] {
            assert_eq!(extract_address(field), expected);
        }
        assert!(is_same_address("a+2Bb@c.test", "A+b@c.test"));
        assert!(!is_same_address("a@b.test", "c@b.test"));
    }
}
