//! The text of a message that arrives in pieces. Pure.

use memchr::memmem::find;
use ring::digest::{Context, SHA256};

const END: &[u8] = b"\r\n.\r\n";
/// How much of the beginning is kept. It includes the header of any message of the benchmarks.
const HEAD_BYTES: usize = 4096;

/// What is kept of a text.
pub(crate) struct Text {
    /// Its beginning.
    head: Vec<u8>,
    /// The checksum of what follows, with the final dot.
    rest: crc32fast::Hasher,
    /// Its last bytes, in which the end may begin.
    tail: Vec<u8>,
    hash: Option<Context>,
}

impl Text {
    /// With `hashes`, the text passes through SHA-256, only for the time that this takes, and has
    /// no checksum.
    pub(crate) fn new(hashes: bool) -> Self {
        let hash = hashes.then(|| Context::new(&SHA256));
        Self { head: Vec::new(), rest: crc32fast::Hasher::new(), tail: b"\r\n".to_vec(), hash }
    }

    /// Add a piece. Returns how many of its bytes belong to the text.
    pub(crate) fn take(&mut self, piece: &[u8]) -> usize {
        let seam = [&self.tail, &piece[..piece.len().min(END.len())]].concat();
        let in_seam = find(&seam, END).map(|at| at + END.len() - self.tail.len());
        let end = in_seam.or_else(|| Some(find(piece, END)? + END.len()));
        let piece = &piece[..end.unwrap_or(piece.len())];
        let (head, rest) = piece.split_at(piece.len().min(HEAD_BYTES - self.head.len()));
        self.head.extend_from_slice(head);
        self.tail.extend_from_slice(&piece[piece.len().saturating_sub(END.len())..]);
        self.tail.drain(..self.tail.len().saturating_sub(END.len()));
        match &mut self.hash {
            Some(hash) => hash.update(piece),
            None => self.rest.update(rest),
        }
        piece.len()
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.tail == END
    }

    /// CRC-32 from the first occurrence of `start` in the beginning to the end.
    pub(crate) fn checksum_from(&self, start: &str) -> Option<u32> {
        let mut checksum = crc32fast::Hasher::new();
        checksum.update(&self.head[find(&self.head, start.as_bytes())?..]);
        checksum.combine(&self.rest);
        Some(checksum.finalize())
    }

    /// The word that follows the first occurrence of `before` in the beginning.
    pub(crate) fn word_after(&self, before: &str) -> Option<&str> {
        let rest = &self.head[find(&self.head, before.as_bytes())? + before.len()..];
        str::from_utf8(rest.split(|byte| !byte.is_ascii_alphanumeric()).next()?).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_does_not_depend_on_the_pieces() {
        let long = format!("A: dkim=pass;\r\n\r\n{}..\r\nb.\r\n.\r\n", "line\r\n".repeat(700));
        for message in [&long, ".\r\n"] {
            let input = format!("{message}QUIT\r\n");
            for size in (1..10).chain([HEAD_BYTES + 1]) {
                let (mut text, mut pieces) = (Text::new(false), input.as_bytes().chunks(size));
                while !text.is_complete() {
                    text.take(pieces.next().unwrap());
                }
                let checksum = crc32fast::hash(message.as_bytes());
                assert_eq!(text.checksum_from(""), Some(checksum), "by {size}");
                assert_eq!(text.word_after("dkim="), message.contains('A').then_some("pass"));
            }
        }
    }
}
