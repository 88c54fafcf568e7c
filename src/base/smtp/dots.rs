//! The end of DATA and dot stuffing (RFC 5321 section 4.5.2).
//!
//! Only CRLF ends a line, so only CRLF.CRLF ends DATA. Messages with a CR or LF alone, or a NUL,
//! are rejected at their end: another server could see the end of the message there (SMTP
//! smuggling, CVE-2023-51764).
//!
//! Text is not copied: the scanners return slices of their input.

use memchr::memchr3;

/// Invalid characters found in a text.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Flaws {
    /// A CR without LF, or an LF without CR.
    pub bare_newline: bool,
    pub nul: bool,
}

/// Finds the end of DATA. The text stays dot-stuffed, also in the spool.
#[derive(Debug, Clone)]
pub struct DataScanner {
    at_line_start: bool,
    flaws: Flaws,
    stuffed: u64,
}

/// The result of [`DataScanner::scan`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Scan {
    /// Bytes of message text at the start of the input.
    pub text: usize,
    /// Bytes to remove from the input. The rest, at most two bytes unless the end was found,
    /// belongs to the next scan.
    pub consumed: usize,
    /// The final dot was found and consumed.
    pub end: bool,
}

impl Default for DataScanner {
    fn default() -> Self {
        Self { at_line_start: true, flaws: Flaws::default(), stuffed: 0 }
    }
}

impl DataScanner {
    /// Scan `input`, which continues the consumed input.
    pub fn scan(&mut self, input: &[u8]) -> Scan {
        let mut at = 0;
        loop {
            if self.at_line_start && input.get(at) == Some(&b'.') {
                match input.get(at + 1..) {
                    Some([b'\r', b'\n', ..]) => {
                        return Scan { text: at, consumed: at + 3, end: true };
                    }
                    Some([] | [b'\r']) => return Scan { text: at, consumed: at, end: false },
                    _ => self.stuffed += 1,
                }
            }
            let Some(found) = find_special(input, at) else {
                self.at_line_start &= at == input.len();
                return Scan { text: input.len(), consumed: input.len(), end: false };
            };
            self.at_line_start = false;
            at = found + 1;
            match (input[found], input.get(at)) {
                (b'\r', Some(b'\n')) => {
                    at += 1;
                    self.at_line_start = true;
                }
                (b'\r', None) => return Scan { text: found, consumed: found, end: false },
                (0, _) => self.flaws.nul = true,
                _ => self.flaws.bare_newline = true,
            }
        }
    }

    /// The invalid characters found so far.
    pub fn flaws(&self) -> Flaws {
        self.flaws
    }

    /// Stuffed dots, which do not count for the size (RFC 1870 section 3).
    pub fn stuffed(&self) -> u64 {
        self.stuffed
    }
}

/// Adds dot stuffing to text that was sent in chunks (RFC 3030).
#[derive(Debug, Clone)]
pub struct Stuffer {
    at_line_start: bool,
    after_cr: bool,
    flaws: Flaws,
}

impl Default for Stuffer {
    fn default() -> Self {
        Self { at_line_start: true, after_cr: false, flaws: Flaws::default() }
    }
}

impl Stuffer {
    /// Take the next slice of stuffed text from `input`; `None` at its end.
    pub fn next<'a>(&mut self, input: &mut &'a [u8]) -> Option<&'a [u8]> {
        if self.at_line_start && input.first() == Some(&b'.') {
            self.at_line_start = false;
            return Some(b".");
        }
        if input.is_empty() {
            return None;
        }
        let end = self.piece(input);
        let (piece, rest) = input.split_at(end);
        *input = rest;
        Some(piece)
    }

    /// What must be added at the end of the message, so that it ends in CRLF.
    pub fn finish(&mut self) -> &'static [u8] {
        if self.after_cr {
            self.flaws.bare_newline = true;
        }
        if self.at_line_start { b"" } else { b"\r\n" }
    }

    /// The invalid characters found so far.
    pub fn flaws(&self) -> Flaws {
        self.flaws
    }

    /// The end of the text before the next dot that must be stuffed.
    fn piece(&mut self, input: &[u8]) -> usize {
        let mut at = 0;
        if self.after_cr {
            self.after_cr = false;
            if input[0] == b'\n' {
                at = 1;
                self.at_line_start = true;
            } else {
                self.flaws.bare_newline = true;
            }
        }
        loop {
            if self.at_line_start && at > 0 && input.get(at) == Some(&b'.') {
                return at;
            }
            let Some(found) = find_special(input, at) else {
                self.at_line_start &= at == input.len();
                return input.len();
            };
            self.at_line_start = false;
            at = found + 1;
            match (input[found], input.get(at)) {
                (b'\r', Some(b'\n')) => {
                    at += 1;
                    self.at_line_start = true;
                }
                (b'\r', None) => {
                    self.after_cr = true;
                    return at;
                }
                (0, _) => self.flaws.nul = true,
                _ => self.flaws.bare_newline = true,
            }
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

/// The first CR, LF or NUL at or after `from`.
fn find_special(input: &[u8], from: usize) -> Option<usize> {
    memchr3(b'\r', b'\n', 0, input.get(from..)?).map(|offset| from + offset)
}

#[cfg(test)]
mod tests;
