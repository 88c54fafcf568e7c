//! Writes the header of generated mail, and makes untrusted text safe for fields and lines.

use std::fmt::Write as _;

use data_encoding::BASE64;

use super::{date, is_unprintable};

/// The approximate length at which header lines are folded (RFC 5322 section 2.1.1 recommends at
/// most 78).
const LINE_BYTES: usize = 76;
/// The length at which untrusted text is truncated in a field or line.
const VALUE_BYTES_MAX: usize = 2000;
/// The maximum length of a body line. RFC 5322 allows 998 bytes, and dot stuffing may add one.
const WIRE_LINE_BYTES_MAX: usize = 900;
/// The bytes of text in one encoded word, which may have at most 75 characters (RFC 2047 section
/// 2).
const ENCODED_WORD_BYTES_MAX: usize = 42;

/// The header fields that every generated message has.
pub struct Header<'a> {
    /// The value of From: an optional display name, and an address in angle brackets.
    pub from: &'a str,
    pub to: &'a [&'a str],
    pub subject: &'a str,
    /// The time for the Date field, in microseconds since the Unix epoch.
    pub at_us: u64,
    /// The Message-ID without angle brackets.
    pub id: &'a str,
    /// Whether the message answers another one, which selects the value of `Auto-Submitted`. With
    /// either value, autoresponders do not reply (RFC 3834 section 5).
    pub is_reply: bool,
    /// Whether the header may contain non-ASCII characters.
    pub utf8: bool,
}

impl Header<'_> {
    /// Appends the header fields to `out`. The caller adds further fields, such as `Content-Type`,
    /// and the empty line.
    pub fn write(&self, out: &mut String) {
        let utf8 = self.utf8;
        write(out, "From", self.from, utf8);
        // Each address gets its own line, so that a long list is not truncated.
        let to: Vec<String> =
            self.to.iter().map(|to| format!("<{}>", sanitize(to, utf8))).collect();
        let _ = write!(out, "To: {}\r\n", to.join(",\r\n "));
        write(out, "Subject", self.subject, utf8);
        write(out, "Date", &date(self.at_us), utf8);
        write(out, "Message-ID", &format!("<{}>", self.id), utf8);
        let kind = if self.is_reply { "auto-replied" } else { "auto-generated" };
        write(out, "Auto-Submitted", kind, utf8);
        write(out, "MIME-Version", "1.0", utf8);
    }
}

/// Appends `name: value` as one folded header field. Control characters are replaced, so that the
/// value cannot end the field. Non-ASCII characters become `?` unless `utf8` allows them.
pub fn write(out: &mut String, name: &str, value: &str, utf8: bool) {
    let start = out.len();
    let _ = write!(out, "{name}:"); // writing to a String cannot fail
    let mut column = out.len() - start;
    for word in sanitize(value, utf8).split_ascii_whitespace() {
        for piece in split_long_word(word) {
            if column > name.len() + 1 && column + 1 + piece.len() > LINE_BYTES {
                out.push_str("\r\n");
                column = 0;
            }
            out.push(' ');
            out.push_str(piece);
            column += 1 + piece.len();
        }
    }
    out.push_str("\r\n");
}

/// Appends `text` as body lines in wire format: dot-stuffed, with CRLF, wrapped if too long, and
/// without control characters.
pub fn write_lines(out: &mut String, text: &str) {
    for line in text.lines().flat_map(wrap_line) {
        if line.starts_with('.') {
            out.push('.');
        }
        out.push_str(&sanitize(line, true));
        out.push_str("\r\n");
    }
}

/// Splits a line into pieces short enough for RFC 5322 section 2.1.1, at spaces where possible.
fn wrap_line(line: &str) -> Vec<&str> {
    let (mut pieces, mut rest) = (Vec::new(), line);
    while rest.len() > WIRE_LINE_BYTES_MAX {
        let most = rest.floor_char_boundary(WIRE_LINE_BYTES_MAX);
        let cut = rest[..most].rfind(' ').map_or(most, |space| space + 1);
        let (piece, more) = rest.split_at(cut);
        pieces.push(piece);
        rest = more;
    }
    pieces.push(rest);
    pieces
}

/// Turns untrusted text into one line of bounded length without control characters. Non-ASCII
/// characters become `?` unless `utf8` allows them.
pub fn sanitize(text: &str, utf8: bool) -> String {
    let mut cleaned = String::with_capacity(text.len().min(VALUE_BYTES_MAX));
    for c in text.chars() {
        let c = match c {
            '\r' | '\n' | '\t' => ' ',
            c if is_unprintable(c) || (!utf8 && !c.is_ascii()) => '?',
            c => c,
        };
        if cleaned.len() + c.len_utf8() > VALUE_BYTES_MAX {
            break;
        }
        cleaned.push(c);
    }
    cleaned
}

/// Splits an overlong word into pieces, so that no header line becomes too long.
fn split_long_word(word: &str) -> impl Iterator<Item = &str> {
    let mut rest = word;
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let mut end = rest.len().min(8 * LINE_BYTES);
        while !rest.is_char_boundary(end) {
            end -= 1;
        }
        let (piece, after) = rest.split_at(end);
        rest = after;
        Some(piece)
    })
}

/// Encodes text for a header field as base64 encoded words (RFC 2047).
pub fn encoded_words(text: &str) -> String {
    let (mut words, mut rest) = (Vec::new(), text);
    while !rest.is_empty() {
        let (word, more) = rest.split_at(rest.floor_char_boundary(ENCODED_WORD_BYTES_MAX));
        words.push(format!("=?utf-8?B?{}?=", BASE64.encode(word.as_bytes())));
        rest = more;
    }
    words.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn field(value: &str, utf8: bool) -> String {
        let mut out = String::new();
        write(&mut out, "Diagnostic-Code", value, utf8);
        out
    }

    #[test]
    fn nothing_ends_a_field_early() {
        assert_eq!(
            field("smtp; 550 a\r\nX-Injected: b\0\x1b[31m\u{85}ü", false),
            "Diagnostic-Code: smtp; 550 a X-Injected: b??[31m??\r\n"
        );
        assert_eq!(field("ü\u{9b}", true), "Diagnostic-Code: ü?\r\n");
        assert_eq!(field("", true), "Diagnostic-Code:\r\n");
    }

    #[test]
    fn long_values_are_folded_and_bounded() {
        for value in ["word ".repeat(1000), "x".repeat(5000), "ü".repeat(3000)] {
            let folded = field(&value, true);
            assert!(folded.len() < 2400);
            let mut lines = folded.strip_suffix("\r\n").unwrap().split("\r\n");
            assert!(lines.next().unwrap().len() <= 998);
            assert!(lines.all(|line| line.starts_with(' ') && line.len() <= 998));
        }
    }

    #[test]
    fn long_lines_are_cut_at_spaces_and_lose_nothing() {
        for text in ["ä".repeat(2000), "word ".repeat(700), String::new(), "short".to_owned()] {
            let pieces = wrap_line(&text);
            assert_eq!(pieces.concat(), text);
            assert!(pieces.iter().all(|piece| piece.len() <= WIRE_LINE_BYTES_MAX));
            let cut = pieces.iter().rev().skip(1);
            assert!(!text.contains(' ') || cut.into_iter().all(|piece| piece.ends_with(' ')));
        }
    }

    #[test]
    fn lines_are_fit_for_the_wire() {
        let mut out = String::new();
        write_lines(&mut out, &format!(".a\n\x1b[2Jb\rc\n{}", "x".repeat(3000)));
        let lines: Vec<&str> = out.split("\r\n").collect();
        assert_eq!(lines[..2], ["..a", "?[2Jb c"]);
        assert!(lines.iter().all(|line| line.len() <= WIRE_LINE_BYTES_MAX + 1));
        assert_eq!(out.matches('x').count(), 3000, "nothing is lost");
    }
}
