//! Checks the text of a message as a stream: its end, size, hops and syntax.

use std::sync::Arc;

use mxfleet_base::smtp::HeaderFields;
use mxfleet_base::smtp::canned::{self, Canned};
use mxfleet_base::smtp::dots::{DataScanner, Flaws, Scan, Stuffer};

use super::forged::OwnFields;
use super::header::Normalizer;
use super::identity::{HeaderMemory, ServerIdentity};
use super::trace::HeaderReader;

/// The text of one message, sent with DATA or BDAT.
#[derive(Debug)]
pub struct Text {
    scanner: DataScanner,
    stuffer: Stuffer,
    normalizer: Normalizer,
    header: HeaderReader,
    memory: HeaderMemory,
    bytes: u64,
    bytes_max: u64,
    hops_max: usize,
    own_hops_max: usize,
    failure: Option<Canned>,
}

impl Text {
    /// A text of which nothing has arrived.
    pub fn new(server: &Arc<ServerIdentity>, own: OwnFields) -> Self {
        let limits = server.limits();
        Self {
            scanner: DataScanner::default(),
            stuffer: Stuffer::default(),
            normalizer: Normalizer::new(own, limits),
            header: HeaderReader::new(server.hostname()),
            memory: HeaderMemory::new(server),
            bytes: 0,
            bytes_max: limits.message_bytes_max,
            hops_max: limits.hops_max,
            own_hops_max: limits.own_hops_max,
            failure: None,
        }
    }

    /// Scan input after DATA for the text and its end.
    pub fn scan(&mut self, input: &[u8]) -> Scan {
        let scan = self.scanner.scan(input);
        self.bytes += scan.text as u64;
        scan
    }

    /// Take the next piece of text from a chunk, dot-stuffed as it is stored.
    pub(crate) fn stuff<'a>(&mut self, input: &mut &'a [u8]) -> Option<&'a [u8]> {
        let before = input.len();
        let piece = self.stuffer.next(input)?;
        self.bytes += (before - input.len()) as u64;
        Some(piece)
    }

    /// The last chunk has ended. Returns what must be added to the text.
    pub(crate) fn finish_chunks(&mut self) -> &'static [u8] {
        self.stuffer.finish()
    }

    /// Normalize a piece that [`Text::scan`] or [`Text::stuff`] has found. Returns what to store:
    /// a part of the header, and what follows it.
    pub(crate) fn normalize<'a>(&mut self, piece: &'a [u8]) -> (Vec<u8>, &'a [u8]) {
        let mut header = Vec::new();
        let body = self.normalizer.pass(piece, &mut header);
        self.header.feed(&header);
        if self.failure.is_none() && !self.memory.grow(header.len()) {
            self.fail(canned::HEADERS_BUSY);
        }
        (header, body)
    }

    /// The text has ended. Returns what remains to be stored.
    pub fn finish(&mut self) -> Vec<u8> {
        let mut header = Vec::new();
        self.normalizer.finish(&mut header);
        header
    }

    /// The text could not be stored.
    pub fn fail(&mut self, failure: Canned) {
        self.failure.get_or_insert(failure);
    }

    /// Why the end found in DATA is unreliable. After a CR or LF alone, or a NUL, the client may
    /// have meant a different end. A chunk has a length, so its end is certain.
    pub fn doubt(&self) -> Option<Canned> {
        rejection(self.scanner.flaws())
    }

    /// Why the message will be rejected, as far as it is known. The order of the checks does not
    /// depend on how the text arrives.
    pub fn fault(&self) -> Option<Canned> {
        let flaw = self.doubt().or_else(|| rejection(self.stuffer.flaws()));
        if flaw.is_some() {
            flaw
        } else if self.bytes() > self.bytes_max {
            Some(canned::TOO_BIG)
        } else if self.normalizer.is_too_large() {
            Some(canned::HEADER_TOO_BIG)
        } else if self.header.hops() > self.hops_max {
            Some(canned::TOO_MANY_HOPS)
        } else if self.header.own_hops() > self.own_hops_max {
            Some(canned::OWN_LOOP)
        } else {
            self.failure
        }
    }

    /// The fields that identify the message.
    pub(crate) fn header_fields(&mut self) -> HeaderFields {
        self.header.take_fields()
    }

    /// The size as the client counts it (RFC 1870 section 3).
    pub fn bytes(&self) -> u64 {
        self.bytes - self.scanner.stuffed()
    }
}

fn rejection(flaws: Flaws) -> Option<Canned> {
    match flaws {
        Flaws { nul: true, .. } => Some(canned::HAS_NUL),
        Flaws { bare_newline: true, .. } => Some(canned::BARE_NEWLINE),
        _ => None,
    }
}
