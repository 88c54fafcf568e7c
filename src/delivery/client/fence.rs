//! Stops a delivery whose message another host has taken over or delivered meanwhile.
//!
//! A server may take minutes for each reply, and the final dot is the last point at which a client
//! can give up (RFC 5321 section 4.1.1.4).

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::{Text, TextError, TextSource};

impl Text {
    /// Wraps the text so that it gets its final dot only if `is_owner` still returns `true` after
    /// the last piece.
    pub(crate) fn fenced(self, is_owner: impl Fn() -> bool + Send + 'static) -> Self {
        Self::Pieces(Box::new(Fenced { text: self, is_owner }))
    }
}

struct Fenced<F> {
    text: Text,
    is_owner: F,
}

impl<F: Fn() -> bool + Send> TextSource for Fenced<F> {
    fn next_piece(&mut self) -> BoxFuture<'_, Result<Option<Bytes>, TextError>> {
        Box::pin(async move {
            match self.text.next().await? {
                None if !(self.is_owner)() => Err(TextError::NotOwner),
                piece => Ok(piece),
            }
        })
    }
}
