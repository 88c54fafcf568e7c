//! Parses the replies of other servers incrementally (RFC 5321 section 4.2).
//!
//! Servers send many variations: `250OK`, tabs, missing text, empty lines, warnings of a script
//! before the reply. The parser accepts them as an experienced administrator would. Its memory is
//! bounded, whatever a server sends. Invalid UTF-8 is replaced, and control characters become `?`,
//! so that a reply cannot forge lines in logs or in our own replies.

use super::reply::is_unprintable;
use super::{Enhanced, Reply};

/// Bytes of one reply before the connection is closed. Only the beginning is stored.
const TOTAL_BYTES_MAX: usize = 1024 * 1024;
/// Characters that are stored of a line without a reply code.
const NOISE_CHARS_MAX: usize = 200;

/// Why input is not a reply. The connection must be closed afterwards.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Garbage {
    /// A line that does not start with a reply code.
    #[error("the server's reply is not SMTP: {0}")]
    NotAReply(String),
    /// The reply does not end.
    #[error("the server's reply is too long")]
    TooLong,
}

/// Parses replies as they arrive.
#[derive(Debug)]
pub struct ReplyParser {
    bytes_max: usize,
    lines_max: usize,
    /// Bytes of the current reply, line ends included.
    size: usize,
    /// Bytes of text that are stored of the current reply.
    stored: usize,
    /// The beginning of an incomplete line.
    line: Vec<u8>,
    /// An incomplete reply.
    unfinished: Option<Reply>,
    /// The first line without a reply code before the current reply.
    noise: Option<String>,
    /// The same for the last complete reply.
    last_noise: Option<String>,
}

impl ReplyParser {
    /// A parser that stores at most this number of bytes and lines of each reply.
    pub fn new(bytes_max: usize, lines_max: usize) -> Self {
        let (line, unfinished, noise, last_noise) = (Vec::new(), None, None, None);
        Self { bytes_max, lines_max, size: 0, stored: 0, line, unfinished, noise, last_noise }
    }

    /// Consume input up to the end of one reply. Returns the number of consumed bytes and the
    /// reply. Without a complete reply, all input was consumed.
    pub fn push(&mut self, bytes: &[u8]) -> Result<(usize, Option<Reply>), Garbage> {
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

    /// Whether a reply is incomplete.
    pub fn is_midway(&self) -> bool {
        self.size > 0
    }

    /// Whether the code of an incomplete reply is known.
    pub fn has_code(&self) -> bool {
        self.unfinished.is_some() || matches!(split_line(&self.line), Some((_, _, [_, ..])))
    }

    /// Whether the server has announced another line of the reply, and has not begun it.
    pub fn expects_line(&self) -> bool {
        self.unfinished.is_some() && self.line.is_empty()
    }

    /// The first line without a reply code, if the server sent one instead of a reply.
    pub fn noise(&self) -> Option<&str> {
        self.noise.as_deref()
    }

    /// The first line without a reply code before the last complete reply.
    pub fn last_noise(&self) -> Option<&str> {
        self.last_noise.as_deref()
    }

    /// The server sends no more: end the reply here if its code is known. Afterwards the parser
    /// expects a new reply.
    pub fn interrupt(&mut self) -> Option<Reply> {
        let line = std::mem::take(&mut self.line);
        if !line.is_empty() {
            self.end_line(&line);
        }
        self.end_reply()
    }

    /// Drop the complete lines of an incomplete reply.
    pub fn drop_lines(&mut self) {
        if self.line.is_empty() {
            self.end_reply();
        }
    }

    fn end_reply(&mut self) -> Option<Reply> {
        (self.size, self.stored, self.last_noise) = (0, 0, self.noise.take());
        self.unfinished.take()
    }

    fn count(&mut self, size: usize) -> Result<(), Garbage> {
        self.size += size;
        if self.size > TOTAL_BYTES_MAX { Err(Garbage::TooLong) } else { Ok(()) }
    }

    fn extend_line(&mut self, piece: &[u8]) {
        let room = self.bytes_max.saturating_sub(self.line.len());
        self.line.extend_from_slice(&piece[..piece.len().min(room)]);
    }

    /// Add a line without its line feed. Returns whether it was the last one.
    fn end_line(&mut self, line: &[u8]) -> bool {
        let Some((code, more, text)) = split_line(line) else {
            match &mut self.unfinished {
                // A line break in the text of the reply.
                Some(_) => self.store(line),
                None if self.noise.is_none() => {
                    let text: String = clean(line).chars().take(NOISE_CHARS_MAX).collect();
                    self.noise = (!text.trim().is_empty()).then_some(text);
                }
                None => {}
            }
            // Empty lines between replies are not part of one.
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

    /// Store a line of text. What exceeds the limits is dropped.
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

/// Parse the first reply in `bytes`.
#[cfg(any(test, feature = "testing"))]
pub fn parse_reply(bytes: &[u8]) -> Result<Option<Reply>, Garbage> {
    ReplyParser::new(64 * 1024, 1024).push(bytes).map(|(_, reply)| reply)
}

/// The reply that a text without a reply code means, if that is clear: `2.0.0 queued` or `OK id=1`.
pub fn reply_without_code(text: &str) -> Option<Reply> {
    if let Some((enhanced, rest)) = Enhanced::parse_prefix(text) {
        return Some(Reply::new(u16::from(enhanced.0) * 100 + 50, enhanced, rest));
    }
    let word = text.split(|c: char| !c.is_ascii_alphanumeric()).next()?;
    word.eq_ignore_ascii_case("ok").then(|| Reply::plain(250, text))
}

/// The code, whether more lines follow, and the text. `None` if the line has no code.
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

/// A text without control characters and trailing white space, for logs and DSNs.
fn clean(text: &[u8]) -> String {
    let text = String::from_utf8_lossy(text);
    let text = text.trim_end();
    if text.chars().any(is_unprintable) {
        let printable = |c: char| match c {
            '\t' => ' ',
            c if is_unprintable(c) => '?',
            c => c,
        };
        return text.chars().map(printable).collect();
    }
    text.to_owned()
}

#[cfg(test)]
mod tests;
