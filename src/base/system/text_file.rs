//! Reads text files that other programs have written, also on Windows.

use std::io;
use std::path::Path;

/// Reads a text file like [`decode`].
///
/// # Errors
///
/// Fails if the file cannot be read or decoded.
pub fn read(path: &Path) -> io::Result<String> {
    decode(&std::fs::read(path)?)
}

/// Decodes UTF-8, or the encoding that a byte order mark names.
///
/// # Errors
///
/// Returns `InvalidData` with the first line that is invalid in that encoding.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let (text, encoding, has_errors) = encoding_rs::UTF_8.decode(bytes);
    // No text has a NUL, but a spreadsheet or UTF-16 without its mark does.
    let invalid = if has_errors { char::REPLACEMENT_CHARACTER } else { '\0' };
    let Some(at) = text.find(invalid) else { return Ok(text.into()) };
    let line = 1 + text[..at].matches('\n').count();
    let why = format!("line {line} is not valid {}; save the file as UTF-8", encoding.name());
    Err(io::Error::new(io::ErrorKind::InvalidData, why))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_of_windows_programs_are_read() {
        let marked = "\u{feff}jane\r\nj\u{fc}rgen\r\n";
        let utf16 = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect();
        for bytes in [marked.into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            let bytes: Vec<u8> = bytes;
            assert_eq!(decode(&bytes).unwrap(), "jane\r\nj\u{fc}rgen\r\n");
        }
        assert_eq!(decode(b"").unwrap(), "");
    }

    #[test]
    fn other_encodings_are_named_with_the_line() {
        for (bytes, why) in [
            (&b"jane\r\nj\xfcrgen\r\n"[..], "line 2 is not valid UTF-8"),
            (b"j\0a\0", "line 1 is not valid UTF-8"),
            (b"\xff\xfej", "line 1 is not valid UTF-16"),
        ] {
            assert!(decode(bytes).unwrap_err().to_string().starts_with(why), "{why}");
        }
    }
}
