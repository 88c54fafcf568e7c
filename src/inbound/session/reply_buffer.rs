//! Buffers SMTP replies, so that the replies to a group of pipelined commands leave in one write.

use std::fmt;

use mxfleet_base::smtp::{Canned, RejectionLog, Reply};

/// Unsent replies, and the log of all rejections of the session.
#[derive(Debug, Default)]
pub struct ReplyBuffer {
    bytes: Vec<u8>,
    codes: Vec<u16>,
    /// All rejections of the session, whether or not their replies have been sent.
    pub rejections: RejectionLog,
}

impl ReplyBuffer {
    /// Adds a reply with a fixed text, and records it if it is a rejection.
    pub fn canned(&mut self, reply: Canned) {
        self.rejections.record_reply(reply);
        self.line(reply.code(), reply.line());
    }

    /// Adds a reply with variable text. The caller adds rejections to [`ReplyBuffer::rejections`].
    pub fn reply(&mut self, reply: &Reply) {
        self.codes.push(reply.code);
        reply.write_to(&mut self.bytes);
    }

    /// Adds a preformatted reply, whose `lines` include their codes and CRLFs.
    pub fn line(&mut self, code: u16, lines: &str) {
        self.codes.push(code);
        self.bytes.extend_from_slice(lines.as_bytes());
    }

    /// Formats a complete reply line directly into the buffer.
    pub fn format(&mut self, code: u16, line: fmt::Arguments<'_>) {
        use std::io::Write as _;
        self.codes.push(code);
        // Writing to a Vec cannot fail.
        let _ = self.bytes.write_fmt(line);
    }

    /// Takes the unsent replies out until [`ReplyBuffer::resume`]. The log of rejections stays.
    pub(crate) fn set_aside(&mut self) -> Self {
        let rejections = std::mem::take(&mut self.rejections);
        std::mem::replace(self, Self { rejections, ..Self::default() })
    }

    /// Restores the replies that `set_aside` has taken out.
    pub fn resume(&mut self, aside: Self) {
        self.bytes = aside.bytes;
        self.codes = aside.codes;
    }

    /// Returns the unsent replies as they go on the wire.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns the SMTP codes of the unsent replies.
    pub fn codes(&self) -> &[u16] {
        &self.codes
    }

    /// Empties the buffer after its replies have been sent.
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.codes.clear();
    }
}
