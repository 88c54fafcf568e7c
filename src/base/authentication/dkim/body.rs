//! Hashes a message body in its canonical form for DKIM (RFC 6376 sections 3.4.3 and 3.4.4).

use mail_auth::dkim::Canonicalization;
use mail_auth::dkim::canonicalize::BodyHasher;
use ring::digest::{Context, Digest, SHA256};

/// The running hash of the part of a message body that has arrived.
pub(super) struct BodyHash {
    pub(super) form: Canonicalization,
    hasher: BodyHasher<Context>,
    /// The number of line ends that are not hashed yet. Relaxed canonicalization ignores trailing
    /// lines of white space, but `mail-auth` 0.13 hashes them, so white space is held back until
    /// content follows. `has_blank` records white space after the last line end.
    line_ends: u64,
    has_blank: bool,
}

impl BodyHash {
    /// Starts a hash of the whole body. The length tag `l=` is ignored, because it would let
    /// anybody add text below the signed part.
    pub(super) fn new(form: Canonicalization) -> Self {
        let hasher = BodyHasher::new(Context::new(&SHA256), form, 0);
        Self { form, hasher, line_ends: 0, has_blank: false }
    }

    pub(super) fn write(&mut self, text: &[u8]) {
        if self.form == Canonicalization::Simple {
            return self.hasher.write(text);
        }
        let last = text.iter().rposition(|byte| !matches!(byte, b' ' | b'\t' | b'\r' | b'\n'));
        let (content, white) = text.split_at(last.map_or(0, |last| last + 1));
        if !content.is_empty() {
            (0..std::mem::take(&mut self.line_ends)).for_each(|_| self.hasher.write(b"\r\n"));
            if std::mem::take(&mut self.has_blank) {
                self.hasher.write(b" ");
            }
            self.hasher.write(content);
        }
        for byte in white {
            self.line_ends += u64::from(*byte == b'\n');
            self.has_blank = matches!(byte, b' ' | b'\t');
        }
    }

    pub(super) fn finish(self) -> Digest {
        self.hasher.finish().0.finish()
    }
}

impl std::fmt::Debug for BodyHash {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BodyHash").field("form", &self.form).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_relaxed_form_does_not_depend_on_the_pieces() {
        for (body, canonical) in [
            (" C \r\nD \t E\r\n\r\n\r\n", " C\r\nD E\r\n"),
            ("</html>\r\n    \r\n\t\r\n", "</html>\r\n"),
            ("\r\n \r\n\ta \r\n \r\n b\r\n", "\r\n\r\n a\r\n\r\n b\r\n"),
            (" \t \r\n", ""),
            ("", ""),
        ] {
            for size in 1..=body.len().max(1) {
                let mut hash = BodyHash::new(Canonicalization::Relaxed);
                body.as_bytes().chunks(size).for_each(|piece| hash.write(piece));
                let expected = ring::digest::digest(&SHA256, canonical.as_bytes());
                assert_eq!(hash.finish().as_ref(), expected.as_ref(), "{body:?} by {size}");
            }
        }
    }
}
