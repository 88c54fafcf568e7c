//! Parses the replies of other servers incrementally (RFC 5321 section 4.2).
//!
//! Servers send many variations: `250OK`, tabs, missing text, empty lines, warnings of a script
//! before the reply. The parser accepts them as an experienced administrator would. Its memory is
//! bounded, whatever a server sends. Invalid UTF-8 is replaced, and control characters become `?`,
//! so that a reply cannot forge lines in logs or in our own replies.

use super::reply::printable;
use super::{Enhanced, Reply};

/// The size of one reply beyond which the connection is closed. Only the beginning of a long reply
/// is stored.
const TOTAL_BYTES_MAX: usize = 1024 * 1024;
/// How many characters are kept of a line that has no reply code.
const NOISE_CHARS_MAX: usize = 200;

/// Why a server's output is not an SMTP reply. The connection must be closed after this error.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReplyParseError {
    /// The server sent this line, which does not start with a reply code.
    #[error("the server's reply is not SMTP: {0}")]
    NotAReply(String),
    /// The reply exceeds 1 MiB.
    #[error("the server's reply is too long")]
    TooLong,
}

/// An incremental parser for a server's SMTP replies.
#[derive(Debug)]
pub struct ReplyParser {
    bytes_max: usize,
    lines_max: usize,
    /// The number of bytes received for the current reply, including line ends.
    size: usize,
    /// The number of bytes of the current reply's text that have been kept.
    stored: usize,
    /// The bytes of a line whose line feed has not arrived yet.
    line: Vec<u8>,
    /// The reply that is being assembled, until its last line arrives.
    unfinished: Option<Reply>,
    /// The first line without a reply code before the current reply.
    noise: Option<String>,
    /// The first line without a reply code before the last complete reply.
    last_noise: Option<String>,
}

impl ReplyParser {
    /// Creates a parser that keeps at most `bytes_max` bytes and `lines_max` lines of each reply.
    pub fn new(bytes_max: usize, lines_max: usize) -> Self {
        let (line, unfinished, noise, last_noise) = (Vec::new(), None, None, None);
        Self { bytes_max, lines_max, size: 0, stored: 0, line, unfinished, noise, last_noise }
    }

    /// Consumes input up to the end of one reply, and returns the number of consumed bytes with the
    /// reply. If the reply is `None`, all input was consumed and more is needed.
    ///
    /// # Errors
    ///
    /// Returns [`ReplyParseError::TooLong`] if the reply exceeds 1 MiB. The connection must then be
    /// closed.
    pub fn push(&mut self, bytes: &[u8]) -> Result<(usize, Option<Reply>), ReplyParseError> {
        let mut taken = 0;
        while let Some(end) = memchr::memchr(b'\n', &bytes[taken..]) {
            let piece = &bytes[taken..taken + end];
            taken += end + 1;
            self.count(end + 1)?;
            let done = if self.line.is_empty() {
                self.end_line(&piece[..piece.len().min(self.bytes_max)])
            } else {
                self.extend_line(piece);
                let line = std::mem::take(&mut self.line);
                self.end_line(&line)
            };
            if done {
                return Ok((taken, self.end_reply()));
            }
        }
        self.count(bytes.len() - taken)?;
        self.extend_line(&bytes[taken..]);
        Ok((bytes.len(), None))
    }

    /// Returns whether a reply has begun to arrive, and has not ended.
    pub fn has_partial_reply(&self) -> bool {
        self.size > 0
    }

    /// Returns whether the code of an incomplete reply has already arrived.
    pub fn has_code(&self) -> bool {
        self.unfinished.is_some() || matches!(split_line(&self.line), Some((_, _, [_, ..])))
    }

    /// Returns whether the server has announced another line of the reply, and has not begun it.
    pub fn expects_line(&self) -> bool {
        self.unfinished.is_some() && self.line.is_empty()
    }

    /// Returns the first line without a reply code that the server has sent since its last reply.
    pub fn stray_line(&self) -> Option<&str> {
        self.noise.as_deref()
    }

    /// Returns the first line without a reply code that preceded the last complete reply.
    pub fn last_stray_line(&self) -> Option<&str> {
        self.last_noise.as_deref()
    }

    /// Ends the current reply because the server sends no more, and returns it if its code is
    /// known. The parser then expects a new reply.
    pub fn take_partial_reply(&mut self) -> Option<Reply> {
        let line = std::mem::take(&mut self.line);
        if !line.is_empty() {
            self.end_line(&line);
        }
        self.end_reply()
    }

    /// Discards an incomplete reply, unless the parser is in the middle of a line.
    pub fn discard_partial_reply(&mut self) {
        if self.line.is_empty() {
            self.end_reply();
        }
    }

    fn end_reply(&mut self) -> Option<Reply> {
        (self.size, self.stored, self.last_noise) = (0, 0, self.noise.take());
        self.unfinished.take()
    }

    fn count(&mut self, size: usize) -> Result<(), ReplyParseError> {
        self.size += size;
        if self.size > TOTAL_BYTES_MAX { Err(ReplyParseError::TooLong) } else { Ok(()) }
    }

    fn extend_line(&mut self, piece: &[u8]) {
        let room = self.bytes_max.saturating_sub(self.line.len());
        self.line.extend_from_slice(&piece[..piece.len().min(room)]);
    }

    /// Processes a complete line, given without its line feed. Returns whether the line ends the
    /// reply.
    fn end_line(&mut self, line: &[u8]) -> bool {
        let Some((code, more, text)) = split_line(line) else {
            match &mut self.unfinished {
                // Within a reply, a line without a code continues the reply's text.
                Some(_) => self.store(line),
                None if self.noise.is_none() => {
                    let text: String = clean(line).chars().take(NOISE_CHARS_MAX).collect();
                    self.noise = (!text.trim().is_empty()).then_some(text);
                }
                None => {}
            }
            // Empty lines between replies do not count toward the size of a reply.
            if self.unfinished.is_none() && self.noise.is_none() {
                self.size = 0;
            }
            return false;
        };
        // RFC 5321 requires the same code on all lines. If they differ, the last one counts.
        match &mut self.unfinished {
            Some(reply) => reply.code = code,
            None => self.unfinished = Some(Reply { code, enhanced: None, lines: Vec::new() }),
        }
        self.store(text);
        !more
    }

    /// Adds a line of text to the current reply. Text beyond the limits is dropped.
    fn store(&mut self, text: &[u8]) {
        let Some(reply) = &mut self.unfinished else { return };
        if reply.lines.len() >= self.lines_max {
            return;
        }
        let room = self.bytes_max.saturating_sub(self.stored);
        let text = &text[..text.len().min(room)];
        self.stored += text.len();
        let mut text = clean(text);
        if let Some((enhanced, rest)) = Enhanced::parse_prefix(&text)
            && (reply.lines.is_empty() || reply.enhanced == Some(enhanced))
        {
            reply.enhanced = Some(enhanced);
            text = rest.to_owned();
        }
        reply.lines.push(text);
    }
}

/// Parses the first reply in `bytes`. Returns `None` if the reply is incomplete.
///
/// # Errors
///
/// Returns [`ReplyParseError::TooLong`] if the reply exceeds 1 MiB.
#[cfg(any(test, feature = "testing"))]
pub fn parse_reply(bytes: &[u8]) -> Result<Option<Reply>, ReplyParseError> {
    ReplyParser::new(64 * 1024, 1024).push(bytes).map(|(_, reply)| reply)
}

/// Infers a reply from a line without a reply code, if its meaning is clear, as with `2.0.0 queued`
/// or `OK id=1`.
pub fn reply_without_code(text: &str) -> Option<Reply> {
    if let Some((enhanced, rest)) = Enhanced::parse_prefix(text) {
        return Some(Reply::new(u16::from(enhanced.0) * 100 + 50, enhanced, rest));
    }
    let word = text.split(|c: char| !c.is_ascii_alphanumeric()).next()?;
    word.eq_ignore_ascii_case("ok").then(|| Reply::plain(250, text))
}

/// Splits a reply line into its code, whether more lines follow, and its text. Returns `None` if
/// the line has no code.
fn split_line(line: &[u8]) -> Option<(u16, bool, &[u8])> {
    let start = line.iter().position(|b| *b > b' ')?;
    let [first @ b'2'..=b'5', second @ b'0'..=b'9', third @ b'0'..=b'9', rest @ ..] =
        &line[start..]
    else {
        return None;
    };
    let digit = |byte: &u8| u16::from(byte - b'0');
    let code = 100 * digit(first) + 10 * digit(second) + digit(third);
    match rest {
        [b'0'..=b'9', ..] => None,
        [b'-', text @ ..] => Some((code, true, text)),
        [b' ' | b'\t', text @ ..] => Some((code, false, text)),
        text => Some((code, false, text)),
    }
}

/// Makes reply text safe for logs and DSNs, by replacing control characters and trimming trailing
/// white space.
fn clean(text: &[u8]) -> String {
    printable(String::from_utf8_lossy(text).trim_end())
}

#[cfg(test)]
mod tests;
