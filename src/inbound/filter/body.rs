//! The replacement body that a milter sends for a message, held in memory until the message is
//! stored.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::error::FilterError;

/// A complete replacement body from a milter.
#[derive(Debug)]
pub(super) struct Body {
    /// The body in its stored form: lines end in CRLF, and a dot at the start of a line is doubled.
    pub(super) stuffed: Bytes,
    /// The size of the body without dot-stuffing.
    pub(super) bytes: u64,
}

/// Collects a replacement body while its parts arrive from a milter.
#[derive(Debug)]
pub(super) struct BodyBuilder {
    stuffed: Vec<u8>,
    dots: usize,
    /// The memory budget for the replacement bodies of all messages, with one permit per byte.
    memory: Arc<Semaphore>,
    /// The memory permits that this body holds, or `None` until its first part arrives.
    held: Option<OwnedSemaphorePermit>,
}

impl BodyBuilder {
    pub(super) fn new(memory: Arc<Semaphore>) -> Self {
        Self { stuffed: Vec::new(), dots: 0, memory, held: None }
    }

    /// Returns the size of the body so far, without dot-stuffing.
    pub(super) fn bytes(&self) -> u64 {
        (self.stuffed.len() - self.dots) as u64
    }

    /// Appends a part of the body. Bare CRs and NULs are dropped, because SMTP does not allow them.
    pub(super) fn push(&mut self, part: &[u8]) -> Result<(), FilterError> {
        let before = self.stuffed.len();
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
        // Waiting for permits could deadlock, because the bodies that hold them may need more too.
        let more = u32::try_from(self.stuffed.len() - before).ok();
        let more = more.and_then(|more| Arc::clone(&self.memory).try_acquire_many_owned(more).ok());
        let more = more.ok_or(FilterError::Busy)?;
        match &mut self.held {
            Some(held) => held.merge(more),
            None => self.held = Some(more),
        }
        Ok(())
    }

    /// Returns the complete body, or `None` if no part has arrived. The body holds its memory
    /// permits until it is dropped.
    pub(super) fn finish(mut self) -> Option<Body> {
        self.held.as_ref()?;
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
    use super::*;

    #[test]
    fn a_new_body_cannot_end_the_text_however_it_is_split() {
        for size in [1, 2, 7, 500] {
            let mut body = BodyBuilder::new(Arc::new(Semaphore::new(100)));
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
        let memory = Arc::new(Semaphore::new(10));
        let new = || BodyBuilder::new(Arc::clone(&memory));
        let mut first = new();
        first.push(b"123456").unwrap();
        let first = first.finish();
        assert!(new().push(b"123456").is_err());
        drop(first);
        assert!(new().push(b"123456").is_ok());
    }
}
