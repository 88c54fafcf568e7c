//! Header fields that are stored in the envelope, and inserted into the text when it is sent. So a
//! message to which fields are only added is written to the spool once.

use std::collections::VecDeque;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Header fields, and their place in the stored text.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Insertion {
    /// The number of stored bytes before them.
    pub at: usize,
    /// The fields, dot-stuffed, each with its CRLF.
    pub fields: String,
}

/// Inserts fields into a text that is passed in pieces.
#[derive(Debug, Clone)]
pub struct Inserter {
    /// What is not inserted yet, in the order of the places.
    pending: VecDeque<(usize, Bytes)>,
    /// Stored bytes that were returned.
    at: usize,
}

impl Inserter {
    /// Put `first` before the text, and `others` at their places, which must be in ascending order.
    pub fn new(first: String, others: &[Insertion]) -> Self {
        let others = others.iter().map(|other| (other.at, other.fields.clone().into()));
        let all = std::iter::once((0, Bytes::from(first))).chain(others);
        Self { pending: all.filter(|(_, fields)| !fields.is_empty()).collect(), at: 0 }
    }

    /// The fields that are not inserted yet.
    pub fn pending(&self) -> impl Iterator<Item = &Bytes> {
        self.pending.iter().map(|(_, fields)| fields)
    }

    /// The next piece to send. It is inserted, or taken from `stored`. `None`: more stored text is
    /// needed.
    pub fn next(&mut self, stored: &mut Bytes) -> Option<Bytes> {
        let before = self.pending.front().map_or(usize::MAX, |(at, _)| at.saturating_sub(self.at));
        if before == 0 {
            return self.pending.pop_front().map(|(_, fields)| fields);
        }
        let piece = stored.split_to(before.min(stored.len()));
        self.at += piece.len();
        (!piece.is_empty()).then_some(piece)
    }

    /// A complete text with all fields.
    pub fn whole(mut self, mut stored: Bytes) -> Bytes {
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
        assert_eq!(inserter.whole("12345".into()), "ab12c345d");
    }
}
