//! Hashes a message body in its canonical form for DKIM (RFC 6376 sections 3.4.3 and 3.4.4).

use aws_lc_rs::digest::{Context, Digest, SHA256};
use mail_auth::dkim::Canonicalization;
use memchr::{memchr_iter, memchr2_iter};

/// How much canonical text is collected before it is hashed. Longer text, such as an attachment, is
/// hashed where it is.
const BUFFER_BYTES_MAX: usize = 2048;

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

    /// Adds a piece of the body, in which CR and LF occur only as line ends.
    pub(super) fn write(&mut self, text: &[u8]) {
        // One call of the hash function is much faster than one for each word.
        let (mut canonical, mut start) = (Vec::new(), 0);
        if self.form == Canonicalization::Relaxed {
            for at in memchr2_iter(b' ', b'\t', text).filter(|at| !is_lone_space(text, *at)) {
                self.add_lines(&text[start..at], &mut canonical);
                (self.has_blank, start) = (true, at + 1);
            }
        }
        self.add_lines(&text[start..], &mut canonical);
        self.hash.update(&canonical);
    }

    /// Adds text that is canonical already, except that its last line ends may be those of the body.
    fn add_lines(&mut self, text: &[u8], canonical: &mut Vec<u8>) {
        let is_content = |byte: &u8| !matches!(byte, b'\r' | b'\n');
        let start = text.iter().position(is_content).unwrap_or(text.len());
        let end = text.iter().rposition(is_content).map_or(start, |last| last + 1);
        self.hold_back(&text[..start]);
        self.add_content(&text[start..end], canonical);
        self.hold_back(&text[end..]);
    }

    fn hold_back(&mut self, line_ends: &[u8]) {
        if !line_ends.is_empty() {
            self.line_ends += memchr_iter(b'\n', line_ends).count();
            self.has_blank = false;
        }
    }

    fn add_content(&mut self, content: &[u8], canonical: &mut Vec<u8>) {
        if content.is_empty() {
            return;
        }
        for _ in 0..std::mem::take(&mut self.line_ends) {
            self.add(b"\r\n", canonical);
        }
        if std::mem::take(&mut self.has_blank) {
            self.add(b" ", canonical);
        }
        self.add(content, canonical);
        self.has_content = true;
    }

    fn add(&mut self, text: &[u8], canonical: &mut Vec<u8>) {
        if canonical.len() + text.len() <= BUFFER_BYTES_MAX {
            return canonical.extend_from_slice(text);
        }
        self.hash.update(canonical);
        canonical.clear();
        self.hash.update(text);
    }

    pub(super) fn finish(mut self) -> Digest {
        // An empty body is one line end in the simple form, and nothing in the relaxed form.
        if self.has_content || self.form == Canonicalization::Simple {
            self.hash.update(b"\r\n");
        }
        self.hash.finish()
    }
}

/// Returns whether `text` has a space at `at` that the relaxed form leaves as it is.
fn is_lone_space(text: &[u8], at: usize) -> bool {
    let around = at.checked_sub(1).and_then(|before| text.get(before..at + 2));
    matches!(around, Some(&[before, b' ', after])
        if !matches!(before, b' ' | b'\t') && !matches!(after, b' ' | b'\t' | b'\r' | b'\n'))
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

    proptest::proptest! {
        #[test]
        fn random_bodies_have_the_relaxed_form_of_the_rfc(
            body in "(a|b{700}|[ \t]|\r\n){0,30}",
            size in 1..5000_usize,
        ) {
            let relax = |line: &str| {
                let words = Vec::from_iter(line.split([' ', '\t']).filter(|it| !it.is_empty()));
                let indent = if line.starts_with([' ', '\t']) && !words.is_empty() { " " } else { "" };
                format!("{indent}{}\r\n", words.join(" "))
            };
            let lines: String = body.split("\r\n").map(relax).collect();
            let lines = lines.trim_end();
            let expected = if lines.is_empty() { String::new() } else { format!("{lines}\r\n") };
            for size in [size, size % 7 + 1] {
                assert_hash(Canonicalization::Relaxed, &body, size, &expected);
            }
        }
    }

    fn assert_hash(form: Canonicalization, body: &str, size: usize, canonical: &str) {
        let mut hash = BodyHash::new(form);
        body.as_bytes().chunks(size).for_each(|piece| hash.write(piece));
        let expected = aws_lc_rs::digest::digest(&SHA256, canonical.as_bytes());
        assert_eq!(hash.finish().as_ref(), expected.as_ref(), "{form:?}: {body:?} by {size}");
    }
}
