//! Recognizes the sender's header fields that a customer could mistake for ours (RFC 8601 section
//! 5).
//!
//! Parsers of Authentication-Results differ in whether they skip comments, join words, decode
//! encoded words and accept suffixes. So this module imitates none of them. A field stays only if
//! it plainly names somebody else, or if nothing in it can become one of our names.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use mxfleet_base::smtp::authentication::RESULTS_FIELD;
use mxfleet_base::smtp::spam::is_spam_field;

/// The SPF result field, which filters attribute to the preceding server (RFC 7208 section 9.1).
/// The field need not name its writer, and OpenDMARC trusts it even over our
/// Authentication-Results.
const SPF_FIELD: &[u8] = b"Received-SPF";

/// The ARC variant of Authentication-Results (RFC 8617 section 4.1.1). Filter rules often match
/// only the end of the name, and so confuse the two.
const ARC_FIELD: &[u8] = b"ARC-Authentication-Results";

/// Identifies the header fields that only this fleet may write.
#[derive(Debug, Clone)]
pub struct OwnFields {
    fleet: Arc<BTreeSet<String>>,
    /// This host's name, kept separately because `fleet` may not include it yet.
    hostname: String,
    reports_spam: bool,
}

/// Whether a header field claims to be ours, judged by its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Claim {
    None,
    Ours,
    /// The claim depends on the field's value, which [`OwnFields::may_have_written`] examines.
    InValue,
}

impl OwnFields {
    /// Creates the matcher for one message. `fleet` holds the lowercase authserv-ids that customers
    /// may trust. `reports_spam` means that filters check the message, so spam fields are reserved
    /// too.
    pub fn new(fleet: Arc<BTreeSet<String>>, hostname: &str, reports_spam: bool) -> Self {
        Self { fleet, hostname: hostname.to_ascii_lowercase(), reports_spam }
    }

    pub(super) fn claim(&self, name: &[u8]) -> Claim {
        if name.eq_ignore_ascii_case(RESULTS_FIELD.as_bytes())
            || name.eq_ignore_ascii_case(ARC_FIELD)
        {
            Claim::InValue
        } else if name.eq_ignore_ascii_case(SPF_FIELD) || (self.reports_spam && is_spam_field(name))
        {
            Claim::Ours
        } else {
            Claim::None
        }
    }

    /// Returns whether some parser could read one of our names as the authserv-id in this value of
    /// an Authentication-Results field.
    pub(super) fn may_have_written(&self, value: &[u8]) -> bool {
        let value = String::from_utf8_lossy(value).to_ascii_lowercase();
        let value = without_instance(&value);
        let text = after_plain_comments(value);
        let text = text.strip_prefix('"').unwrap_or(text);
        let (first, rest) = text.split_at(text.find(|c| !is_name_char(c)).unwrap_or(text.len()));
        let is_plain = text.len() == value.trim_ascii_start().len() && !first.is_empty();
        if is_plain && rest.starts_with(';') {
            return self.is_ours(first);
        }
        // Irregular values, such as Microsoft's without an authserv-id, are searched for anything
        // that could become one of our names.
        self.is_prefix_of_own_name(first)
            || !value.is_ascii()
            || value.contains("=?")
            || value.split(|c| !is_name_char(c)).any(|word| self.is_ours(word))
    }

    fn is_ours(&self, word: &str) -> bool {
        let name = word.trim_matches('.');
        name == self.hostname || self.fleet.contains(name)
    }

    fn is_prefix_of_own_name(&self, word: &str) -> bool {
        let mut later = self.fleet.range::<str, _>((Bound::Included(word), Bound::Unbounded));
        self.hostname.starts_with(word) || later.next().is_some_and(|name| name.starts_with(word))
    }
}

/// Strips the ARC instance tag, such as `i=1;`, from the start of a field value.
fn without_instance(value: &str) -> &str {
    let tag = value.trim_ascii_start().strip_prefix("i=");
    tag.and_then(|tag| tag.trim_start_matches(|c: char| c.is_ascii_digit()).strip_prefix(';'))
        .unwrap_or(value)
}

fn is_name_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_')
}

/// Skips leading whitespace, and comments that are so simple that all parsers agree where they end.
fn after_plain_comments(mut text: &str) -> &str {
    loop {
        text = text.trim_ascii_start();
        match text.strip_prefix('(').and_then(|comment| comment.split_once(')')) {
            Some((comment, rest)) if !comment.contains(['(', '\\', '"']) => text = rest,
            _ => return text,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn own(reports_spam: bool) -> OwnFields {
        let fleet = ["mx2.relay.test", "mx.xn--bcher-kva.test"].map(str::to_owned);
        OwnFields::new(Arc::new(fleet.into()), "MX1.relay.test", reports_spam)
    }

    #[test]
    fn only_our_results_in_an_arc_set_are_removed() {
        assert_eq!(own(false).claim(b"arc-authentication-results"), Claim::InValue);
        assert!(own(false).may_have_written(b" i=1; mx1.relay.test; dmarc=pass"));
        assert!(own(false).may_have_written(b" i = 1 (x); mx1.relay.test; dmarc=pass"));
        assert!(
            !own(false).may_have_written(b" i=2; other.test; spf=pass smtp.helo=mx1.relay.test")
        );
    }

    #[test]
    fn our_names_are_found_in_every_spelling() {
        for id in [
            "mx1.relay.test",
            "MX2.Relay.TEST.",
            "mx2.relay.test 1",
            "mx2.relay.test/4gB1",
            "mx2.relay.test(x)",
            "\r\n\t(x) mx2.relay.test",
            "(a (nested\\) ))\r\n \"mx2.relay.test\"",
            "(\\) mx2.relay.test; (x)) other.test",
            "\"mx2\\.relay.test\"",
            "\"mx2\".relay.test",
            "mx2 . relay . test",
            "mx2.re(x)lay.test",
            "\x0bmx2.relay.test",
            "\u{a0}mx2.relay.test",
            "mx2.relay.tes\u{ff54}",
            "mx.b\u{fc}cher.test",
            "=?utf-8?b?bXgyLnJlbGF5LnRlc3Q=?=",
            "i=1; mx2.relay.test",
            "; mx2.relay.test",
            "Authentication-Results: mx2.relay.test",
        ] {
            let value = format!(" {id}; dmarc=pass\r\n");
            assert!(own(false).may_have_written(value.as_bytes()), "{id:?}");
        }
    }

    #[test]
    fn the_fields_of_other_servers_stay() {
        for value in [
            " mx3.relay.test; spf=pass smtp.helo=mx2.relay.test\r\n",
            "mx2.relay.test.example; none\r\n",
            " mx2; dkim=pass (Gr\u{fc}\u{df}e)\r\n",
            "\r\n\tmail.example (amavisd-new); dkim=pass\r\n",
            " (checked) \"mail.example\" 1; none\r\n",
            " mail.example/4gB1; none ...\r\n",
            " dkim=none (message not signed)\r\n header.d=none;dmarc=none action=none\r\n",
        ] {
            assert!(!own(false).may_have_written(value.as_bytes()), "{value:?}");
        }
    }

    #[test]
    fn reports_on_spam_are_ours_only_while_we_filter() {
        for name in ["X-Spam", "x-spam-FLAG", "X-Spamd-Result", "X-Rspamd-Action"] {
            assert_eq!(own(true).claim(name.as_bytes()), Claim::Ours);
            assert_eq!(own(false).claim(name.as_bytes()), Claim::None);
        }
        for name in ["X-Spammy", "Authentication-Results-Original"] {
            assert_eq!(own(true).claim(name.as_bytes()), Claim::None);
        }
    }
}
