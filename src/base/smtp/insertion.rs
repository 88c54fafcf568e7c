//! Header fields that are stored in the envelope, and inserted into the text when it is sent. So a
//! message to which fields are only added is written to the spool once.

use std::collections::VecDeque;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Header fields to insert into a stored message, with their position.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Insertion {
    /// The byte offset in the stored text at which the fields are inserted.
    pub at: usize,
    /// The header fields to insert, dot-stuffed, each with its CRLF.
    pub fields: String,
}

/// A stream adapter that inserts header fields into a stored message while it is sent in pieces.
#[derive(Debug, Clone)]
pub struct Inserter {
    /// The fields that are not inserted yet, with their offsets, in ascending order.
    pending: VecDeque<(usize, Bytes)>,
    /// The number of bytes of stored text that have been returned so far.
    at: usize,
}

impl Inserter {
    /// Creates an inserter that puts `first` before the text, and `others` at their offsets, which
    /// must be in ascending order.
    pub fn new(first: String, others: &[Insertion]) -> Self {
        let others = others.iter().map(|other| (other.at, other.fields.clone().into()));
        let all = std::iter::once((0, Bytes::from(first))).chain(others);
        Self { pending: all.filter(|(_, fields)| !fields.is_empty()).collect(), at: 0 }
    }

    /// Returns the header fields that are not inserted yet.
    pub fn pending(&self) -> impl Iterator<Item = &Bytes> {
        self.pending.iter().map(|(_, fields)| fields)
    }

    /// Returns the next piece to send: inserted fields, or text taken from `stored`. Returns `None`
    /// when more stored text is needed.
    pub fn next(&mut self, stored: &mut Bytes) -> Option<Bytes> {
        let before = self.pending.front().map_or(usize::MAX, |(at, _)| at.saturating_sub(self.at));
        if before == 0 {
            return self.pending.pop_front().map(|(_, fields)| fields);
        }
        let piece = stored.split_to(before.min(stored.len()));
        self.at += piece.len();
        (!piece.is_empty()).then_some(piece)
    }

    /// Returns the complete `stored` text with all fields inserted.
    pub fn insert_all(mut self, mut stored: Bytes) -> Bytes {
        if self.pending.is_empty() {
            return stored;
        }
        std::iter::from_fn(|| self.next(&mut stored)).collect::<Vec<_>>().concat().into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_inserted_at_their_places_however_the_text_is_split() {
        let others = [(0, "b"), (2, "c"), (5, "d")];
        let others = others.map(|(at, fields)| Insertion { at, fields: fields.to_owned() });
        let inserter = Inserter::new("a".to_owned(), &others);
        for size in 1..=5 {
            let (mut inserter, mut sent) = (inserter.clone(), Vec::new());
            for mut piece in b"12345".chunks(size).map(Bytes::from_static) {
                sent.extend(std::iter::from_fn(|| inserter.next(&mut piece)).flatten());
            }
            assert_eq!(sent, b"ab12c345d");
        }
        assert_eq!(inserter.insert_all("12345".into()), "ab12c345d");
    }
}
