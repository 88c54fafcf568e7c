//! The text of a message as the next filter reads it: the header in memory, the body in pieces.

use std::io;

use bytes::{Buf as _, Bytes, BytesMut};
use futures_util::future::BoxFuture;
use mxfleet_base::smtp::Insertion;

use super::body::Body;
use super::header::Header;

/// Reads the text of a message in pieces.
pub trait PieceReader: Send {
    /// Returns the next piece of the text, or `None` at the end.
    ///
    /// # Errors
    ///
    /// Fails if the text cannot be read from the spool.
    fn next(&mut self) -> BoxFuture<'_, io::Result<Option<Bytes>>>;
}

/// A text that can be read several times: dot-stuffed, with CRLF, without the final dot.
pub trait RereadableText: Send {
    /// Returns a new reader that starts at the beginning of the text.
    ///
    /// # Errors
    ///
    /// Fails if the spool cannot provide the text, because its disk fails or stalls.
    fn open(&mut self) -> BoxFuture<'_, io::Result<Box<dyn PieceReader>>>;
}

/// The text of a message, including the changes that filters have made so far.
pub(super) struct Text<'a> {
    pub(super) header: Header,
    /// Size of the body without dot-stuffing.
    pub(super) body_bytes: u64,
    source: &'a mut dyn RereadableText,
    /// Where the body begins in `source`; `None` if there is no empty line.
    body_at: Option<usize>,
    /// The reader that is left over from reading the header. The first filter reads the body from
    /// it, which saves a second pass.
    unread: Option<ChainedReader>,
    new_body: Option<Bytes>,
}

/// Reads the header of a text. Returns the header, the bytes already read from the empty line on,
/// and a reader for the rest.
pub(super) async fn read_header(
    source: &mut dyn RereadableText,
) -> io::Result<(Bytes, Bytes, Box<dyn PieceReader>)> {
    let (mut pieces, mut start, mut end) = (source.open().await?, BytesMut::new(), None);
    while end.is_none()
        && let Some(piece) = pieces.next().await?
    {
        let from = start.len().saturating_sub(3);
        start.unsplit(piece.into());
        end = memchr::memmem::find(&start[from..], b"\r\n\r\n").map(|at| from + at + 2);
    }
    let mut rest = start.freeze();
    Ok((rest.split_to(end.unwrap_or(rest.len())), rest, pieces))
}

impl<'a> Text<'a> {
    /// Reads the header into memory; its size was limited on arrival. `bytes` is the size of the
    /// whole text without dot-stuffing.
    pub(super) async fn read(source: &'a mut dyn RereadableText, bytes: u64) -> io::Result<Self> {
        let (header, mut rest, pieces) = read_header(source).await?;
        let end = (!rest.is_empty()).then_some(header.len());
        let header = Header::new(header);
        let gap = rest.len().min(2);
        rest.advance(gap);
        let fields = header.fields().map(|field| field.unstuffed().len());
        let body_bytes = bytes.saturating_sub((fields.sum::<usize>() + gap) as u64);
        let (body_at, unread) =
            (end.map(|end| end + 2), Some(ChainedReader::new(rest, 0, Some(pieces))));
        Ok(Self { header, body_bytes, source, body_at, unread, new_body: None })
    }

    /// Returns the empty line between header and body, or nothing if the message has no such line.
    pub(super) fn separator(&self) -> &'static [u8] {
        if self.body_at.is_some() || self.new_body.is_some() { b"\r\n" } else { b"" }
    }

    /// Returns a reader for the dot-stuffed body.
    pub(super) async fn body(&mut self) -> io::Result<Box<dyn PieceReader>> {
        Ok(match (self.new_body.clone(), self.unread.take(), self.body_at) {
            (Some(body), ..) => memory_reader(body),
            (None, Some(unread), _) => Box::new(unread),
            (None, None, Some(at)) => {
                Box::new(ChainedReader::new(Bytes::new(), at, Some(self.source.open().await?)))
            }
            (None, None, None) => memory_reader(Bytes::new()),
        })
    }

    pub(super) fn replace_body(&mut self, body: Body) {
        (self.body_bytes, self.new_body) = (body.bytes, Some(body.stuffed));
    }

    /// Returns the header fields that the envelope must hold, and the text to store if it has
    /// changed.
    pub(super) async fn finish(
        mut self,
    ) -> io::Result<(Vec<Insertion>, Option<Box<dyn PieceReader>>)> {
        let mut stored = self.header.stored();
        if !stored.is_changed && self.new_body.is_none() {
            return Ok((stored.insertions, None));
        }
        stored.text.extend_from_slice(self.separator());
        let text = ChainedReader::new(stored.text.into(), 0, Some(self.body().await?));
        Ok((stored.insertions, Some(Box::new(text))))
    }
}

/// Returns a reader that yields an in-memory text as one piece.
pub fn memory_reader(text: Bytes) -> Box<dyn PieceReader> {
    Box::new(ChainedReader::new(text, 0, None))
}

/// A reader that yields `first`, followed by the text of `rest` without its first `skip` bytes.
struct ChainedReader {
    first: Bytes,
    skip: usize,
    rest: Option<Box<dyn PieceReader>>,
}

impl ChainedReader {
    fn new(first: Bytes, skip: usize, rest: Option<Box<dyn PieceReader>>) -> Self {
        Self { first, skip, rest }
    }
}

impl PieceReader for ChainedReader {
    fn next(&mut self) -> BoxFuture<'_, io::Result<Option<Bytes>>> {
        Box::pin(async {
            let mut piece = std::mem::take(&mut self.first);
            while piece.is_empty() {
                let Some(rest) = &mut self.rest else { return Ok(None) };
                match rest.next().await? {
                    Some(next) => piece = next,
                    None => self.rest = None,
                }
                let skipped = self.skip.min(piece.len());
                piece.advance(skipped);
                self.skip -= skipped;
            }
            Ok(Some(piece))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A text, and the size of its pieces.
    #[derive(Clone)]
    struct Split(Bytes, usize);

    impl PieceReader for Split {
        fn next(&mut self) -> BoxFuture<'_, io::Result<Option<Bytes>>> {
            let piece = self.0.split_to(self.1.min(self.0.len()));
            Box::pin(async { Ok((!piece.is_empty()).then_some(piece)) })
        }
    }

    impl RereadableText for Split {
        fn open(&mut self) -> BoxFuture<'_, io::Result<Box<dyn PieceReader>>> {
            let pieces: Box<dyn PieceReader> = Box::new(self.clone());
            Box::pin(async { Ok(pieces) })
        }
    }

    #[tokio::test]
    async fn each_filter_reads_the_same_body_however_the_text_is_split() {
        for (gap, body) in [("", ""), ("\r\n", ""), ("\r\n", "\r\nC: 3\r\n\r\nx\r\n")] {
            let stored = format!("A: 1\r\n..B: 2\r\n{gap}{body}");
            for size in 1..=stored.len() {
                let mut source = Split(stored.clone().into(), size);
                let mut text = Text::read(&mut source, stored.len() as u64 - 1).await.unwrap();
                assert_eq!(text.header.fields().count(), 2);
                assert_eq!(
                    (text.separator(), text.body_bytes),
                    (gap.as_bytes(), body.len() as u64)
                );
                for _ in 0..2 {
                    let (mut pieces, mut read) = (text.body().await.unwrap(), Vec::new());
                    while let Some(piece) = pieces.next().await.unwrap() {
                        read.extend(piece);
                    }
                    assert_eq!(read, body.as_bytes());
                }
            }
        }
    }
}
