//! Line ends, dot stuffing and the end of DATA (RFC 5321 section 4.5.2).
//!
//! Servers disagree about where a message with bare line ends stops, which allows SMTP smuggling
//! (CVE-2023-51764). Two rules prevent it, as in Postfix with `smtpd_forbid_bare_newline =
//! normalize`: only CRLF.CRLF ends DATA, and the stored text has only CRLF and stuffed dots. So a
//! bare LF becomes CRLF, and a stray CR becomes a space. So does a NUL, which some servers skip.

use std::borrow::Cow;

use memchr::memchr3;

/// CRs before an LF that belong to its line end. Programs that convert line ends twice send two.
const LINE_END_CRS_MAX: u8 = 8;

/// How a client sends a text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Framing {
    /// With stuffed dots, up to a final dot.
    Data,
    /// In chunks of a known size, without dot stuffing (RFC 3030).
    Chunks,
}

/// Brings a text into the form in which it is stored and sent. The result does not depend on how
/// the text arrives.
#[derive(Debug, Clone)]
pub struct TextScanner {
    framing: Framing,
    position: Position,
    /// CRs that are withheld until it is known whether an LF follows.
    crs: u8,
    written: u64,
    stuffed: u64,
}

/// A place in a line. `after_crlf`: the previous line has ended properly.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Position {
    Start {
        after_crlf: bool,
    },
    /// After a leading dot in DATA, which is withheld.
    Dot {
        after_crlf: bool,
    },
    Inside,
}

/// The result of [`TextScanner::scan`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scan<'a> {
    /// What to store. It is a copy only if it differs from the input.
    pub text: Cow<'a, [u8]>,
    /// The positions in `text` of the spaces that stand for a NUL.
    pub nuls: Vec<usize>,
    /// Bytes to remove from the input: all of it, unless the end was found.
    pub consumed: usize,
    /// The final dot was found and consumed.
    pub end: bool,
}

impl TextScanner {
    /// A text of which nothing has arrived.
    pub fn new(framing: Framing) -> Self {
        let position = Position::Start { after_crlf: true };
        Self { framing, position, crs: 0, written: 0, stuffed: 0 }
    }

    /// Scan the next part of the input.
    pub fn scan<'a>(&mut self, input: &'a [u8]) -> Scan<'a> {
        let (mut text, mut consumed, mut end) = (Cow::Borrowed(&input[..0]), 0, false);
        let mut nuls = Vec::new();
        // Returns the new length.
        let mut append = |piece: &'a [u8]| {
            match text.is_empty() {
                true => text = Cow::Borrowed(piece),
                false if piece.is_empty() => {}
                false => text.to_mut().extend_from_slice(piece),
            }
            text.len()
        };
        while !end && consumed < input.len() {
            let regular = self.regular_lines(&input[consumed..]);
            append(&input[consumed..consumed + regular]);
            consumed += regular;
            let Some(byte) = input.get(consumed) else { break };
            end = self.is_end(*byte);
            let (piece, is_consumed) = if end { (&b""[..], true) } else { self.step(*byte) };
            let length = append(piece);
            nuls.extend((*byte == 0 && is_consumed).then(|| length - 1));
            consumed += usize::from(is_consumed);
        }
        self.written += text.len() as u64;
        Scan { text, nuls, consumed, end }
    }

    /// The last chunk has ended. Returns what must be added, so that the text ends in CRLF.
    pub fn finish(&self) -> &'static [u8] {
        if self.position == Position::Inside || self.crs > 0 { b"\r\n" } else { b"" }
    }

    /// The size so far, without stuffed dots (RFC 1870 section 3).
    pub fn bytes(&self) -> u64 {
        self.written - self.stuffed
    }

    /// Pass over the start of `input` that is stored as it is. Returns its length.
    fn regular_lines(&mut self, input: &[u8]) -> usize {
        let mut at = 0;
        while self.crs == 0 && at < input.len() {
            match (self.position, &input[at..]) {
                (Position::Dot { .. }, _)
                | (Position::Start { .. }, [b'.'] | [b'.', b'\r' | b'\n' | 0, ..]) => break,
                (Position::Start { .. }, [b'.', ..]) if self.framing == Framing::Chunks => break,
                (Position::Start { .. }, [b'.', ..]) => self.stuffed += 1,
                (Position::Start { .. } | Position::Inside, _) => {}
            }
            let ordinary = memchr3(b'\r', b'\n', 0, &input[at..]).unwrap_or(input.len() - at);
            at += ordinary;
            if input[at..].starts_with(b"\r\n") {
                (at, self.position) = (at + 2, Position::Start { after_crlf: true });
            } else {
                self.position = if ordinary > 0 { Position::Inside } else { self.position };
                break;
            }
        }
        at
    }

    fn is_end(&self, byte: u8) -> bool {
        (self.position, self.crs, byte) == (Position::Dot { after_crlf: true }, 1, b'\n')
    }

    /// Handle a byte at which [`Self::regular_lines`] has stopped. Returns what to store, and
    /// whether the byte is consumed.
    fn step(&mut self, byte: u8) -> (&'static [u8], bool) {
        let before = std::mem::replace(&mut self.position, Position::Inside);
        match (before, byte) {
            (_, b'\r') if self.crs < LINE_END_CRS_MAX => {
                (self.position, self.crs) = (before, self.crs + 1);
                (b"", true)
            }
            // A dot that only resembles the final one is text.
            (Position::Dot { .. }, _) => {
                self.stuffed += 1;
                (if self.crs > 0 || matches!(byte, b'\n' | 0) { b".." } else { b"." }, false)
            }
            (_, b'\n') => {
                self.position = Position::Start { after_crlf: std::mem::take(&mut self.crs) > 0 };
                (b"\r\n", true)
            }
            _ if self.crs > 0 => {
                self.crs -= 1;
                (b" ", false)
            }
            (Position::Start { after_crlf }, b'.') if self.framing == Framing::Data => {
                self.position = Position::Dot { after_crlf };
                (b"", true)
            }
            (Position::Start { .. }, b'.') => {
                self.stuffed += 1;
                (b".", false)
            }
            _ => (b" ", true), // a NUL
        }
    }
}

/// Removes dot stuffing.
#[derive(Debug, Clone)]
pub struct Unstuffer {
    at_line_start: bool,
}

impl Default for Unstuffer {
    fn default() -> Self {
        Self { at_line_start: true }
    }
}

impl Unstuffer {
    /// Take the next slice of unstuffed text from `input`; `None` at its end. Each LF must follow a
    /// CR.
    pub fn next<'a>(&mut self, input: &mut &'a [u8]) -> Option<&'a [u8]> {
        if self.at_line_start
            && let Some(rest) = input.strip_prefix(b".")
        {
            self.at_line_start = false;
            *input = rest;
        }
        if input.is_empty() {
            return None;
        }
        let end = memchr::memmem::find(input, b"\n.").map_or(input.len(), |at| at + 1);
        let (piece, rest) = input.split_at(end);
        self.at_line_start = piece.ends_with(b"\n");
        *input = rest;
        Some(piece)
    }
}

#[cfg(test)]
mod tests;
