//! The replacement body that a filter sends for a message, held in memory until the message is
//! stored.

use bytes::Bytes;
use mxfleet_base::share::Portion;
use mxfleet_base::smtp::{Enhanced, Reply};

use super::error::FilterError;

/// A complete replacement body from a filter.
#[derive(Debug)]
pub(super) struct Body {
    /// The body in its stored form: lines end in CRLF, and a dot at the start of a line is doubled.
    pub(super) stuffed: Bytes,
    /// The size of the body without dot-stuffing.
    pub(super) bytes: u64,
}

/// Collects a replacement body while its parts arrive from a filter.
#[derive(Debug)]
pub(super) struct BodyBuilder {
    stuffed: Vec<u8>,
    dots: usize,
    /// The body's part of `filter_body_bytes_max`.
    memory: Portion,
    bytes_max: u64,
    has_parts: bool,
}

impl BodyBuilder {
    pub(super) fn new(memory: Portion, bytes_max: u64) -> Self {
        Self { stuffed: Vec::new(), dots: 0, memory, bytes_max, has_parts: false }
    }

    /// Returns the reply that rejects the message if the body has outgrown its limit. The original
    /// body is no fallback, because it may contain what the filter wanted to remove.
    pub(super) fn check_size(&self) -> Result<(), Reply> {
        if self.bytes() > self.bytes_max {
            let why = "the message is too long after it was filtered";
            return Err(Reply::new(552, Enhanced(5, 3, 4), why));
        }
        Ok(())
    }

    /// Returns the size of the body so far, without dot-stuffing.
    fn bytes(&self) -> u64 {
        (self.stuffed.len() - self.dots) as u64
    }

    /// Appends a part of the body. Bare CRs and NULs are dropped, because SMTP does not allow them.
    pub(super) fn push(&mut self, part: &[u8]) -> Result<(), FilterError> {
        self.has_parts = true;
        for byte in part {
            match byte {
                b'\r' | 0 => {}
                b'\n' => self.stuffed.extend_from_slice(b"\r\n"),
                b'.' if self.is_at_line_start() => {
                    self.stuffed.extend_from_slice(b"..");
                    self.dots += 1;
                }
                _ => self.stuffed.push(*byte),
            }
        }
        // Waiting for memory could deadlock, because the bodies that hold it may need more too.
        self.memory.grow_to(self.stuffed.len() as u64).then_some(()).ok_or(FilterError::Busy)
    }

    /// Returns the complete body, or `None` if no part has arrived. The body holds its memory
    /// until it is dropped.
    pub(super) fn finish(mut self) -> Option<Body> {
        if !self.has_parts {
            return None;
        }
        if !self.is_at_line_start() {
            self.stuffed.extend_from_slice(b"\r\n");
        }
        Some(Body { bytes: self.bytes(), stuffed: Bytes::from_owner(self) })
    }

    fn is_at_line_start(&self) -> bool {
        self.stuffed.last().is_none_or(|last| *last == b'\n')
    }
}

impl AsRef<[u8]> for BodyBuilder {
    fn as_ref(&self) -> &[u8] {
        &self.stuffed
    }
}

#[cfg(test)]
mod tests {
    use mxfleet_base::share::{Party, Pool, Resource};

    use super::*;

    #[test]
    fn a_new_body_cannot_end_the_text_however_it_is_split() {
        for size in [1, 2, 7, 500] {
            let mut body = BodyBuilder::new(
                Pool::new(Resource::FilterMemory, 100).portion(Party::RoleMail),
                100,
            );
            for part in b".new\nline\r\n.\r\n\r.\n\0.\r\nMAIL\rFROM".chunks(size) {
                body.push(part).unwrap();
            }
            let Body { stuffed, bytes } = body.finish().unwrap();
            assert_eq!(stuffed, "..new\r\nline\r\n..\r\n..\r\n..\r\nMAILFROM\r\n");
            assert_eq!(bytes, stuffed.len() as u64 - 4);
        }
    }

    #[test]
    fn all_new_bodies_share_a_limit() {
        let memory = Pool::new(Resource::FilterMemory, 10);
        let new = || BodyBuilder::new(memory.portion(Party::RoleMail), 100);
        let mut first = new();
        first.push(b"123456").unwrap();
        let first = first.finish();
        assert!(new().push(b"123456").is_err());
        drop(first);
        assert!(new().push(b"123456").is_ok());
    }
}
