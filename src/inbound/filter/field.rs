//! A header field (RFC 5322 section 2.2).

use bytes::Bytes;
use mxfleet_base::smtp::field::encoded_words;

use super::error::FilterError;

/// A field as it is stored: dot-stuffed, with its continuation lines and its CRLF.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Field(Bytes);

impl Field {
    /// Creates a header field for a filter. `value` is all that follows the colon. Filters copy the
    /// sender's text into values, so any value is accepted, and sanitized as in Postfix so that it
    /// remains one field.
    pub(super) fn new(name: &[u8], value: &[u8]) -> Result<Self, FilterError> {
        if name.is_empty() || !name.iter().all(|b| b.is_ascii_graphic() && *b != b':') {
            let start = name[..name.len().min(100)].escape_ascii();
            return Err(FilterError::invalid(format!("the field name \"{start}\"")));
        }
        let dot: &[u8] = if name.starts_with(b".") { b"." } else { b"" };
        let mut field = [dot, name, b":"].concat();
        for (number, line) in value.split(|b| *b == b'\n').enumerate() {
            let line = line.strip_suffix(b"\r").unwrap_or(line);
            match line.first() {
                _ if number == 0 => {}
                None => continue,
                Some(b' ' | b'\t') => field.extend_from_slice(b"\r\n"),
                Some(_) => field.extend_from_slice(b"\r\n\t"),
            }
            field.extend(line.iter().map(|b| if matches!(b, b'\r' | 0) { b' ' } else { *b }));
        }
        field.extend_from_slice(b"\r\n");
        Ok(Self(field.into()))
    }

    /// Creates a header field with a space between the colon and `value`.
    pub(super) fn text(name: &str, value: &str) -> Result<Self, FilterError> {
        Self::new(name.as_bytes(), format!(" {value}").as_bytes())
    }

    /// Splits a stored header, given without its final empty line, into fields.
    pub(super) fn split(mut header: Bytes) -> impl Iterator<Item = Self> {
        std::iter::from_fn(move || {
            let mut ends = memchr::memchr_iter(b'\n', &header).map(|at| at + 1);
            let end = ends.find(|end| !matches!(header.get(*end), Some(b' ' | b'\t')));
            let field = header.split_to(end.unwrap_or(header.len()));
            (!field.is_empty()).then_some(Self(field))
        })
    }

    /// Returns the field as it is stored and sent, with dot-stuffing.
    pub(super) fn stuffed(&self) -> &[u8] {
        &self.0
    }

    /// Returns the field as the next server reads it, without dot-stuffing.
    pub(super) fn unstuffed(&self) -> &[u8] {
        self.0.strip_prefix(b".").unwrap_or(&self.0)
    }

    pub(super) fn name(&self) -> &[u8] {
        let field = self.unstuffed();
        field[..memchr::memchr(b':', field).unwrap_or(0)].trim_ascii_end()
    }

    /// Returns the text after the colon as milters expect it, with lines separated by LF.
    pub(super) fn value(&self) -> Vec<u8> {
        let value = &self.0[memchr::memchr(b':', &self.0).map_or(0, |at| at + 1)..];
        let value = value.strip_suffix(b"\r\n").unwrap_or(value);
        value.iter().copied().filter(|b| *b != b'\r').collect()
    }
}

/// Unfolds a subject and removes control characters. Non-ASCII text becomes encoded words
/// (RFC 2047).
pub(super) fn encode_subject(text: &str) -> String {
    let text = text.replace("\r\n", "\n").replace("\n\t", " ").replace("\n ", " ");
    let text: String = text.chars().filter(|c| !c.is_control()).collect();
    if text.is_ascii() {
        return text;
    }
    encoded_words(&text).replace(' ', "\r\n ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_cannot_inject_other_fields() {
        for (name, value, expected) in [
            ("X-A", "one\n\ttwo\r\n three\n", "X-A: one\r\n\ttwo\r\n three\r\n"),
            ("X-A", "x\r\nBcc: y", "X-A: x\r\n\tBcc: y\r\n"),
            ("X-A", "x\n\n.\nbody", "X-A: x\r\n\t.\r\n\tbody\r\n"),
            ("X-A", "x\ry\0", "X-A: x y \r\n"),
            (".", "x", "..: x\r\n"),
        ] {
            assert_eq!(Field::text(name, value).unwrap().stuffed(), expected.as_bytes());
        }
        for name in ["X A", "X:A", "X\r\nA", ""] {
            assert!(Field::text(name, "x").is_err(), "{name:?}");
        }
    }

    #[test]
    fn a_folded_field_is_one_field() {
        let found: Vec<Field> = Field::split("..A: 1\r\nB : 2\r\n\tmore\r\n".into()).collect();
        assert_eq!(found.iter().map(Field::name).collect::<Vec<_>>(), [&b".A"[..], b"B"]);
        assert_eq!(found[1].value(), b" 2\n\tmore");
    }

    #[test]
    fn a_subject_stays_on_one_line_unless_it_is_encoded() {
        assert_eq!(encode_subject("on\r\n\tMonday\n at 5"), "on Monday at 5");
        let words = "=?utf-8?Q?x?= ".repeat(90);
        assert_eq!(encode_subject(&words), words, "it is not encoded again");
        assert!(encode_subject(&"\u{fc}".repeat(200)).lines().all(|line| line.len() <= 76));
    }
}
