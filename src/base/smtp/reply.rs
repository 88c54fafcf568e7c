//! SMTP replies with variable text, ours and those of other servers.

use std::fmt;

use mxfleet_state::shorten_reply;
use serde::{Deserialize, Serialize};

/// The most bytes of a reply's text that become part of a result, which is copied to every recipient
/// and classified. The longest replies of large providers have about 600.
const TEXT_BYTES_MAX: usize = 1000;

/// An enhanced status code (RFC 3463), such as 5.1.1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Enhanced(pub u8, pub u16, pub u16);

impl fmt::Display for Enhanced {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.0, self.1, self.2)
    }
}

impl Enhanced {
    /// The temporary status code for "routing loop detected" (RFC 3463 section 3.5).
    pub const LOOP: Self = Self(4, 4, 6);

    /// Parses an enhanced code such as `5.1.1` at the start of `text`, and returns it with the rest
    /// of the text.
    pub fn parse_prefix(text: &str) -> Option<(Self, &str)> {
        let end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
        let (code, rest) = text.split_at(end);
        if !rest.is_empty() && !rest.starts_with([' ', '\t']) {
            return None;
        }
        let mut parts = code.split('.');
        let class: u8 = parts.next()?.parse().ok().filter(|c| matches!(c, 2 | 4 | 5))?;
        let mut small = || parts.next().filter(|p| p.len() <= 3)?.parse::<u16>().ok();
        let (subject, detail) = (small()?, small()?);
        parts.next().is_none().then_some((Self(class, subject, detail), rest.trim_start()))
    }
}

/// An SMTP reply of one or more lines. `Display` shows it on one line.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Reply {
    /// The three-digit reply code, from 200 to 599.
    pub code: u16,
    /// The enhanced status code (RFC 3463), if the reply has one.
    pub enhanced: Option<Enhanced>,
    /// The text of each line, without codes and line ends. There is at least one line.
    pub lines: Vec<String>,
}

impl Reply {
    /// Creates a one-line reply with an enhanced status code.
    pub fn new(code: u16, enhanced: Enhanced, text: impl Into<String>) -> Self {
        Self { code, enhanced: Some(enhanced), lines: vec![text.into()] }
    }

    /// Creates a one-line reply without an enhanced status code, as for the banner, HELO and 354.
    pub fn plain(code: u16, text: impl Into<String>) -> Self {
        Self { code, enhanced: None, lines: vec![text.into()] }
    }

    /// Returns whether the reply code is 2xx.
    pub fn is_positive(&self) -> bool {
        (200..300).contains(&self.code)
    }

    /// Returns whether the reply code is 4xx, so that the client may try again later.
    pub fn is_transient(&self) -> bool {
        (400..500).contains(&self.code)
    }

    /// Returns whether the reply code is 5xx, so that the client must not try again.
    pub fn is_permanent(&self) -> bool {
        (500..600).contains(&self.code)
    }

    /// Returns the text of all lines, joined by spaces.
    pub fn text(&self) -> String {
        self.lines.join(" ")
    }

    /// Cuts the text to [`TEXT_BYTES_MAX`], and marks the cut.
    #[must_use]
    pub(super) fn shortened(mut self) -> Self {
        let mut room = TEXT_BYTES_MAX;
        for (index, line) in self.lines.iter_mut().enumerate() {
            if line.len() > room {
                *line = shorten_reply(line, room);
                self.lines.truncate(index + 1);
                break;
            }
            room -= line.len();
        }
        self
    }

    /// Appends the reply to `out` in wire format. Control characters become `?`, so that quoted
    /// text cannot end the line.
    pub fn write_to(&self, out: &mut Vec<u8>) {
        use std::io::Write as _;
        let last = self.lines.len().saturating_sub(1);
        for (index, line) in self.lines.iter().enumerate() {
            let dash = if index == last { ' ' } else { '-' };
            // Writing to a Vec cannot fail.
            let _ = match self.enhanced {
                Some(enhanced) => write!(out, "{}{dash}{enhanced} ", self.code),
                None => write!(out, "{}{dash}", self.code),
            };
            out.extend(line.bytes().map(|b| if b < 0x20 || b == 0x7f { b'?' } else { b }));
            out.extend_from_slice(b"\r\n");
        }
    }
}

/// Returns whether `c` could manipulate a terminal or a page, because it is a control character,
/// ends a line, or changes the direction of text.
pub fn is_unprintable(c: char) -> bool {
    let turns = matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2066}'..='\u{2069}');
    c.is_control() || turns || matches!(c, '\u{2028}'..='\u{202e}')
}

/// Makes outside text safe to show as one line. Call it after the text is decoded.
pub fn printable(text: &str) -> String {
    let replacement = |c: char| if c == '\t' { ' ' } else { '?' };
    let mut shown = String::with_capacity(text.len());
    shown.extend(text.chars().map(|c| if is_unprintable(c) { replacement(c) } else { c }));
    shown
}

impl fmt::Display for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.code)?;
        if let Some(enhanced) = self.enhanced {
            write!(f, " {enhanced}")?;
        }
        for line in &self.lines {
            f.write_str(" ")?;
            line.chars().try_for_each(|c| {
                use fmt::Write as _;
                f.write_char(if is_unprintable(c) { '?' } else { c })
            })?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_of_two_lines_has_a_dash_on_the_first() {
        let reply = Reply {
            code: 250,
            enhanced: Some(Enhanced(2, 1, 0)),
            lines: vec!["one".into(), "two".into()],
        };
        let mut out = Vec::new();
        reply.write_to(&mut out);
        assert_eq!(out, b"250-2.1.0 one\r\n250 2.1.0 two\r\n");
        assert_eq!(reply.to_string(), "250 2.1.0 one two");
    }

    #[test]
    fn a_long_reply_is_cut_visibly() {
        let reply = |lines: Vec<String>| Reply { code: 451, enhanced: None, lines }.shortened();
        assert_eq!(reply(vec!["x".repeat(1000)]).text().len(), 1000);
        assert_eq!(reply(vec!["ä".repeat(4000)]).text(), "ä".repeat(498) + "...");
        assert_eq!(reply(vec!["x".repeat(500); 9]).lines[2..], ["..."]);
    }

    #[test]
    fn control_characters_are_replaced() {
        let mut out = Vec::new();
        Reply::new(550, Enhanced(5, 1, 1), "a\r\n250 b\x1b").write_to(&mut out);
        assert_eq!(out, b"550 5.1.1 a??250 b?\r\n");
    }

    #[test]
    fn an_invalid_enhanced_code_is_text() {
        assert_eq!(Enhanced::parse_prefix("5.1.1 no"), Some((Enhanced(5, 1, 1), "no")));
        assert_eq!(Enhanced::parse_prefix("5.1.1"), Some((Enhanced(5, 1, 1), "")));
        for text in ["5.1", "5.1.1.1 x", "3.1.1 x", "5.1.1x", "5.1000.1 x", "", "hello"] {
            assert_eq!(Enhanced::parse_prefix(text), None, "{text:?}");
        }
    }
}
