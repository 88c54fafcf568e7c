//! Splits a client's input into command lines, with bounded memory. The result does not depend on
//! how the input arrives.

use memchr::memchr;

/// The first byte of a TLS record that starts a handshake.
const TLS_HANDSHAKE: u8 = 0x16;

/// What the line reader has found at the start of a client's input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Framed {
    /// The input begins with a complete line of this length, including its CRLF or bare LF.
    Line(usize),
    /// The line is incomplete, so more input is needed.
    More {
        /// The number of bytes to drop from the input, which is 0 unless the line is already too
        /// long.
        discard: usize,
    },
    /// An overlong line has ended, and the caller must drop this number of bytes.
    TooLong(usize),
    /// The line is too long even to be discarded, so the connection must be closed.
    Endless,
    /// The client has begun a TLS handshake where a command was expected.
    TlsHello,
}

/// Finds the command lines in a client's input, and skips overlong lines.
#[derive(Debug, Clone, Default)]
pub struct LineReader {
    /// Bytes of the current line that were dropped.
    discarded: u64,
}

impl LineReader {
    /// Finds the first line of `input`, which may have `bytes_max` bytes including CRLF. Longer
    /// lines are dropped while they arrive, up to `discard_max` bytes.
    pub fn next(&mut self, input: &[u8], bytes_max: usize, discard_max: u64) -> Framed {
        if self.discarded == 0 && input.first() == Some(&TLS_HANDSHAKE) {
            return Framed::TlsHello;
        }
        let end = memchr(b'\n', input);
        let bytes = end.map_or(input.len(), |end| end + 1);
        let so_far = self.discarded.saturating_add(bytes as u64);
        if so_far > discard_max.max(bytes_max as u64) {
            return Framed::Endless;
        }
        let too_long = so_far > bytes_max as u64;
        match end {
            Some(_) if too_long => {
                self.discarded = 0;
                Framed::TooLong(bytes)
            }
            Some(_) => Framed::Line(bytes),
            None if too_long => {
                self.discarded = so_far;
                Framed::More { discard: bytes }
            }
            None => Framed::More { discard: 0 },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The result for `input` that arrives in pieces of `size` bytes.
    fn frames(input: &[u8], size: usize) -> Vec<Framed> {
        let (mut reader, mut buffer, mut found) = (LineReader::default(), Vec::new(), Vec::new());
        for piece in input.chunks(size) {
            buffer.extend_from_slice(piece);
            loop {
                let framed = reader.next(&buffer, 16, 64);
                match framed {
                    Framed::Line(bytes) | Framed::TooLong(bytes) => {
                        buffer.drain(..bytes);
                        // The size of the last part of a long line depends on the pieces.
                        let long = matches!(framed, Framed::TooLong(_));
                        found.push(if long { Framed::TooLong(0) } else { framed });
                    }
                    Framed::More { discard } => {
                        buffer.drain(..discard);
                        break;
                    }
                    Framed::Endless | Framed::TlsHello => {
                        found.push(framed);
                        return found;
                    }
                }
            }
        }
        found
    }

    #[test]
    fn lines_do_not_depend_on_how_the_input_arrives() {
        let long = "x".repeat(40);
        let endless = "x".repeat(100);
        let cases = [
            "NOOP\r\nQUIT\r\n",
            &format!("{long}\r\nNOOP\r\n"),
            &format!("{long}\r\r\nNOOP\r\n"),
            &format!("NOOP\r\n{endless}"),
            "NOOP\r\nNOOP\nQUIT\r\n",
            &format!("{long}\nQUIT\r\n"),
            "\r\n\r\n",
            "\n",
            "12345678901234\r\n123456789012345\r\nx\r\n",
        ];
        for text in cases {
            let whole = frames(text.as_bytes(), 1000);
            for size in 1..text.len() {
                assert_eq!(frames(text.as_bytes(), size), whole, "{text:?} in pieces of {size}");
            }
        }
    }

    #[test]
    fn a_line_that_is_too_long_is_one_event() {
        let text = format!("{}\r\nNOOP\r\n", "x".repeat(40));
        assert_eq!(frames(text.as_bytes(), 7), [Framed::TooLong(0), Framed::Line(6)]);
    }

    #[test]
    fn only_lf_ends_a_line() {
        assert_eq!(frames(b"NOOP\n", 100), [Framed::Line(5)]);
        assert_eq!(frames(b"NO\rOP\r\n", 100), [Framed::Line(7)]);
        assert_eq!(frames(&[0x16, 3, 1, 0], 100), [Framed::TlsHello]);
    }
}
