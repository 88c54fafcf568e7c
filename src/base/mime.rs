//! Parses the header fields and the text of untrusted messages (RFC 2045, RFC 2046), without any
//! I/O.
//!
//! **Invariant:** only this file uses `mail-parser`, and only for one header, field or body at a
//! time, because its parser for whole messages recurses into attached messages without a limit.
//! This module never opens attached messages, and never looks for parts in decoded content. Input
//! that exceeds a limit, or causes a panic, stays unparsed.

use std::borrow::Cow;
use std::ops::Range;

use mail_parser::decoders::charsets::map::charset_decoder;
use mail_parser::decoders::html::html_to_text;
use mail_parser::parsers::MessageStream;
use mail_parser::{ContentType, HeaderValue, MessageParser};
use memchr::memmem;
use mxfleet_util::panics::contain;

/// How much of a message is parsed. The content that matters is at the beginning.
pub const BYTES_MAX: usize = 512 << 10;
/// The maximum nesting depth of multiparts. Each level scans the message once; genuine mail has up
/// to four.
const DEPTH_MAX: usize = 8;
/// The maximum number of MIME parts that are read, at all nesting levels together.
const PARTS_MAX: usize = 64;
/// The maximum length of a Content-Type field, since parsing its parameters takes quadratic time
/// (RFC 2231 section 3).
const CONTENT_TYPE_BYTES_MAX: usize = 4096;
/// The maximum number of encoded words (RFC 2047) that are decoded in one field. Each costs a scan
/// of the field for its end.
const ENCODED_WORDS_MAX: usize = 32;

/// A message or one of its parts: a header and a body.
#[derive(Debug)]
pub struct Entity<'a> {
    bytes: &'a [u8],
    /// The name of each header field, and the range of its value in `bytes`.
    fields: Vec<(mail_parser::HeaderName<'a>, Range<usize>)>,
    body: &'a [u8],
}

/// The decoded text of a message, without that of attached messages.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Text {
    /// The human-readable parts of the message. HTML is converted if there is no plain text.
    pub plain: String,
    /// The content of the `message/delivery-status` parts (RFC 3464 section 2.1).
    pub status: String,
}

impl<'a> Entity<'a> {
    /// Splits a message into its header fields and body. Field values are parsed only when they are
    /// needed.
    pub fn parse(bytes: &'a [u8]) -> Self {
        let bytes = &bytes[..bytes.len().min(BYTES_MAX)];
        let split = || {
            let (mut stream, mut found) = (MessageStream::new(bytes), Vec::new());
            // One field must be named explicitly, or the parser would disregard
            // `default_header_ignore`.
            let parser = MessageParser::new().ignore_header("From").default_header_ignore();
            stream.parse_headers(&parser, &mut found);
            let place = |one: mail_parser::Header<'a>| {
                (one.name, one.offset_start as usize..one.offset_end as usize)
            };
            (found.into_iter().map(place).collect(), &bytes[stream.offset()..])
        };
        let (fields, body) = contain(split).unwrap_or_default();
        Self { bytes, fields, body }
    }

    /// Returns the undecoded values of the header fields with this name.
    pub fn field_values(&self, name: &str) -> impl Iterator<Item = String> {
        self.raw(name).map(|value| String::from_utf8_lossy(value.trim_ascii()).into_owned())
    }

    /// Returns the decoded Subject field (RFC 2047).
    pub fn subject(&self) -> Option<String> {
        Some(
            parse_field(self.raw("Subject").last()?, |field| field.parse_unstructured())
                .into_text()?
                .into(),
        )
    }

    /// Returns the addresses in the header fields with this name. A mailbox that has only a display
    /// name yields an empty string.
    pub fn addresses(&self, name: &str) -> impl Iterator<Item = Cow<'a, str>> {
        let fields = self.raw(name).map(|value| parse_field(value, |field| field.parse_address()));
        let mailboxes =
            fields.filter_map(HeaderValue::into_address).flat_map(|all| all.into_list());
        mailboxes.map(|mailbox| mailbox.address.unwrap_or_default())
    }

    /// Returns the decoded text of the entity's parts, each followed by an empty line.
    pub fn text(&self) -> Text {
        let collect = || {
            let mut found = TextCollector::default();
            self.collect(0, &mut found);
            if let Some(html) = found.html.filter(|_| found.text.plain.trim().is_empty()) {
                found.text.plain = html_to_text(&html);
            }
            found.text
        };
        contain(collect).unwrap_or_default()
    }

    fn collect(&self, depth: usize, found: &mut TextCollector) {
        let kind = self.content_type();
        let parameter = |name| kind.as_ref()?.attribute(name);
        let name = kind.as_ref().map(|kind| (kind.ctype(), kind.subtype().unwrap_or("plain")));
        let target = match name.unwrap_or(("text", "plain")) {
            ("multipart", "digest") => return, // its parts are messages
            ("multipart", _) => {
                match parameter("boundary").and_then(|at| split_multipart(self.body, at)) {
                    Some(parts) => return found.visit(parts, depth + 1),
                    None => &mut found.text.plain, // its boundary is lost
                }
            }
            (_, "plain") => &mut found.text.plain,
            (_, "delivery-status" | "global-delivery-status") => &mut found.text.status,
            ("text", "html") if found.html.is_none() => found.html.insert(String::new()),
            _ => return,
        };
        let body = self.decoded_body();
        match parameter("charset").and_then(|name| charset_decoder(name.as_bytes())) {
            Some(decode) => target.push_str(&decode(&body)),
            None => target.push_str(&String::from_utf8_lossy(&body)),
        }
        target.push_str("\n\n");
    }

    /// Decodes a base64 or quoted-printable body. A body that cannot be decoded is returned
    /// unchanged.
    fn decoded_body(&self) -> Cow<'a, [u8]> {
        let encoding = self.field_values("Content-Transfer-Encoding").last().unwrap_or_default();
        let mut stream = MessageStream::new(self.body);
        let (end, decoded) = match encoding.to_ascii_lowercase().as_str() {
            "base64" => stream.decode_base64_mime(b""),
            "quoted-printable" => stream.decode_quoted_printable_mime(b""),
            _ => return self.body.into(),
        };
        if end == usize::MAX { self.body.into() } else { decoded }
    }

    fn content_type(&self) -> Option<ContentType<'a>> {
        let value = self
            .raw("Content-Type")
            .last()
            .filter(|value| value.len() <= CONTENT_TYPE_BYTES_MAX)?;
        parse_field(value, |field| field.parse_content_type()).into_content_type()
    }

    fn raw(&self, name: &str) -> impl Iterator<Item = &'a [u8]> {
        let named =
            self.fields.iter().filter(move |(own, _)| own.as_str().eq_ignore_ascii_case(name));
        named.filter_map(|(_, place)| self.bytes.get(place.clone()))
    }
}

#[derive(Default)]
struct TextCollector {
    text: Text,
    html: Option<String>,
    parts: usize,
}

impl TextCollector {
    fn visit(&mut self, parts: Vec<&[u8]>, depth: usize) {
        for part in parts {
            self.parts += 1;
            if depth <= DEPTH_MAX && self.parts <= PARTS_MAX {
                Entity::parse(part).collect(depth, self);
            }
        }
    }
}

/// Decodes the encoded words (RFC 2047) in a field value. Returns `None` if there are none.
pub(crate) fn decode_words(value: &[u8]) -> Option<String> {
    memmem::find(value, b"=?")?;
    let line = [value, b"\n"].concat();
    Some(parse_field(&line, |field| field.parse_unstructured()).into_text()?.into())
}

/// Parses a field value with `parse`, and contains any panic. Encoded words beyond
/// `ENCODED_WORDS_MAX` become plain text, so that they cannot hide an address that follows them.
fn parse_field(
    value: &[u8],
    parse: for<'a> fn(&mut MessageStream<'a>) -> HeaderValue<'a>,
) -> HeaderValue<'static> {
    let mut bounded = Cow::Borrowed(value);
    for at in memmem::find_iter(value, "=?").skip(ENCODED_WORDS_MAX) {
        bounded.to_mut()[at + 1] = b'_';
    }
    contain(|| parse(&mut MessageStream::new(&bounded)).into_owned()).unwrap_or_default()
}

/// Splits a multipart body into its first `PARTS_MAX` parts (RFC 2046 section 5.1.1). Returns
/// `None` if the boundary does not occur.
fn split_multipart<'a>(body: &'a [u8], boundary: &str) -> Option<Vec<&'a [u8]>> {
    let delimiter = format!("--{boundary}");
    let after = |at: usize| &body[at + delimiter.len()..];
    let is_last = |at: usize| after(at).starts_with(b"--");
    // A prefix match is not enough, because the boundary of a nested multipart may begin with this
    // boundary.
    let is_whole =
        |at: &usize| is_last(*at) || after(*at).first().is_none_or(u8::is_ascii_whitespace);
    let mut places = memmem::find_iter(body, &delimiter).filter(is_whole);
    let (mut start, mut parts) = (places.next()?, Vec::new());
    while parts.len() < PARTS_MAX && start < body.len() && !is_last(start) {
        let end = places.next().unwrap_or(body.len());
        parts.extend(body[start..end].splitn(2, |byte| *byte == b'\n').nth(1));
        start = end;
    }
    Some(parts)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plain(message: &str) -> String {
        Entity::parse(message.as_bytes()).text().plain.trim().to_owned()
    }

    fn multipart(boundary: usize, parts: &[&str]) -> String {
        let parts: String = parts.iter().map(|part| format!("--{boundary}\n{part}\n")).collect();
        format!("Content-Type: multipart/mixed; boundary={boundary}\n\n{parts}--{boundary}--\n")
    }

    #[test]
    fn an_attached_message_is_not_opened_whatever_its_encoding() {
        let deep = "Content-Type:message/rfc822\n\n".repeat(12_000) + "\ninner";
        let encoded = format!(
            "Content-Type: message/rfc822\nContent-Transfer-Encoding: base64\n\n{}",
            data_encoding::BASE64_MIME.encode(deep.as_bytes())
        );
        for attached in [&deep, &encoded] {
            assert_eq!(plain(&multipart(1, &[attached, "\nouter"])), "outer");
        }
    }

    #[test]
    fn parts_beyond_the_limits_stay_unparsed() {
        let nested = |depth| (0..depth).fold("\nx".to_owned(), |inner, n| multipart(n, &[&inner]));
        assert_eq!(plain(&nested(DEPTH_MAX)), "x");
        assert_eq!(plain(&nested(DEPTH_MAX + 1)), "");
        assert_eq!(plain(&multipart(1, &["\nx"; 10_000])).matches('x').count(), PARTS_MAX);
    }

    #[test]
    fn encoded_words_beyond_the_limit_stay_encoded_and_hide_no_address() {
        let (words, unended) = ("=?utf-8?q?=41?= ".repeat(100), "=?aa?q? ".repeat(60_000));
        let header = format!("Subject: {words}\nFrom: {unended} <eve@bad.test>\n\n");
        let message = Entity::parse(header.as_bytes());
        assert_eq!(message.subject().unwrap().matches('A').count(), ENCODED_WORDS_MAX);
        assert!(message.addresses("From").eq(["eve@bad.test"]));
    }

    #[test]
    fn html_in_another_charset_is_read_only_without_plain_text() {
        let html = "Content-Type: text/html; charset=iso-8859-1\n\
                    Content-Transfer-Encoding: Quoted-Printable\n\n<b>gr=FCn</b>";
        assert_eq!(plain(&multipart(1, &[html])), "grün");
        assert_eq!(plain(&multipart(1, &[html, &multipart(12, &["\nplain"])])), "plain");
    }
}
