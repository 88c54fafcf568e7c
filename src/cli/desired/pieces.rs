//! Parses a large TOML file in pieces, because the syntax tree takes twenty times as much memory as
//! the text.

use toml_edit::{Document, TomlError};

/// The minimum size of a piece. The file is split at the next section header after this many bytes.
const PIECE_BYTES: usize = 1 << 20;

/// Parses `text` piece by piece, and yields each piece with its byte offset. Every piece but the
/// first begins with a section header. An error covers the rest of the file, and is the last item.
pub(super) fn parse_in_pieces(
    text: &str,
) -> impl Iterator<Item = (usize, Result<Document<&str>, TomlError>)> {
    let mut next = Some(0);
    std::iter::from_fn(move || {
        let (offset, mut bytes) = (next.take()?, PIECE_BYTES);
        let rest = &text[offset..];
        loop {
            let tail = rest.as_bytes().get(bytes..).unwrap_or_default();
            let end = memchr::memmem::find(tail, b"\n[").map_or(rest.len(), |at| bytes + at + 1);
            match Document::parse(&rest[..end]) {
                parsed if end == rest.len() => return Some((offset, parsed)),
                Ok(document) => {
                    next = Some(offset + end);
                    return Some((offset, Ok(document)));
                }
                // The `[` at the split may be inside a string or a list, so try again with a larger
                // piece.
                Err(_) => bytes = 2 * end,
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_cut_only_before_sections() {
        let lines = "[no section]\n".repeat(PIECE_BYTES / 10);
        let section =
            |n| format!("[a.k{n}]\nt = \"\"\"\n{lines}\"\"\"\n#{}\n", " ".repeat(2 * PIECE_BYTES));
        let text: String = (0..3).map(section).collect();
        let keys = |(_, piece): (usize, Result<Document<&str>, _>)| {
            piece.unwrap()["a"].as_table().unwrap().len()
        };
        assert_eq!(parse_in_pieces(&text).map(keys).collect::<Vec<_>>(), [1, 1, 1]);
        let (offset, error) = parse_in_pieces(&(text.clone() + "="))
            .last()
            .map(|(at, it)| (at, it.unwrap_err()))
            .unwrap();
        assert_eq!(offset + error.span().unwrap().start, text.len());
    }
}
