//! Scans the text of a message while it arrives: finds its end, and checks its size and hop count.

use std::net::IpAddr;

use mxfleet_base::smtp::HeaderFields;
use mxfleet_base::smtp::canned::{self, Canned};
use mxfleet_base::smtp::dots::{Framing, Scan, TextScanner};

use super::forged::OwnFields;
use super::header::Normalizer;
use super::identity::{Memory, ServerIdentity};
use super::received::HeaderReader;

/// Scans, normalizes and checks the text of one message, sent with DATA or BDAT.
#[derive(Debug)]
pub struct Text {
    scanner: TextScanner,
    normalizer: Normalizer,
    header: HeaderReader,
    header_bytes: usize,
    memory: Memory,
    bytes_max: u64,
    hops_max: usize,
    own_hops_max: usize,
    failure: Option<Canned>,
}

impl Text {
    /// Creates the checker for a new message of at most `bytes_max` bytes.
    pub fn new(
        server: &ServerIdentity,
        client: IpAddr,
        framing: Framing,
        own: OwnFields,
        bytes_max: u64,
    ) -> Self {
        let limits = server.limits();
        Self {
            scanner: TextScanner::new(framing),
            normalizer: Normalizer::new(Some(own), limits),
            header: HeaderReader::new(server.hostname()),
            header_bytes: 0,
            memory: server.header_memory(client),
            bytes_max,
            hops_max: limits.hops_max,
            own_hops_max: limits.own_hops_max,
            failure: None,
        }
    }

    /// Scans `input` for the next piece of the text, and for its end.
    pub fn scan<'a>(&mut self, input: &'a [u8]) -> Scan<'a> {
        self.scanner.scan(input)
    }

    /// Returns the bytes that must be appended to the text after the last BDAT chunk.
    pub(crate) fn finish_chunks(&self) -> &'static [u8] {
        self.scanner.finish()
    }

    /// Normalizes a piece that [`Text::scan`] has found. Returns the header bytes and the body
    /// bytes to store.
    pub(crate) fn normalize<'a>(&mut self, piece: &'a [u8]) -> (Vec<u8>, &'a [u8]) {
        let mut header = Vec::new();
        let body = self.normalizer.feed(piece, &mut header);
        self.header.feed(&header);
        self.header_bytes += header.len();
        if self.failure.is_none() && !self.memory.reserve(self.header_bytes) {
            self.fail(canned::HEADERS_BUSY);
        }
        (header, body)
    }

    /// Ends the text, and returns the buffered header bytes that remain to be stored.
    pub fn finish(&mut self) -> Vec<u8> {
        let mut header = Vec::new();
        self.normalizer.finish(&mut header);
        header
    }

    /// Marks the message to be refused with `failure`, unless an earlier failure is recorded.
    pub fn fail(&mut self, failure: Canned) {
        self.failure.get_or_insert(failure);
    }

    /// Returns the reply that will refuse the message, if a reason is known so far. The order of
    /// the checks does not depend on how the text arrives.
    pub fn fault(&self) -> Option<Canned> {
        if self.bytes() > self.bytes_max {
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

    /// Takes the message's Message-ID and From values.
    pub(crate) fn header_fields(&mut self) -> HeaderFields {
        self.header.take_fields()
    }

    /// Returns the size of the text so far, as the client counts it (RFC 1870 section 3).
    pub fn bytes(&self) -> u64 {
        self.scanner.bytes()
    }
}
