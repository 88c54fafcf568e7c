//! Line ends, dot stuffing and the end of DATA (RFC 5321 section 4.5.2).
//!
//! Servers disagree about where a message with bare line ends stops, which allows SMTP smuggling
//! (CVE-2023-51764). Two rules prevent it, as in Postfix with `smtpd_forbid_bare_newline =
//! normalize`: only CRLF.CRLF ends DATA, and the stored text has only CRLF and stuffed dots. So a
//! bare LF becomes CRLF, and a stray CR becomes a space. So does a NUL, which some servers skip.

use std::borrow::Cow;

use memchr::memchr3;

/// The maximum number of CRs before an LF that count as part of the line end. Programs that convert
/// line ends twice send two.
const LINE_END_CRS_MAX: u8 = 8;

/// How a client marks the end of a message text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Framing {
    /// The text follows DATA, is dot-stuffed, and ends with a final dot.
    Data,
    /// The text comes in BDAT chunks of known size, without dot stuffing (RFC 3030).
    Chunks,
}

/// A scanner that normalizes arriving message text to the form that is stored and sent: CRLF line
/// ends and stuffed dots. The result does not depend on how the input is split.
#[derive(Debug, Clone)]
pub struct TextScanner {
    framing: Framing,
    position: Position,
    /// The number of CRs that are withheld until it is known whether an LF follows.
    crs: u8,
    written: u64,
    stuffed: u64,
}

/// The scanner's position in a line. `after_crlf` means that the previous line ended with CRLF, not
/// with a bare LF.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Position {
    Start {
        after_crlf: bool,
    },
    /// The scanner has read a dot at the start of a line in DATA, and has not emitted it yet.
    Dot {
        after_crlf: bool,
    },
    Inside,
}

/// The result of [`TextScanner::scan`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scan<'a> {
    /// The normalized text to store. The input is copied only if it had to be changed.
    pub text: Cow<'a, [u8]>,
    /// The positions in `text` of the spaces that stand for a NUL.
    pub nuls: Vec<usize>,
    /// The number of input bytes that were consumed: all of them, unless the final dot was found.
    pub consumed: usize,
    /// Whether the final dot was found and consumed.
    pub end: bool,
}

impl TextScanner {
    /// Creates a scanner at the start of a message text.
    pub fn new(framing: Framing) -> Self {
        let position = Position::Start { after_crlf: true };
        Self { framing, position, crs: 0, written: 0, stuffed: 0 }
    }

    /// Normalizes the next piece of the input, and stops after the final dot.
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
            let regular = self.skip_unchanged(&input[consumed..]);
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

    /// Returns the bytes to append after the last BDAT chunk, so that the text ends in CRLF.
    pub fn finish(&self) -> &'static [u8] {
        if self.position == Position::Inside || self.crs > 0 { b"\r\n" } else { b"" }
    }

    /// Returns the size of the text so far, without stuffed dots (RFC 1870 section 3).
    pub fn bytes(&self) -> u64 {
        self.written - self.stuffed
    }

    /// Advances over the prefix of `input` that can be stored unchanged, and returns its length.
    fn skip_unchanged(&mut self, input: &[u8]) -> usize {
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

    /// Handles a byte at which [`Self::skip_unchanged`] has stopped. Returns the bytes to store,
    /// and whether the byte is consumed.
    fn step(&mut self, byte: u8) -> (&'static [u8], bool) {
        let before = std::mem::replace(&mut self.position, Position::Inside);
        match (before, byte) {
            (_, b'\r') if self.crs < LINE_END_CRS_MAX => {
                (self.position, self.crs) = (before, self.crs + 1);
                (b"", true)
            }
            // The withheld dot did not end DATA, so it is stored as part of the text.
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

/// A streaming decoder that removes SMTP dot stuffing.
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
    /// Takes the next slice of unstuffed text from `input`, or returns `None` at its end. Each LF
    /// in the input must follow a CR.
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
