//! All spellings of one person's address, for `mxfleet forget`.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use unicode_normalization::UnicodeNormalization as _;

use crate::State;
use crate::domains::wildcard_parent;
use crate::settings::recipient;

/// The delimiters of address extensions that are also common within names: `mary-ann` need not be
/// `mary`.
const AMBIGUOUS_DELIMITERS: &str = "-._";
/// The punctuation that can surround an address in an SMTP reply or a header field.
const ADDRESS_SEPARATORS: &str = "<>()[],;:";

/// A matcher for all spellings of one mailbox: in any letter case, with or without quotes, with any
/// extension, and in any alias domain.
///
/// The node that creates a `Person` lists the Unicode forms in it, because the state machine must
/// not depend on a Unicode version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Person {
    locals: BTreeSet<String>,
    /// The mailbox's domain and its alias domains, which may be wildcards.
    domains: BTreeSet<String>,
    delimiters: String,
}

impl State {
    /// Returns the canonical form of `address`: in lowercase, without quotes or extension, and with
    /// an alias domain resolved.
    pub fn canonical_mailbox(&self, address: &str) -> String {
        let (local, domain) = split(address, &self.person_delimiters());
        let domain = idna::domain_to_ascii(&domain).unwrap_or(domain);
        let target = self.row_of(&domain).and_then(|row| row.alias_of());
        format!("{}@{}", local.nfc(), target.unwrap_or(&domain))
    }

    /// Returns a matcher for all spellings of `address`.
    pub fn person(&self, address: &str) -> Person {
        let (local, domain) = split(&self.canonical_mailbox(address), "");
        let names = self.domains.aliases_of(&domain).into_iter().chain([domain.as_str()]);
        Person {
            domains: names
                .flat_map(|name| [name.to_owned(), idna::domain_to_unicode(name).0])
                .collect(),
            locals: [local.nfd().collect(), local].into(),
            delimiters: self.person_delimiters(),
        }
    }

    /// Returns the delimiters that begin an address extension. `+` is always included, because
    /// senders use it regardless of the fleet's setting.
    fn person_delimiters(&self) -> String {
        self.settings.get(recipient::DELIMITER).replace(|c| AMBIGUOUS_DELIMITERS.contains(c), "")
            + "+"
    }
}

impl Person {
    /// Returns whether `address` is a spelling of the person's address.
    pub fn has_address(&self, address: &str) -> bool {
        let (local, domain) = split(address, &self.delimiters);
        let matches = |name: &String| match wildcard_parent(name) {
            Some(parent) => domain.strip_suffix(parent).is_some_and(|rest| rest.ends_with('.')),
            None => *name == domain,
        };
        self.locals.contains(&local) && self.domains.iter().any(matches)
    }

    /// Returns whether `text` contains one of the person's addresses, even as the end of a word, as
    /// in a Message-ID.
    pub fn is_named_in(&self, text: &str) -> bool {
        Self::addresses_in(text).any(|word| {
            let word = lowercase_unquoted(word);
            let starts = self.locals.iter().flat_map(|local| word.match_indices(local.as_str()));
            starts.filter_map(|(at, _)| word.get(at..)).any(|end| self.has_address(end))
        })
    }

    /// Returns whether `text` may contain one of the person's addresses. This quick test for large
    /// texts has no false negatives.
    pub fn may_be_in(&self, text: &str) -> bool {
        let text = lowercase_unquoted(text);
        self.locals.iter().any(|local| text.contains(local.as_str()))
    }

    /// Returns the words of `text` that may be email addresses.
    pub fn addresses_in(text: &str) -> impl Iterator<Item = &str> {
        let words = text.split(|c: char| c.is_whitespace() || ADDRESS_SEPARATORS.contains(c));
        words
            .filter(|word| word.contains('@'))
            .map(|word| word.trim_end_matches(|c: char| !c.is_alphanumeric()))
    }

    /// Returns the canonical forms that the address can have had, since a domain can become an alias.
    pub fn mailboxes(&self) -> impl Iterator<Item = String> {
        self.domains().flat_map(|domain| self.locals.iter().map(move |it| format!("{it}@{domain}")))
    }

    pub(super) fn domains(&self) -> impl Iterator<Item = &str> {
        self.domains.iter().map(String::as_str)
    }
}

/// Returns `text` in lowercase, without double quotes and backslashes.
fn lowercase_unquoted(text: &str) -> String {
    let text = text.replace(['"', '\\'], "");
    if text.is_ascii() {
        text.to_ascii_lowercase()
    } else {
        text.chars().flat_map(char::to_lowercase).collect()
    }
}

/// Splits an address into its local part without the extension, and its domain, both in lowercase.
fn split(address: &str, delimiters: &str) -> (String, String) {
    let address = lowercase_unquoted(address);
    let (local, domain) = address.rsplit_once('@').unwrap_or((&address, ""));
    let mailbox = local.split(|c| delimiters.contains(c)).next().filter(|start| !start.is_empty());
    (mailbox.unwrap_or(local).to_owned(), domain.trim_end_matches('.').to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_spelling_finds_all_others_and_nobody_else() {
        let state = State::default();
        let spellings = [
            "j\u{f6}rg@b\u{fc}cher.test",
            "J\u{d6}RG+lists@XN--BCHER-KVA.test",
            "\"jo\u{308}r\\g\"@xn--bcher-kva.test",
        ];
        for given in spellings {
            let person = state.person(given);
            for other in spellings {
                let reply = format!("550 '{other}'... unknown");
                assert!(
                    person.has_address(other)
                        && person.is_named_in(&reply)
                        && person.may_be_in(&reply)
                );
                assert_eq!(state.canonical_mailbox(given), state.canonical_mailbox(other));
            }
            for other in ["j\u{f6}rg-ann@b\u{fc}cher.test", "j\u{f6}rg@x.b\u{fc}cher.test"] {
                assert!(!person.has_address(other) && !person.is_named_in(other), "{other}");
            }
        }
    }
}
