//! Where a field of a header comes from, and which filters see it.

use super::field::Field;

/// A header field together with who wrote it.
#[derive(Debug, Clone)]
pub(super) struct HeaderField {
    pub(super) field: Field,
    pub(super) origin: Origin,
}

/// Who wrote a header field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// This relay prepends the field to the stored text, as it does with Authentication-Results.
    Own,
    /// The field is this relay's own Received field.
    Received,
    /// The sender wrote the field, though a filter may have changed it.
    Sender,
    /// A filter added the field.
    Filter,
}

impl HeaderField {
    /// Returns whether filters see this field. Sendmail and Postfix hide their Received field, too.
    pub(super) fn is_seen(&self) -> bool {
        self.origin != Origin::Received
    }
}
