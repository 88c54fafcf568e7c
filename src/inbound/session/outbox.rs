//! Replies to be sent. The replies to a group of pipelined commands leave in one write.

use std::fmt;

use mxfleet_base::smtp::{Canned, RejectionLog, Reply};

/// Unsent replies, and the log of all rejections of the session.
#[derive(Debug, Default)]
pub struct Outbox {
    bytes: Vec<u8>,
    codes: Vec<u16>,
    /// All rejections, sent or not.
    pub rejections: RejectionLog,
}

impl Outbox {
    /// Add a canned reply.
    pub fn canned(&mut self, reply: Canned) {
        self.rejections.reply(reply);
        self.line(reply.code(), reply.line());
    }

    /// Add a reply with variable text. The caller adds rejections to [`Outbox::rejections`].
    pub fn reply(&mut self, reply: &Reply) {
        self.codes.push(reply.code);
        reply.write_to(&mut self.bytes);
    }

    /// Add complete reply lines.
    pub fn line(&mut self, code: u16, lines: &str) {
        self.codes.push(code);
        self.bytes.extend_from_slice(lines.as_bytes());
    }

    /// Add a complete reply line with arguments.
    pub fn format(&mut self, code: u16, line: fmt::Arguments<'_>) {
        use std::io::Write as _;
        self.codes.push(code);
        // Writing to a Vec cannot fail.
        let _ = self.bytes.write_fmt(line);
    }

    /// Remove the replies until [`Outbox::resume`]; the log of rejections stays.
    pub(crate) fn set_aside(&mut self) -> Self {
        let rejections = std::mem::take(&mut self.rejections);
        std::mem::replace(self, Self { rejections, ..Self::default() })
    }

    /// Restore the replies that were set aside.
    pub fn resume(&mut self, aside: Self) {
        self.bytes = aside.bytes;
        self.codes = aside.codes;
    }

    /// The bytes to send.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// The codes of the unsent replies.
    pub fn codes(&self) -> &[u16] {
        &self.codes
    }

    /// All replies were sent.
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.codes.clear();
    }
}
