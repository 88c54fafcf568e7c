//! Converts 8-bit text to quoted-printable for a server without 8BITMIME (RFC 6152 section 3).
//!
//! As in Postfix, the text is converted line by line, and header fields stay as they are.

use std::mem::take;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use mxfleet_base::mime::{self, Content, Entity};

use super::{Text, TextError, TextSource};

/// The deepest nesting of multiparts that is converted, like `mime_nesting_limit` in Postfix.
const DEPTH_MAX: usize = 100;
/// The length from which a line is converted in pieces, so that it is never whole in memory.
const LINE_BYTES_MAX: usize = 64 << 10;
const ENCODING_FIELD: &str = "Content-Transfer-Encoding";

impl Text {
    /// Returns the text with its parts encoded in 7 bits, which breaks its DKIM signatures.
    pub(crate) fn in_seven_bits(self) -> Self {
        Self::Pieces(Box::new(Converted { text: self, converter: Some(Converter::default()) }))
    }
}

struct Converted {
    text: Text,
    /// `None` after the end of the text.
    converter: Option<Converter>,
}

impl TextSource for Converted {
    fn next_piece(&mut self) -> BoxFuture<'_, Result<Option<Bytes>, TextError>> {
        Box::pin(async {
            while let Some(converter) = &mut self.converter {
                let piece = match self.text.next().await? {
                    Some(piece) => converter.push(&piece),
                    None => self.converter.take().map(Converter::finish).unwrap_or_default(),
                };
                if !piece.is_empty() {
                    return Ok(Some(piece.into()));
                }
            }
            Ok(None)
        })
    }
}

/// What the next line belongs to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Place {
    #[default]
    MessageHeader,
    PartHeader,
    /// A body that stays as it is, or the text around the parts of a multipart.
    Verbatim,
    /// A body that is being encoded.
    Encoded,
}

/// A multipart that has begun and not ended.
struct Multipart {
    /// The beginning of its delimiter lines: two hyphens and the boundary.
    delimiter: String,
    media_type: String,
}

/// Converts a dot-stuffed text that arrives in pieces.
#[derive(Default)]
struct Converter {
    place: Place,
    open: Vec<Multipart>,
    /// The current header so far.
    header: Vec<u8>,
    /// The current line so far.
    line: Vec<u8>,
    /// Whether `line` continues a long line.
    is_continued: bool,
    out: Vec<u8>,
}

impl Converter {
    fn push(&mut self, piece: &[u8]) -> Vec<u8> {
        for part in piece.split_inclusive(|byte| *byte == b'\n') {
            self.line.extend_from_slice(part);
            let is_long = self.line.len() >= LINE_BYTES_MAX && !part.ends_with(b"\r");
            if part.ends_with(b"\n") || is_long {
                self.convert_line();
            }
        }
        take(&mut self.out)
    }

    fn finish(mut self) -> Vec<u8> {
        [take(&mut self.header), take(&mut self.line)].concat()
    }

    fn convert_line(&mut self) {
        let line = take(&mut self.line);
        let is_start = !std::mem::replace(&mut self.is_continued, !line.ends_with(b"\n"));
        let ends_part = |open: &Multipart| is_start && line.starts_with(open.delimiter.as_bytes());
        if let Some(depth) = self.open.iter().rposition(ends_part) {
            let is_last = line[self.open[depth].delimiter.len()..].starts_with(b"--");
            self.open.truncate(depth + usize::from(!is_last));
            self.place = if is_last { Place::Verbatim } else { Place::PartHeader };
            self.out.extend(take(&mut self.header).into_iter().chain(line));
            return;
        }
        match self.place {
            Place::MessageHeader | Place::PartHeader if is_start && line == b"\r\n" => {
                self.end_header();
            }
            Place::MessageHeader | Place::PartHeader => {
                self.header.extend(line);
                if self.header.len() > mime::BYTES_MAX {
                    self.out.append(&mut self.header);
                    self.place = Place::Verbatim;
                }
            }
            Place::Verbatim => self.out.extend(line),
            Place::Encoded => {
                let unstuffed = line.strip_prefix(b".").filter(|_| is_start);
                self.out.extend(encode(unstuffed.unwrap_or(&line)).bytes());
            }
        }
    }

    /// Writes the header with the encoding that its body is going to have.
    fn end_header(&mut self) {
        let header = take(&mut self.header);
        let complete = [&header[..], b"\r\n"].concat();
        let entity = Entity::parse(&complete);
        let content = entity.content();
        let is_eight_bit = matches!(content.encoding.as_deref(), Some("8bit" | "binary"));
        let is_message = self.place == Place::MessageHeader;
        self.place = self.begin_body(content, is_eight_bit);
        let encoding = match self.place {
            Place::Encoded => "quoted-printable",
            Place::MessageHeader | Place::Verbatim if is_eight_bit => "7bit",
            Place::MessageHeader | Place::PartHeader | Place::Verbatim => {
                return self.out.extend(complete);
            }
        };
        self.out.extend(without_encoding(&header));
        if is_message && entity.field_values("MIME-Version").next().is_none() {
            self.out.extend(b"MIME-Version: 1.0\r\n");
        }
        self.out.extend(format!("{ENCODING_FIELD}: {encoding}\r\n\r\n").bytes());
    }

    /// Returns what the first line of a body with this `content` belongs to.
    fn begin_body(&mut self, content: Content, is_eight_bit: bool) -> Place {
        let is_within = |kind| self.open.last().is_some_and(|open| open.media_type == kind);
        let is_in_digest = self.place == Place::PartHeader && is_within("multipart/digest");
        let default = if is_in_digest { "message/rfc822" } else { "text/plain" };
        let media_type = content.media_type.unwrap_or_else(|| default.to_owned());
        if !is_eight_bit && content.encoding.is_some_and(|name| name != "7bit") {
            return Place::Verbatim;
        }
        // Many programs send 8-bit text without saying so, so such parts are encoded, too. That
        // would only do harm to a signature, or to a report, which must not be encoded.
        let is_signed = self.open.iter().any(|open| open.media_type == "multipart/signed");
        let must_stay = is_signed || media_type.starts_with("message/");
        match content.boundary.filter(|_| media_type.starts_with("multipart/")) {
            Some(boundary) if self.open.len() < DEPTH_MAX => {
                self.open.push(Multipart { delimiter: format!("--{boundary}"), media_type });
                Place::Verbatim
            }
            Some(_) => Place::Verbatim,
            None if media_type == "message/rfc822" => Place::MessageHeader,
            None if is_eight_bit || !must_stay => Place::Encoded,
            None => Place::Verbatim,
        }
    }
}

/// Encodes a line, or a piece of one, as dot-stuffed lines.
fn encode(line: &[u8]) -> String {
    let soft_break = if line.ends_with(b"\n") { "" } else { "=\r\n" };
    let encoded = encodify::qp::BODY.encode(line) + soft_break;
    let lines = encoded.split_inclusive('\n').map(|line| match line.as_bytes() {
        // No line may become a delimiter, which would reveal a part that no filter has seen.
        [b'-', b'-', ..] => line.replacen('-', "=2D", 1),
        [b'.', ..] => format!(".{line}"),
        _ => line.to_owned(),
    });
    lines.collect()
}

fn without_encoding(header: &[u8]) -> Vec<u8> {
    let mut is_kept = true;
    let lines = header.split_inclusive(|byte| *byte == b'\n').filter(|line| {
        if !matches!(line.first(), Some(b' ' | b'\t')) {
            let name = line.split(|byte| *byte == b':').next().unwrap_or_default();
            is_kept = !name.trim_ascii().eq_ignore_ascii_case(ENCODING_FIELD.as_bytes());
        }
        is_kept
    });
    lines.flatten().copied().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn converted(text: &str) -> String {
        let text = text.replace('\n', "\r\n").replace("CTE", ENCODING_FIELD);
        let [whole, bytewise] = [text.len(), 1].map(|size| {
            let mut converter = Converter::default();
            let pieces = text.as_bytes().chunks(size);
            let start: Vec<u8> = pieces.flat_map(|piece| converter.push(piece)).collect();
            String::from_utf8([start, converter.finish()].concat()).unwrap()
        });
        assert!(whole == bytewise || text.len() > LINE_BYTES_MAX);
        bytewise.replace("\r\n", "\n").replace(ENCODING_FIELD, "CTE")
    }

    #[test]
    fn text_without_mime_fields_gets_them() {
        assert_eq!(
            converted("Subject: ü\n\n..ü= \n"),
            "Subject: ü\nMIME-Version: 1.0\nCTE: quoted-printable\n\n..=C3=BC=3D=20\n"
        );
        assert_eq!(converted("Subject: x\n"), "Subject: x\n");
    }

    #[test]
    fn each_part_that_may_have_eight_bits_is_encoded() {
        let text = "MIME-Version: 1.0\nContent-Type: multipart/mixed; boundary=a\nCTE: 8BIT\n\n=\n\
            --a\nCTE:\n 8bit (comment)\nA: 1\n\nü\n\
            --a\nCTE: base64\n\nQQ==\n\
            --a\nContent-Type: message/rfc822\nCTE: 8bit\n\nMIME-Version: 1.0\n\
            Content-Type: multipart/signed; boundary=b\n\n--b\n\n=\n--b--\n\
            --a\n\nü\n--a--\n=\n";
        let expected = text
            .replace("CTE: 8BIT", "CTE: 7bit")
            .replace("CTE: 8bit", "CTE: 7bit")
            .replace("CTE:\n 8bit (comment)\nA: 1\n", "A: 1\n")
            .replace("\n\nü", "\nCTE: quoted-printable\n\n=C3=BC");
        assert_eq!(converted(text), expected);
    }

    #[test]
    fn a_soft_break_begins_no_delimiter_and_ends_no_text() {
        let head = "MIME-Version: 1.0\nCTE: 8bit\n\n";
        for line in ["x".repeat(75) + "--a", "x".repeat(75) + &"-.".repeat(50_000), ".".repeat(77)]
        {
            let text = converted(&format!("{head}{line}\n")).replace('\n', "\r\n");
            let body = text.split_once("\r\n\r\n").unwrap().1;
            assert!(body.lines().all(|line| !line.starts_with("--") && line != "."));
            let body = format!("\r\n{body}").replace("\r\n.", "\r\n");
            let decoded = encodify::qp::BODY.decode(&body).unwrap();
            assert_eq!(decoded.trim_ascii(), line.strip_prefix('.').unwrap_or(&line).as_bytes());
        }
    }
}
