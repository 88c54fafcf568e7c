//! Hashes a message body in its canonical form for DKIM (RFC 6376 sections 3.4.3 and 3.4.4).

use aws_lc_rs::digest::{Context, Digest, SHA256};
use mail_auth::dkim::Canonicalization;
use memchr::memchr2;

/// How much canonical text is collected before it is hashed.
const BUFFER_BYTES_MAX: usize = 64 << 10;

/// The running hash of the part of a message body that has arrived.
pub(super) struct BodyHash {
    pub(super) form: Canonicalization,
    hash: Context,
    /// Both forms ignore empty lines at the end of the body, so line ends are held back until
    /// content follows.
    line_ends: usize,
    /// The relaxed form ignores white space at the end of a line, so that is held back, too.
    has_blank: bool,
    has_content: bool,
}

impl BodyHash {
    /// Starts a hash of the whole body. The length tag `l=` is ignored, because it would let
    /// anybody add text below the signed part.
    pub(super) fn new(form: Canonicalization) -> Self {
        let hash = Context::new(&SHA256);
        Self { form, hash, line_ends: 0, has_blank: false, has_content: false }
    }

    pub(super) fn write(&mut self, mut text: &[u8]) {
        // One call of the hash function is much faster than one for each word.
        let mut canonical = Vec::with_capacity(text.len());
        while let Some(end) = memchr2(b'\r', b'\n', text) {
            self.add_to_line(&text[..end], &mut canonical);
            self.line_ends += usize::from(text[end] == b'\n');
            self.has_blank = false;
            text = &text[end + 1..];
        }
        self.add_to_line(text, &mut canonical);
        self.hash.update(&canonical);
    }

    fn add_to_line(&mut self, mut text: &[u8], canonical: &mut Vec<u8>) {
        while self.form == Canonicalization::Relaxed
            && let Some(end) = memchr2(b' ', b'\t', text)
        {
            self.add_content(&text[..end], canonical);
            self.has_blank = true;
            text = &text[end + 1..];
        }
        self.add_content(text, canonical);
    }

    fn add_content(&mut self, content: &[u8], canonical: &mut Vec<u8>) {
        if content.is_empty() {
            return;
        }
        for _ in 0..std::mem::take(&mut self.line_ends) {
            canonical.extend_from_slice(b"\r\n");
            // The empty lines of earlier pieces can be as long as a whole message.
            if canonical.len() >= BUFFER_BYTES_MAX {
                self.hash.update(canonical);
                canonical.clear();
            }
        }
        if std::mem::take(&mut self.has_blank) {
            canonical.push(b' ');
        }
        canonical.extend_from_slice(content);
        self.has_content = true;
    }

    pub(super) fn finish(mut self) -> Digest {
        // An empty body is one line end in the simple form, and nothing in the relaxed form.
        if self.has_content || self.form == Canonicalization::Simple {
            self.hash.update(b"\r\n");
        }
        self.hash.finish()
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
    fn the_canonical_forms_do_not_depend_on_the_pieces() {
        for (body, relaxed, simple) in [
            (" C \r\nD \t E\r\n\r\n\r\n", " C\r\nD E\r\n", " C \r\nD \t E\r\n"),
            ("</html>\r\n    \r\n\t\r\n", "</html>\r\n", "</html>\r\n    \r\n\t\r\n"),
            (
                "\r\n \r\n\ta \r\n \r\n b",
                "\r\n\r\n a\r\n\r\n b\r\n",
                "\r\n \r\n\ta \r\n \r\n b\r\n",
            ),
            (" \t \r\n", "", " \t \r\n"),
            ("\r\n\r\n", "", "\r\n"),
            ("", "", "\r\n"),
        ] {
            for size in 1..=body.len().max(1) {
                assert_hash(Canonicalization::Relaxed, body, size, relaxed);
                assert_hash(Canonicalization::Simple, body, size, simple);
            }
        }
    }

    #[test]
    fn more_empty_lines_than_the_buffer_holds_are_all_hashed() {
        let body = format!("a{}b\r\n", "\r\n".repeat(BUFFER_BYTES_MAX));
        assert_hash(Canonicalization::Relaxed, &body, 4096, &body);
    }

    fn assert_hash(form: Canonicalization, body: &str, size: usize, canonical: &str) {
        let mut hash = BodyHash::new(form);
        body.as_bytes().chunks(size).for_each(|piece| hash.write(piece));
        let expected = aws_lc_rs::digest::digest(&SHA256, canonical.as_bytes());
        assert_eq!(hash.finish().as_ref(), expected.as_ref(), "{form:?}: {body:?} by {size}");
    }
}
