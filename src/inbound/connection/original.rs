//! Reconstructs a message as its sender signed it, for DKIM verification.
//!
//! The stored text lacks the header fields that could be mistaken for ours, and has spaces instead
//! of NULs. A signature may cover both, and must not fail because of our changes. The end of the
//! header is found as in the stored text, or a malformed header line could add unsigned text to the
//! body.

use mxfleet_base::authentication::Evidence;
use mxfleet_base::config::Limits;

use crate::session::Normalizer;

/// Collects the input for DKIM verification from the unmodified text of one message.
pub(super) struct OriginalText {
    pub(super) evidence: Evidence,
    header: Normalizer,
}

impl OriginalText {
    pub(super) fn new(evidence: Evidence, limits: &Limits) -> Self {
        Self { evidence, header: Normalizer::new(None, limits) }
    }

    /// Adds a piece of the text, and restores its NUL bytes at the positions `nuls`. NULs in the
    /// header stay spaces, so that the verified author is the one that the recipient sees.
    pub(super) fn push(&mut self, piece: &[u8], nuls: &[usize]) {
        let mut header = Vec::new();
        let body = self.header.feed(piece, &mut header);
        self.evidence.feed(&header);
        if nuls.is_empty() {
            return self.evidence.feed(body);
        }
        let (start, mut body) = (piece.len() - body.len(), body.to_vec());
        nuls.iter().filter_map(|at| at.checked_sub(start)).for_each(|at| body[at] = 0);
        self.evidence.feed(&body);
    }

    /// Ends the text, and returns the collected input for DKIM verification.
    pub(super) fn finish(mut self) -> Evidence {
        let mut header = Vec::new();
        self.header.finish(&mut header);
        self.evidence.feed(&header);
        self.evidence
    }
}
