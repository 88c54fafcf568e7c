//! Where a field of a header comes from, and which filters see it.

use super::field::Field;

/// A field of a header.
#[derive(Debug, Clone)]
pub(super) struct HeaderField {
    pub(super) field: Field,
    pub(super) origin: Origin,
}

/// Where a field comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// This relay puts it before the stored text, such as Authentication-Results.
    Own,
    /// The Received field of this relay.
    Received,
    /// The sender wrote it. A filter may have changed it.
    Sender,
    /// A filter added it.
    Filter,
}

/// The kinds of filters, which see different fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reader {
    /// Milters are written for Sendmail and Postfix, which hide their own Received field.
    Milter,
    Rspamd,
}

impl HeaderField {
    pub(super) fn is_seen_by(&self, reader: Reader) -> bool {
        self.origin != Origin::Received || reader == Reader::Rspamd
    }
}
