//! Reads text files that other programs have written, also on Windows.

use std::io;
use std::path::Path;

/// The character encoding that was detected in a text file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Encoding {
    /// The file is in UTF-8, with or without a byte order mark.
    Utf8,
    /// The file is in UTF-16, which PowerShell writes.
    Utf16,
}

/// Reads a text file in UTF-8 or UTF-16.
///
/// # Errors
///
/// Fails if the file cannot be read, or with `InvalidData` if it is not valid in the detected
/// encoding.
pub fn read(path: &Path) -> io::Result<String> {
    decode(&std::fs::read(path)?).map(|(text, _)| text)
}

/// Detects the encoding of `bytes`, and returns the decoded text without its byte order mark.
///
/// # Errors
///
/// Returns `InvalidData` if the bytes are not valid in the detected encoding. For UTF-8, the
/// message names the first invalid line.
pub fn decode(bytes: &[u8]) -> io::Result<(String, Encoding)> {
    // Without a byte order mark, the zero byte of the first character shows the UTF-16 byte order.
    let (text, encoding) = match bytes {
        [0xff, 0xfe, ..] | [_, 0, ..] => (String::from_utf16le(bytes).ok(), Encoding::Utf16),
        [0xfe, 0xff, ..] | [0, ..] => (String::from_utf16be(bytes).ok(), Encoding::Utf16),
        _ => (std::str::from_utf8(bytes).ok().map(str::to_owned), Encoding::Utf8),
    };
    let Some(text) = text else {
        let valid = std::str::from_utf8(bytes).map_or_else(|error| error.valid_up_to(), str::len);
        let line = 1 + bytes.iter().take(valid).filter(|byte| **byte == b'\n').count();
        let why = match encoding {
            Encoding::Utf8 => format!("line {line} is not valid UTF-8; save the file as UTF-8"),
            Encoding::Utf16 => "it is not valid UTF-16; save the file as UTF-8".to_owned(),
        };
        return Err(io::Error::new(io::ErrorKind::InvalidData, why));
    };
    Ok((text.strip_prefix('\u{feff}').map_or(text.clone(), str::to_owned), encoding))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_of_windows_programs_are_read() {
        let text = "jane\r\nj\u{fc}rgen\r\n";
        let utf16 = |bytes: fn(u16) -> [u8; 2], mark: &str| {
            format!("{mark}{text}").encode_utf16().flat_map(bytes).collect::<Vec<_>>()
        };
        for (bytes, encoding) in [
            (text.as_bytes().to_vec(), Encoding::Utf8),
            (format!("\u{feff}{text}").into_bytes(), Encoding::Utf8),
            (utf16(u16::to_le_bytes, "\u{feff}"), Encoding::Utf16),
            (utf16(u16::to_be_bytes, "\u{feff}"), Encoding::Utf16),
            (utf16(u16::to_le_bytes, ""), Encoding::Utf16),
            (utf16(u16::to_be_bytes, ""), Encoding::Utf16),
        ] {
            assert_eq!(decode(&bytes).unwrap(), (text.to_owned(), encoding));
        }
        assert_eq!(decode(b"").unwrap().0, "");
    }

    #[test]
    fn other_encodings_are_named_with_the_line() {
        let error = decode(b"jane\r\nj\xfcrgen\r\n").unwrap_err();
        assert!(error.to_string().contains("line 2 is not valid UTF-8"), "{error}");
        assert!(decode(b"\xff\xfej").unwrap_err().to_string().contains("UTF-16"));
    }
}
