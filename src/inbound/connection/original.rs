//! Shows DKIM a message as its sender has signed it.
//!
//! The stored text lacks the fields that could be taken for ours, and has spaces for NULs. A
//! signature may cover both, and must not fail because of our changes. The end of the header is
//! found as in the stored text, or a line that is no field could add unsigned text to the body.

use mxfleet_base::authentication::Evidence;
use mxfleet_base::config::Limits;

use crate::session::Normalizer;

/// Collects the evidence of one message.
pub(super) struct Original {
    pub(super) evidence: Evidence,
    header: Normalizer,
}

impl Original {
    pub(super) fn new(evidence: Evidence, limits: &Limits) -> Self {
        Self { evidence, header: Normalizer::new(None, limits) }
    }

    /// Add a piece of the text, with the positions of its NULs. Those in the header stay spaces, so
    /// that the author is the one that the recipient sees.
    pub(super) fn see(&mut self, piece: &[u8], nuls: &[usize]) {
        let mut header = Vec::new();
        let body = self.header.pass(piece, &mut header);
        self.evidence.see(&header);
        if nuls.is_empty() {
            return self.evidence.see(body);
        }
        let (start, mut body) = (piece.len() - body.len(), body.to_vec());
        nuls.iter().filter_map(|at| at.checked_sub(start)).for_each(|at| body[at] = 0);
        self.evidence.see(&body);
    }

    /// The text has ended.
    pub(super) fn finish(mut self) -> Evidence {
        let mut header = Vec::new();
        self.header.finish(&mut header);
        self.evidence.see(&header);
        self.evidence
    }
}
