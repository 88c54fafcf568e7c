//! Finds the author's domain in the From field, for DMARC.
//!
//! Mail programs disagree about the author in a malformed field such as `a@one.test <b@two.test>`.
//! So every `@` outside of quotes and comments counts, and all must be followed by the same domain.

use std::collections::BTreeSet;

use super::header::fields;
use crate::mime::decode_words;
use crate::smtp::address::domain_to_ascii;

/// The maximum length of a domain in UTF-8. The limit is needed because IDNA conversion takes
/// quadratic time.
const DOMAIN_BYTES_MAX: usize = 1024;
/// The maximum number of domains that are checked for a message with several authors. Each costs
/// DNS lookups.
const CANDIDATES_MAX: usize = 4;
/// The maximum number of addresses that are examined in the From fields. For each, the rest of its
/// field may be scanned.
const ADDRESSES_MAX: usize = 20;
/// The number of parent domains that are tried for an invalid name, as in the DMARC tree walk.
const PARENTS_MAX: usize = 7;

/// Returns the author's domain as an A-label. Returns `None` if there is no author, or if there are
/// authors in several domains, any of which a mail program may show (RFC 9989 section 5.3.1).
pub(super) fn domain(header: &[u8]) -> Option<String> {
    let mut found: Option<Vec<u8>> = None;
    for field in fields(header).filter(|field| field.is("From")) {
        let (mut rest, mut has_address) = (field.value, false);
        while let Some(byte) = next_byte(&mut rest)? {
            if byte == b'@' {
                let domain = take_domain(&mut rest)?;
                if *found.get_or_insert_with(|| domain.clone()) != domain {
                    return None;
                }
                has_address = true;
            }
        }
        if !has_address {
            return None;
        }
    }
    to_ascii(std::str::from_utf8(&found?).ok()?)
}

/// Returns the domains that a mail program may show as the author's if there is no single
/// [`domain`]: all that follow an `@` in a From field, even in quotes and encoded words. Returns
/// `None` if there are too many to check.
pub(super) fn candidates(header: &[u8]) -> Option<BTreeSet<String>> {
    let values = || fields(header).filter(|field| field.is("From")).map(|field| field.value);
    let decoded: Vec<String> = values().filter_map(decode_words).collect();
    let values = values().chain(decoded.iter().map(String::as_bytes));
    let after_each = |value| memchr::memchr_iter(b'@', value).map(move |at| &value[at + 1..]);
    let mut found = BTreeSet::new();
    for (number, rest) in values.flat_map(after_each).enumerate() {
        let is_in_name = |byte: &&u8| byte.is_ascii_alphanumeric() || b".-".contains(byte);
        let plain = rest.iter().take_while(is_in_name).copied().collect();
        let readings = [Some(plain), take_domain(&mut { rest })].into_iter().flatten();
        found.extend(readings.filter_map(|name| nearest_domain(&String::from_utf8_lossy(&name))));
        if number >= ADDRESSES_MAX || found.len() > CANDIDATES_MAX {
            return None;
        }
    }
    Some(found)
}

/// Returns `name` if it is a valid domain, or else its longest valid parent: a reader takes
/// `-a.bank.test` for the bank.
fn nearest_domain(name: &str) -> Option<String> {
    let name = name.trim_end_matches('.');
    let dots: Vec<usize> = name.rmatch_indices('.').take(PARENTS_MAX).map(|(at, _)| at).collect();
    to_ascii(name).or_else(|| dots.iter().rev().find_map(|at| to_ascii(name.get(at + 1..)?)))
}

/// Converts an untrusted domain, with or without a final dot, to its ASCII (A-label) form.
pub(super) fn to_ascii(domain: &str) -> Option<String> {
    let domain = domain.strip_suffix('.').unwrap_or(domain);
    let domain = Some(domain).filter(|domain| domain.len() <= DOMAIN_BYTES_MAX)?;
    domain_to_ascii(domain).ok().map(String::from)
}

/// Consumes the next byte of a field. A comment counts as a space, and a quoted string as one quote
/// (RFC 5322 section 3.2). Returns `Some(None)` at the end, and `None` if the text is malformed.
fn next_byte(rest: &mut &[u8]) -> Option<Option<u8>> {
    let Some(&first) = rest.split_off_first() else { return Some(None) };
    let (closing, meaning) = match first {
        b'"' => (b'"', b'"'),
        b'(' => (b')', b' '),
        // Outside of quotes, only some mail programs treat a backslash as an escape, so the field
        // is ambiguous.
        b'\\' if matches!(rest.first(), Some(b'"' | b'(')) => return None,
        _ => return Some(Some(first)),
    };
    let mut depth = 1_usize;
    while depth > 0 {
        match *rest.split_off_first()? {
            b'\\' => _ = rest.split_off_first()?,
            byte if byte == closing => depth -= 1,
            byte if byte == first => depth += 1,
            _ => {}
        }
    }
    Some(Some(meaning))
}

/// Consumes the domain after an `@`, and returns it in lowercase. An obsolete syntax allows white
/// space around its dots.
fn take_domain(rest: &mut &[u8]) -> Option<Vec<u8>> {
    let (mut domain, mut is_after_blank) = (Vec::new(), false);
    loop {
        let mut ahead = *rest;
        let Some(byte) = next_byte(&mut ahead)? else { break };
        let is_blank = byte.is_ascii_whitespace();
        if !is_blank {
            let is_at_dot = byte == b'.' || domain.last().is_none_or(|last| *last == b'.');
            if b"<>@,;:\"".contains(&byte) || (is_after_blank && !is_at_dot) {
                break;
            }
            domain.push(byte.to_ascii_lowercase());
        }
        (*rest, is_after_blank) = (ahead, is_blank);
    }
    Some(domain)
}

#[cfg(test)]
mod tests {
    fn domain(header: &str) -> Option<String> {
        super::domain(format!("{header}\r\n\r\n").as_bytes())
    }

    #[test]
    fn odd_spellings_do_not_hide_the_author() {
        let long = format!("From: ({}) jane@acme.test", "x".repeat(200_000));
        for header in [
            "From: jane@acme.test",
            "fROM \t: Jane <jane@ACME.test.>",
            "Subject: x\r\nFrom:\r\n \"x@other.test\"\r\n\t<jane@acme.test>\r\nTo: b@bravo.test",
            "From: jane@acme.test, joe@acme.test\r\nFrom: jim@acme.test",
            "Fromage: x@other.test\r\nX-From: x@other.test\r\n From: x\r\nFrom: jane@acme.test",
            "From: Doe, Jane Q. [DOM\\jane] <jane@acme.test>",
            "From: jane@acme.test <jane@acme.test>",
            "From: jane@acme.test (a (nested\\)) x@other.test)",
            "From: \"a \\\" x@other.test\" <\"x@other.test\"@acme.test>",
            "From: team: jane @ (c) acme\r\n . test ;",
            &long,
        ] {
            let start = header.get(..60).unwrap_or(header);
            assert_eq!(domain(header).as_deref(), Some("acme.test"), "{start}");
        }
        assert_eq!(domain("From: a@Bücher.test").as_deref(), Some("xn--bcher-kva.test"));
    }

    #[test]
    fn an_invalid_or_encoded_address_does_not_hide_the_domain_that_a_reader_sees() {
        for from in [
            "ceo@-a.bank.test",
            "ceo@xn--a.bank.test",
            "ceo@.bank.test",
            "ceo@bank.test..",
            "ceo@=?utf-8?q?bank.test?=",
            "=?utf-8?b?Q0VPIDxjZW9AYmFuay50ZXN0Pg==?=",
        ] {
            let found = super::candidates(format!("From: {from}\r\n\r\n").as_bytes()).unwrap();
            assert!(found.contains("bank.test"), "{from}: {found:?}");
        }
    }

    #[test]
    fn a_message_without_a_single_author_has_no_domain() {
        for header in [
            "Subject: x",
            "From: root",
            "From: The Bank\r\nFrom: joe@other.test",
            "From: jane@acme.test, joe@other.test",
            "From: jane@acme.test\r\nFrom: joe@other.test",
            "From: <jane@acme.test> <joe@other.test>",
            "From: jane@acme.test <joe@other.test>",
            "From: <joe@other.test> \"<jane@acme.test>",
            "From: \\\" <jane@acme.test> \" <joe@other.test>",
            "From: jane@acme.test@other.test",
            "From: jane@[192.0.2.1]",
        ] {
            assert_eq!(domain(header), None, "{header}");
        }
    }
}
