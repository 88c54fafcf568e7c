//! Sums over the entries of a spool.

use super::Hold;

/// Sums over all entries that are not copies of other hosts' messages.
#[derive(Debug, Default)]
pub(super) struct Totals {
    /// The number of copies.
    pub(super) copies: u64,
    /// The number of entries that have ended, and are kept.
    pub(super) kept: u64,
    /// Recipients without an outcome.
    pub(super) recipients: u64,
    pub(super) bytes: u64,
    pub(super) held: u64,
}

impl Totals {
    /// Add an entry with this hold, number of recipients and size.
    pub(super) fn add(&mut self, (hold, recipients, bytes): (Hold, u64, u64)) {
        if hold.is_copy() {
            self.copies += 1;
            return;
        }
        if recipients == 0 {
            self.kept += 1;
            return;
        }
        self.recipients += recipients;
        self.bytes += bytes;
        self.held += u64::from(hold.is_held());
    }

    /// Subtract an entry.
    pub(super) fn subtract(&mut self, (hold, recipients, bytes): (Hold, u64, u64)) {
        if hold.is_copy() {
            self.copies -= 1;
            return;
        }
        if recipients == 0 {
            self.kept -= 1;
            return;
        }
        self.recipients -= recipients;
        self.bytes -= bytes;
        self.held -= u64::from(hold.is_held());
    }
}
