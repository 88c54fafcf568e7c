//! Explains the reply of a server, or why there was none. This module does no I/O.

use maud::{Markup, html};

use super::prose::{capitalized, prose};

/// What errors of a connection mean, by a part of their text in lowercase.
const ERRORS: [(&str, &str); 9] = [
    ("connection refused", "The server refuses connections"),
    ("timed out", "The server did not answer in time"),
    ("timeout", "The server did not answer in time"),
    ("unreachable", "The server cannot be reached"),
    ("no route to host", "The server cannot be reached"),
    ("connection reset", "The server dropped the connection"),
    ("lost connection", "The server dropped the connection"),
    ("certificate", "The server's certificate was not accepted"),
    ("handshake", "The connection could not be encrypted"),
];

/// What the subject and detail of an enhanced status code mean (RFC 3463). Codes that servers use
/// for many things, such as X.7.1, are left to their text.
const CODES: [(&str, &str); 6] = [
    ("1.1", "The mailbox does not exist"),
    ("1.10", "The mailbox does not exist"),
    ("2.2", "The mailbox is full"),
    ("2.3", "The message is too large"),
    ("3.1", "The server is out of space"),
    ("3.4", "The message is too large"),
];

/// Renders `text` in plain words, with the original one click away.
pub(crate) fn reply(text: &str) -> Markup {
    match explain(text) {
        Some(words) => html! { details .reply { summary { (words) } code { (text) } } },
        None => prose(text),
    }
}

/// Returns what `text` means, or `None` if it is in plain words already.
pub(crate) fn explain(text: &str) -> Option<String> {
    let Some((class, words)) = smtp_reply(text) else {
        let lower = text.to_lowercase();
        let known = ERRORS.iter().find(|(part, _)| lower.contains(part));
        return known.map(|(_, meaning)| (*meaning).to_owned());
    };
    let enhanced = words.split_once(' ').filter(|(code, _)| is_enhanced(code));
    let (code, words) = enhanced.unwrap_or(("", words));
    // Many replies begin with the address that they are about.
    let after_address = words.strip_prefix('<').and_then(|words| words.split_once('>'));
    let words = after_address.map_or(words, |(_, rest)| rest.trim_start_matches([':', '.', ' ']));
    let known = CODES.iter().find(|(detail, _)| code.get(2..) == Some(detail));
    Some(match (class, known) {
        (b'2', _) => "The server accepted the message".to_owned(),
        (b'4', Some((_, meaning))) => format!("{meaning}, for now"),
        (_, Some((_, meaning))) => (*meaning).to_owned(),
        (b'4', None) => format!("Asked to try again later: {words}"),
        (_, None) if words.is_empty() => "Rejected without a reason".to_owned(),
        (_, None) => capitalized(words),
    })
}

/// Returns the first digit of the reply code in `text` (RFC 5321 section 4.2), and the rest.
fn smtp_reply(text: &str) -> Option<(u8, &str)> {
    let starts = std::iter::once(0).chain(text.match_indices(": ").map(|(at, _)| at + 2));
    starts.filter_map(|at| text.get(at..)).find_map(|rest| match rest.as_bytes() {
        [class @ (b'2' | b'4' | b'5'), b'0'..=b'5', b'0'..=b'9', b' ' | b'-', ..] => {
            Some((*class, rest.get(4..)?))
        }
        _ => None,
    })
}

fn is_enhanced(word: &str) -> bool {
    word.split('.').count() == 3 && word.split('.').all(|part| part.parse::<u16>().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_is_explained_by_its_code_or_else_by_its_own_words() {
        for (text, meaning) in [
            ("127.0.0.1[127.0.0.1]:9: Connection refused", "The server refuses connections"),
            ("250 2.0.0 Ok: queued as 4F1", "The server accepted the message"),
            ("a.test[192.0.2.1]:25 said: 550 5.1.1 <x@a.test>: no", "The mailbox does not exist"),
            ("452 4.2.2 over quota", "The mailbox is full, for now"),
            ("451 4.7.1 greylisted", "Asked to try again later: greylisted"),
            ("550 5.7.1 <a@b.test>... too many failures", "Too many failures"),
            ("554 your certificate is unknown", "Your certificate is unknown"),
        ] {
            assert_eq!(explain(text).as_deref(), Some(meaning));
        }
        assert_eq!(explain("removed by an operator"), None);
        assert!(reply("550 5.7.1 <b>").0.ends_with("<code>550 5.7.1 &lt;b&gt;</code></details>"));
    }
}
