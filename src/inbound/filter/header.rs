//! An in-memory message header: what each filter sees, and what the customer receives. Does no I/O.
//!
//! Each filter reads and changes the header in turn; the body is read from the spool's draft. Added
//! fields are stored in the envelope with their offsets, and inserted at delivery. Only a changed
//! or removed field, or a new body, makes the spool write the text again.

use bytes::Bytes;
use mxfleet_base::smtp::Insertion;
use mxfleet_base::smtp::spam::without_spam_fields;

use super::edit::{Edit, Editor};
use super::entry::{HeaderField, Origin};
use super::field::Field;

/// The maximum size of the filter-added fields that are kept in the envelope, which stays in
/// memory. Further fields are stored in the text.
const INSERTED_BYTES_MAX: usize = 64 * 1024;

/// The header fields of a message, from top to bottom.
#[derive(Debug, Default)]
pub(super) struct Header {
    entries: Vec<HeaderField>,
    /// Whether a field of the stored text was changed or removed.
    is_edited: bool,
}

/// A filtered header, divided between the stored text and the envelope.
#[derive(Debug)]
pub(super) struct StoredHeader {
    /// The header of the stored text.
    pub(super) text: Vec<u8>,
    /// Whether `text` differs from the header that was stored on arrival.
    pub(super) is_changed: bool,
    /// The filter-added fields that are kept in the envelope instead of the text.
    pub(super) insertions: Vec<Insertion>,
}

impl Header {
    /// Parses the header of a stored text, which begins with our Received field.
    pub(super) fn new(stored: Bytes) -> Self {
        let entries = Field::split(stored).enumerate().map(|(number, field)| HeaderField {
            field,
            origin: if number == 0 { Origin::Received } else { Origin::Sender },
        });
        Self { entries: entries.collect(), is_edited: false }
    }

    /// Sets the fields that this relay prepends to the stored text. Our own marks are left out,
    /// because a filter would take them for evidence of spam.
    pub(super) fn set_own(&mut self, fields: &str) {
        let old = self.entries.iter().take_while(|entry| entry.origin == Origin::Own).count();
        let new = Field::split(without_spam_fields(fields).into());
        self.entries.splice(..old, new.map(|field| HeaderField { field, origin: Origin::Own }));
    }

    /// Returns all fields, from top to bottom.
    pub(super) fn fields(&self) -> impl Iterator<Item = &Field> {
        self.entries.iter().map(|entry| &entry.field)
    }

    /// Returns the fields that a filter sees.
    pub(super) fn seen(&self) -> impl Iterator<Item = &Field> {
        self.entries.iter().filter(|entry| entry.is_seen()).map(|entry| &entry.field)
    }

    /// Applies the edits of one filter, in order.
    pub(super) fn apply(&mut self, edits: Vec<Edit>) {
        if edits.is_empty() {
            return;
        }
        let mut editor = Editor::new(std::mem::take(&mut self.entries));
        edits.into_iter().for_each(|edit| editor.apply(edit));
        let (entries, is_edited) = editor.finish();
        *self = Self { entries, is_edited: is_edited || self.is_edited };
    }

    /// Divides the header fields between the stored text and the envelope.
    pub(super) fn stored(&self) -> StoredHeader {
        let mut stored =
            StoredHeader { text: Vec::new(), is_changed: self.is_edited, insertions: Vec::new() };
        let mut room = INSERTED_BYTES_MAX;
        for HeaderField { field, origin } in &self.entries {
            match origin {
                Origin::Own => {}
                Origin::Received | Origin::Sender => stored.text.extend_from_slice(field.stuffed()),
                Origin::Filter => match str::from_utf8(field.stuffed()) {
                    Ok(field) if field.len() <= room => {
                        room -= field.len();
                        stored.insert(field);
                    }
                    _ => {
                        stored.text.extend_from_slice(field.stuffed());
                        stored.is_changed = true;
                    }
                },
            }
        }
        stored
    }
}

impl StoredHeader {
    fn insert(&mut self, field: &str) {
        let at = self.text.len();
        match self.insertions.last_mut() {
            Some(last) if last.at == at => last.fields.push_str(field),
            _ => self.insertions.push(Insertion { at, fields: field.to_owned() }),
        }
    }
}

#[cfg(test)]
mod tests {
    use mxfleet_base::smtp::Inserter;

    use super::*;

    fn field(text: &str) -> Field {
        let (name, value) = text.split_once(':').unwrap();
        Field::new(name.as_bytes(), value.as_bytes()).unwrap()
    }

    fn insert(index: usize, text: &str) -> Edit {
        Edit::Insert { index, field: field(text) }
    }

    fn change(name: &str, place: usize, value: &str) -> Edit {
        let field = (!value.is_empty()).then(|| field(&format!("{name}:{value}")));
        Edit::Change { name: name.into(), place, field }
    }

    fn remove(name: &str, places: &[i64]) -> Edit {
        Edit::Remove { name: name.into(), places: places.iter().copied().collect() }
    }

    /// The header that is delivered, and whether the text is stored again.
    fn delivered(edits: Vec<Edit>) -> (String, bool) {
        let mut header = Header::new("R:us\r\nR:1\r\nA:1\r\nB:1\r\na:2\r\n".into());
        header.set_own("A:us\r\nX-Spam-Flag: YES\r\n");
        header.apply(edits);
        let StoredHeader { text, is_changed, insertions } = header.stored();
        let sent = Inserter::new("A:us\r\n".to_owned(), &insertions).insert_all(text.into());
        let seen: Vec<&[u8]> = header.fields().map(Field::stuffed).collect();
        assert_eq!(sent, seen.concat());
        (String::from_utf8_lossy(&sent).trim().replace("\r\n", " "), is_changed)
    }

    #[test]
    fn a_milter_counts_the_fields_that_it_has_seen_and_changed() {
        for (edits, expected, is_changed) in [
            (vec![insert(0, "X:0"), insert(99, "X:9")], "A:us X:0 R:us R:1 A:1 B:1 a:2 X:9", false),
            (vec![insert(1, "X:1")], "A:us R:us X:1 R:1 A:1 B:1 a:2", false),
            (vec![change("A", 2, "new")], "A:us R:us R:1 A:new B:1 a:2", true),
            (vec![change("A", 4, "new")], "A:us R:us R:1 A:1 B:1 a:2 A:new", false),
            (vec![change("r", 1, ""), insert(2, "X:2")], "A:us R:us A:1 X:2 B:1 a:2", true),
            (vec![change("A", 1, ""), change("A", 1, "")], "A:us R:us R:1 B:1 a:2", true),
            (vec![insert(3, "A:3"), change("A", 4, "")], "A:us R:us R:1 A:1 A:3 B:1", true),
            (vec![insert(0, "A:0"), change("A", 2, "")], "A:us R:us R:1 A:1 B:1 a:2", false),
            (vec![change("A", 1, "new")], "A:us A:new R:us R:1 A:1 B:1 a:2", false),
        ] {
            assert_eq!(delivered(edits), (expected.to_owned(), is_changed));
        }
    }

    #[test]
    fn rspamd_counts_our_fields_but_cannot_remove_them() {
        for (edits, expected) in [
            (vec![remove("a", &[0]), remove("R", &[0])], "A:us R:us B:1"),
            (vec![remove("R", &[1]), remove("A", &[-1, 9, -9])], "A:us R:us A:1 B:1"),
            (vec![remove("A", &[2, 3])], "A:us R:us R:1 B:1"),
        ] {
            assert_eq!(delivered(edits), (expected.to_owned(), true));
        }
    }

    #[test]
    fn what_the_envelope_cannot_hold_is_stored_in_the_text() {
        let long = field(&format!("X:{}", "x".repeat(INSERTED_BYTES_MAX)));
        for field in [long, Field::new(b"X", b"\xfc").unwrap()] {
            assert!(delivered(vec![Edit::Insert { index: 1, field }]).1);
        }
    }
}
