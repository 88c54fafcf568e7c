//! The part of a message that a bounce returns: all of it, or its header.

use memchr::memmem;

/// The size of the largest message that a bounce includes in full, rather than only its header.
pub(super) const FULL_BYTES_MAX: usize = 64 * 1024;
/// The maximum size of the original header that a DSN includes.
const HEADER_BYTES_MAX: usize = 32 * 1024;
/// The maximum length of a line without its CRLF (RFC 5322 section 2.1.1).
const LINE_BYTES_MAX: usize = 998;

/// Returns the message for inclusion in a bounce, if `text` has all `bytes` bytes of it, is small
/// enough, and has only valid lines.
pub(crate) fn full_message(text: &[u8], bytes: u64) -> Option<Vec<u8>> {
    let complete = usize::try_from(bytes).is_ok_and(|bytes| bytes <= text.len());
    let fits = text.len() <= FULL_BYTES_MAX && text.split(|b| *b == b'\n').all(is_clean_line);
    (complete && fits).then(|| {
        let mut text = text.to_vec();
        if !text.is_empty() && !text.ends_with(b"\r\n") {
            text.extend_from_slice(b"\r\n");
        }
        text
    })
}

/// Returns whether `line`, given without its LF, is short enough and free of NUL and bare CR.
fn is_clean_line(line: &[u8]) -> bool {
    let content = line.strip_suffix(b"\r").unwrap_or(line);
    content.len() <= LINE_BYTES_MAX && !content.iter().any(|b| matches!(b, 0 | b'\r'))
}

/// Returns the header of `text`, with control characters replaced and long lines truncated.
pub(crate) fn sanitized_header(text: &[u8]) -> Vec<u8> {
    let end = match memmem::find(text, b"\r\n\r\n") {
        Some(end) => end,
        None if text.starts_with(b"\r\n") => 0,
        None => text.len(),
    };
    let mut header = Vec::with_capacity(end.min(HEADER_BYTES_MAX) + 2);
    for line in text[..end].split(|b| *b == b'\n') {
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        let line = &line[..line.len().min(LINE_BYTES_MAX)];
        if header.len() + line.len() + 2 > HEADER_BYTES_MAX {
            break;
        }
        if !line.is_empty() {
            let printable =
                |b: &u8| if (*b < b' ' && *b != b'\t') || *b == 0x7f { b'?' } else { *b };
            header.extend(line.iter().map(printable));
            header.extend_from_slice(b"\r\n");
        }
    }
    header
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_message_comes_back_whole() {
        let text = b"Subject: x\r\n\r\n..y\r\n";
        assert_eq!(full_message(text, 19).as_deref(), Some(&text[..]));
        assert_eq!(full_message(b"a", 1).as_deref(), Some(&b"a\r\n"[..]));
        assert_eq!(full_message(text, 20), None);
        assert_eq!(full_message(&vec![b'\n'; FULL_BYTES_MAX + 1], 1), None);
    }

    #[test]
    fn invalid_lines_are_not_returned() {
        for bad in [&b"a\0b\r\n"[..], b"a\rb\r\n", &vec![b'x'; 999]] {
            assert_eq!(full_message(bad, 1), None);
        }
    }

    #[test]
    fn a_header_is_cut_at_its_end_and_made_printable() {
        assert_eq!(sanitized_header(b"A: b\r\n\tc\r\n\r\nbody\r\n"), b"A: b\r\n\tc\r\n");
        assert_eq!(sanitized_header(b"A: b\0\x1b\r\n"), b"A: b??\r\n");
        assert_eq!(sanitized_header(b"\r\nbody"), b"");
        let long = [b"A: ".to_vec(), vec![b'x'; 5000], b"\r\nB: c\r\n".to_vec()].concat();
        assert_eq!(sanitized_header(&long).len(), 998 + 2 + 6);
        let endless = b"A: b\r\n".repeat(100_000);
        assert!(sanitized_header(&endless).len() <= HEADER_BYTES_MAX);
    }
}
