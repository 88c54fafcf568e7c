//! Parses the phrases in `patterns.txt` and finds them in SMTP replies. That file explains their
//! syntax.

use std::collections::HashMap;
use std::sync::LazyLock;

use super::normalize::{ADDRESS_TOKEN, normalize_word};

/// The phrase lists of `patterns.txt`, parsed on first use.
pub(crate) static PATTERNS: LazyLock<Patterns> = LazyLock::new(|| {
    #[expect(clippy::expect_used, reason = "the text is a constant that every test reads")]
    Patterns::parse(include_str!("patterns.txt")).expect("patterns.txt is well-formed")
});

/// The maximum number of words that the wildcard `..` in a phrase may skip.
const GAP_WORDS: usize = 5;

/// A syntax error in `patterns.txt`.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {why}")]
pub(crate) struct PatternError {
    line: usize,
    why: &'static str,
}

/// The lists of phrases by which the text of an SMTP reply is classified.
#[derive(Debug)]
pub(crate) struct Patterns {
    /// Phrases that are removed from a reply before it is searched for `veto` phrases.
    pub(crate) harmless: PhraseList,
    /// Phrases that show that a rejection is not about an unknown mailbox.
    pub(crate) veto: PhraseList,
    /// Phrases that speak to the client directly. They are removed from a reply before it is
    /// searched for `doubt` phrases.
    pub(crate) addressed: PhraseList,
    /// Phrases that suggest that the unknown mailbox is the sender's, not the recipient's.
    pub(crate) doubt: PhraseList,
    /// Phrases for a mailbox that does not exist.
    pub(crate) unknown_user: PhraseList,
    /// Phrases that blame a rejection on the content, the size or the mailbox.
    pub(crate) message: PhraseList,
    /// Phrases that blame a rejection on SPF or DMARC.
    pub(crate) authentication: PhraseList,
    /// Phrases about the client: its address, name, connection, login, rate, or relaying.
    pub(crate) client: PhraseList,
    /// Phrases about what a server demands of any client: local recipients, TLS, a login.
    pub(crate) setup: PhraseList,
    /// Phrases that blame a rejection on the sender, or on spam.
    pub(crate) sender: PhraseList,
    /// Phrases that name the message or a policy, but no reason.
    pub(crate) vague: PhraseList,
    /// Phrases for a recipient domain that the server does not know.
    pub(crate) domain: PhraseList,
    /// Phrases that blame a rejection on the recipient.
    pub(crate) recipient: PhraseList,
    /// Phrases that deny access without naming a reason.
    pub(crate) denied: PhraseList,
    /// Phrases for a server that offers no service.
    pub(crate) unavailable: PhraseList,
}

/// The sections of `patterns.txt` that are phrase lists. All other sections are named sets that
/// phrases refer to.
const LIST_SECTIONS: [&str; 15] = [
    "harmless",
    "veto",
    "addressed",
    "doubt",
    "unknown_user",
    "message",
    "authentication",
    "client",
    "setup",
    "sender",
    "vague",
    "domain",
    "recipient",
    "denied",
    "unavailable",
];

/// A list of phrases to search for, indexed by the first letter of their first word.
#[derive(Debug, Default)]
pub(crate) struct PhraseList {
    by_letter: HashMap<char, Vec<Phrase>>,
    /// Phrases that may begin in the middle of a word.
    anywhere: Vec<Phrase>,
}

#[derive(Debug, Clone)]
struct Phrase {
    /// The phrase as it is written in `patterns.txt`.
    source: String,
    parts: Vec<PhrasePart>,
}

#[derive(Debug, Clone)]
enum PhrasePart {
    Word(String),
    Prefix(String),
    /// Matches a word that contains all of these substrings, in this order.
    Inside(Vec<String>),
    /// Matches any one of several phrases.
    OneOf(Vec<Vec<PhrasePart>>),
    /// Skips up to this number of words within one sentence.
    Gap(usize),
}

impl Patterns {
    fn parse(text: &str) -> Result<Self, PatternError> {
        let mut sets: HashMap<&str, Vec<Vec<PhrasePart>>> = HashMap::new();
        let mut lists: HashMap<&str, PhraseList> = HashMap::new();
        let mut current = "";
        for (number, line) in text.lines().enumerate() {
            let error = |why| PatternError { line: number + 1, why };
            let line = line.split('#').next().unwrap_or_default().trim();
            if line.is_empty() {
                continue;
            }
            if let Some(name) = line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
                current = name;
                continue;
            }
            for phrase in line.split(',').map(str::trim).filter(|phrase| !phrase.is_empty()) {
                let parts = parse_parts(phrase, &sets).map_err(error)?;
                if LIST_SECTIONS.contains(&current) {
                    lists.entry(current).or_default().add(phrase, parts);
                } else {
                    sets.entry(current).or_default().push(parts);
                }
            }
        }
        let mut take = |name| lists.remove(name).unwrap_or_default();
        Ok(Self {
            harmless: take("harmless"),
            veto: take("veto"),
            addressed: take("addressed"),
            doubt: take("doubt"),
            unknown_user: take("unknown_user"),
            message: take("message"),
            authentication: take("authentication"),
            client: take("client"),
            setup: take("setup"),
            sender: take("sender"),
            vague: take("vague"),
            domain: take("domain"),
            recipient: take("recipient"),
            denied: take("denied"),
            unavailable: take("unavailable"),
        })
    }
}

fn parse_parts(
    line: &str,
    sets: &HashMap<&str, Vec<Vec<PhrasePart>>>,
) -> Result<Vec<PhrasePart>, &'static str> {
    let part = |word: &str| {
        if word == ".." {
            return Ok(PhrasePart::Gap(GAP_WORDS));
        }
        if let Some(count) = word.strip_prefix('~') {
            return count.parse().map(PhrasePart::Gap).map_err(|_| "~ wants a number");
        }
        if let Some(name) = word.strip_prefix('<').and_then(|rest| rest.strip_suffix('>')) {
            return sets
                .get(name)
                .cloned()
                .map(PhrasePart::OneOf)
                .ok_or("no such set above this line");
        }
        if word == ADDRESS_TOKEN {
            return Ok(PhrasePart::Word(word.to_owned()));
        }
        let bare = normalize_word(word.trim_matches('*'));
        let pieces: Vec<String> = bare.split('*').map(str::to_owned).collect();
        if !pieces.iter().all(|p| !p.is_empty() && p.chars().all(char::is_alphanumeric)) {
            return Err("a word has letters and digits only");
        }
        match (word.starts_with('*'), word.ends_with('*'), pieces.len()) {
            (false, false, 1) => Ok(PhrasePart::Word(bare)),
            (false, true, 1) => Ok(PhrasePart::Prefix(bare)),
            (true, _, _) => Ok(PhrasePart::Inside(pieces)),
            (false, ..) => Err("a word with a * inside begins with one"),
        }
    };
    line.split_whitespace().map(part).collect()
}

impl PhraseList {
    /// Returns the first phrase that occurs in `words`, as it is written in `patterns.txt`.
    pub(crate) fn find(&self, words: &[String]) -> Option<&str> {
        (0..words.len()).find_map(|at| self.find_at(words, at)).map(|(phrase, _)| &*phrase.source)
    }

    /// Returns `words` with all occurrences of this list's phrases removed.
    pub(crate) fn remove_from(&self, words: &[String]) -> Vec<String> {
        let mut kept = Vec::with_capacity(words.len());
        let mut at = 0;
        while at < words.len() {
            match self.find_at(words, at) {
                Some((_, end)) if end > at => at = end,
                _ => {
                    kept.push(words[at].clone());
                    at += 1;
                }
            }
        }
        kept
    }

    /// Returns a phrase that matches at the word index `at`, and the index of the first word after
    /// the match.
    fn find_at(&self, words: &[String], at: usize) -> Option<(&Phrase, usize)> {
        let first = words[at].chars().next()?;
        // A byte that was not UTF-8 could have been any letter.
        let candidates: &mut dyn Iterator<Item = &Phrase> = if first == '\u{fffd}' {
            &mut self.by_letter.values().flatten().chain(&self.anywhere)
        } else {
            &mut self.by_letter.get(&first).into_iter().flatten().chain(&self.anywhere)
        };
        for phrase in candidates {
            let mut end = 0;
            let mut accept = |after| {
                end = after;
                true
            };
            if matches(&phrase.parts, words, at, &mut accept) {
                return Some((phrase, end));
            }
        }
        None
    }

    /// Adds a phrase to the list. A phrase that begins with a set is added once for each member of
    /// the set, so that each can be indexed by its first letter.
    fn add(&mut self, source: &str, parts: Vec<PhrasePart>) {
        if let Some((PhrasePart::OneOf(members), rest)) = parts.split_first() {
            for member in members {
                self.add(source, [member, rest].concat());
            }
            return;
        }
        let list = match parts.first() {
            Some(PhrasePart::Word(word) | PhrasePart::Prefix(word)) => {
                self.by_letter.entry(word.chars().next().unwrap_or_default()).or_default()
            }
            _ => &mut self.anywhere,
        };
        list.push(Phrase { source: source.to_owned(), parts });
    }
}

/// Returns whether `parts` match the words from index `at` on, and `then` accepts the index at
/// which the match ends.
fn matches(
    parts: &[PhrasePart],
    words: &[String],
    at: usize,
    then: &mut dyn FnMut(usize) -> bool,
) -> bool {
    let Some((part, rest)) = parts.split_first() else { return then(at) };
    match part {
        PhrasePart::Gap(most) => {
            let sentence = words[at..].iter().take_while(|word| !word.is_empty()).count();
            (0..=sentence.min(*most)).any(|gap| matches(rest, words, at + gap, then))
        }
        PhrasePart::OneOf(members) => members
            .iter()
            .any(|member| matches(member, words, at, &mut |end| matches(rest, words, end, then))),
        PhrasePart::Word(text) => {
            words.get(at).is_some_and(|word| starts_with(word, text, true))
                && matches(rest, words, at + 1, then)
        }
        PhrasePart::Prefix(text) => {
            words.get(at).is_some_and(|word| starts_with(word, text, false))
                && matches(rest, words, at + 1, then)
        }
        PhrasePart::Inside(pieces) => {
            words.get(at).is_some_and(|word| contains_in_order(word, pieces))
                && matches(rest, words, at + 1, then)
        }
    }
}

/// Returns whether `word` contains all `pieces`, in order and without overlap.
fn contains_in_order(word: &str, pieces: &[String]) -> bool {
    let mut rest = word;
    pieces.iter().all(|piece| match rest.split_once(&**piece) {
        Some((_, after)) => {
            rest = after;
            true
        }
        None => false,
    })
}

/// Returns whether `word` starts with `text`, or equals it if `whole` is set. A byte of `word` that
/// was not UTF-8 matches any letter.
fn starts_with(word: &str, text: &str, whole: bool) -> bool {
    let mut letters = word.chars();
    let same = text.chars().all(|wanted| {
        letters.next().is_some_and(|letter| letter == wanted || letter == '\u{fffd}')
    });
    same && (!whole || letters.next().is_none())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verdict::normalize::normalize;

    fn finds(file: &str, text: &str) -> bool {
        Patterns::parse(file).unwrap().veto.find(&normalize(text).unwrap()).is_some()
    }

    #[test]
    fn a_phrase_is_words_prefixes_gaps_and_sets() {
        let file = "[noun]\nuser, mail box # a comment\n[veto]\n<noun> .. gone\nspam*\n*户*不存在*";
        for text in ["User gone", "the mail box is really gone", "SPAMMY", "此用户不存在了"]
        {
            assert!(finds(file, text), "{text}");
        }
        for text in ["gone user", "user. gone", "user a b c d e f gone", "antispam", "mail gone"] {
            assert!(!finds(file, text), "{text}");
        }
    }

    #[test]
    fn a_broken_letter_fits_any() {
        assert!(finds("[veto]\nempfänger unbekannt", "Empf\u{fffd}nger unbekannt"));
        assert!(finds("[veto]\nüber voll", "\u{fffd}ber voll"));
    }

    #[test]
    fn harmless_phrases_are_taken_out() {
        let patterns = Patterns::parse("[harmless]\nrelay table").unwrap();
        let words = normalize("in relay table of relay hosts").unwrap();
        assert_eq!(patterns.harmless.remove_from(&words), ["in", "of", "relay", "hosts"]);
    }

    #[test]
    fn a_mistake_in_the_file_is_named_with_its_line() {
        let fails = |file| Patterns::parse(file).unwrap_err().to_string();
        assert_eq!(fails("[veto]\nok\n<nope> x"), "line 3: no such set above this line");
        assert_eq!(fails("[veto]\na-b"), "line 2: a word has letters and digits only");
        assert_eq!(fails("[veto]\na ~x"), "line 2: ~ wants a number");
        assert_eq!(fails("[veto]\na*b"), "line 2: a word with a * inside begins with one");
    }
}
