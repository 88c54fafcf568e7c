//! Phrases in SMTP replies that an operator has declared to mean an unknown recipient.

use std::fmt;
use std::str::FromStr;

/// The minimum length of a phrase. A shorter phrase, such as `550`, would match unrelated replies.
const PHRASE_BYTES_MIN: usize = 5;
/// The maximum length of all phrases together. Each rejection is searched for every phrase.
const BYTES_MAX: usize = 1024;

/// The phrases to search for in SMTP replies, separated by `|`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Phrases(String);

/// The error for a text that is not a valid list of phrases.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("phrases of at least 5 characters, separated by `|`, and at most 1024 bytes in all")]
pub struct ParsePhrasesError;

impl Phrases {
    /// Returns whether `text` contains any of the phrases, ignoring case.
    pub(super) fn matches(&self, text: &str) -> bool {
        let contains = |phrase: &str| text.to_lowercase().contains(&phrase.trim().to_lowercase());
        self.0.split_terminator('|').any(contains)
    }
}

impl FromStr for Phrases {
    type Err = ParsePhrasesError;

    fn from_str(text: &str) -> Result<Self, ParsePhrasesError> {
        let is_valid = text.len() <= BYTES_MAX
            && !text.contains(char::is_control)
            && text.split_terminator('|').all(|phrase| phrase.trim().len() >= PHRASE_BYTES_MIN);
        is_valid.then(|| Self(text.to_owned())).ok_or(ParsePhrasesError)
    }
}

impl fmt::Display for Phrases {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_valid_list_matches_every_reply() {
        let phrases: Phrases = "5.4.1 recipient | Kein Postfach|".parse().unwrap();
        assert!(
            phrases.matches("550 5.4.1 Recipient rejected") && phrases.matches("550 kein postfach")
        );
        assert!(
            !phrases.matches("550 5.7.1 spam") && !Phrases::default().matches("550 5.7.1 spam")
        );
        for invalid in ["550", "|", "no such user||gone away", "      "] {
            assert_eq!(invalid.parse::<Phrases>(), Err(ParsePhrasesError), "{invalid}");
        }
    }
}
