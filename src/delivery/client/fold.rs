//! Folds lines that are too long for a server, as Postfix does: with CRLF and a space.

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::{Text, TextError, TextSource};

/// The longest line without its CRLF (RFC 5321 section 4.5.3.1.6).
const LINE_BYTES_MAX: usize = 998;
/// The bytes that break a long line. The space continues a header field, and keeps a dot from
/// beginning a line.
const FOLD: &[u8] = b"\r\n ";

impl Text {
    /// Returns the text with its long lines folded, which breaks its DKIM signatures.
    pub(crate) fn folded(self) -> Self {
        Self::Pieces(Box::new(Folded { text: self, column: 0 }))
    }
}

struct Folded {
    text: Text,
    column: usize,
}

impl TextSource for Folded {
    fn next_piece(&mut self) -> BoxFuture<'_, Result<Option<Bytes>, TextError>> {
        Box::pin(async {
            Ok(self.text.next().await?.map(|piece| fold(&piece, &mut self.column).into()))
        })
    }
}

/// Folds the long lines in a piece of text. `column` counts the bytes of the current line across
/// pieces.
fn fold(piece: &[u8], column: &mut usize) -> Vec<u8> {
    let mut folded = Vec::with_capacity(piece.len());
    for byte in piece.iter().copied() {
        // The first byte of a UTF-8 character shows the character's length, so the line can be
        // folded before the character instead of inside it.
        let width = match byte.leading_ones() {
            length @ 2..=4 => length as usize,
            _ => 1,
        };
        if matches!(byte, b'\r' | b'\n') {
            *column = 0;
        } else if *column + width > LINE_BYTES_MAX {
            folded.extend_from_slice(FOLD);
            *column = 2;
        } else {
            *column += 1;
        }
        folded.push(byte);
    }
    folded
}

#[cfg(test)]
mod tests {
    use super::*;

    fn folded(text: &str, piece_bytes: usize) -> String {
        let mut column = 0;
        let pieces = text.as_bytes().chunks(piece_bytes);
        String::from_utf8(pieces.flat_map(|piece| fold(piece, &mut column)).collect()).unwrap()
    }

    #[test]
    fn only_lines_beyond_the_limit_are_folded_and_no_character_is_split() {
        let (full, almost) = ("x".repeat(998), "x".repeat(997));
        for (text, expected) in [
            (format!("{full}\r\n{full}\r\n"), format!("{full}\r\n{full}\r\n")),
            (format!("{full}.\r\n"), format!("{full}\r\n .\r\n")),
            (format!("{full}{full}\r\n"), format!("{full}\r\n {almost}\r\n x\r\n")),
            (format!("{almost}ü\r\n"), format!("{almost}\r\n ü\r\n")),
        ] {
            for piece_bytes in [1, 998, 999, 10_000] {
                assert_eq!(folded(&text, piece_bytes), expected);
            }
        }
    }
}
