//! Parses the header fields and the text of untrusted messages (RFC 2045, RFC 2046), without any
//! I/O.
//!
//! **Invariant:** only this file uses `mail-parser`, so that its limits apply to all mail. Input
//! that exceeds a limit, or causes a panic, stays unparsed.

use mail_parser::{
    Charset, HeaderForm, Message, MessageParser, MessagePart, PartFlags, html_to_text,
};
use memchr::memmem;
use mxfleet_util::panics::contain;

/// How much of a message is parsed. The content that matters is at the beginning.
pub const BYTES_MAX: usize = 512 << 10;
/// The maximum nesting depth of multiparts. Genuine mail has up to four levels.
const DEPTH_MAX: usize = 8;
/// The maximum number of MIME parts that are read, at all nesting levels together.
const PARTS_MAX: usize = 64;

/// A parsed message.
#[derive(Debug)]
pub struct Entity<'a>(Message<'a>);

/// The decoded text of a message, without that of attached messages.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Text {
    /// The human-readable parts of the message. HTML is converted if there is no plain text.
    pub plain: String,
    /// The content of the `message/delivery-status` parts (RFC 3464 section 2.1).
    pub status: String,
}

/// What the header of a message or a part says about its body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Content {
    /// The media type in lowercase, such as `text/plain`, if it is stated.
    pub media_type: Option<String>,
    /// The boundary of a multipart.
    pub boundary: Option<String>,
    /// The transfer encoding in lowercase, such as `8bit`, if it is stated.
    pub encoding: Option<String>,
}

impl<'a> Entity<'a> {
    /// Parses the header fields and the structure of a message. Bodies are decoded only when they
    /// are needed.
    pub fn parse(bytes: &'a [u8]) -> Self {
        let bytes = &bytes[..bytes.len().min(BYTES_MAX)];
        // The parser counts the message itself as a level and as a part, and keeps all that is
        // beyond the limit in one more part. With a limit on their number, header fields could hide
        // a `From` that follows them.
        let parser = MessageParser::new()
            .max_depth(DEPTH_MAX + 1)
            .max_parts(PARTS_MAX + 2)
            .max_encoded_nesting(0)
            .max_headers(usize::MAX);
        Self(contain(|| parser.parse(bytes)).ok().flatten().unwrap_or_default())
    }

    /// Returns the undecoded values of the header fields with this name.
    pub fn field_values(&self, name: &str) -> impl Iterator<Item = String> {
        let fields = self.0.headers().all(name);
        fields.map(|field| String::from_utf8_lossy(field.raw_value().trim_ascii()).into_owned())
    }

    /// Returns what the header says about the body.
    pub fn content(&self) -> Content {
        let kind = self.0.content_type();
        let name = kind.map(|kind| format!("{}/{}", kind.ctype(), kind.subtype().unwrap_or("")));
        let boundary = kind.and_then(|kind| kind.attribute("boundary"));
        // A comment may follow the name of the encoding.
        let encoding = self.field_values("Content-Transfer-Encoding").next();
        let encoding = encoding.as_deref().and_then(|value| value.split([' ', '(']).next());
        Content {
            media_type: name.map(|name| name.to_ascii_lowercase()),
            boundary: boundary.map(str::to_owned),
            encoding: encoding.map(str::to_ascii_lowercase),
        }
    }

    /// Returns the decoded Subject field (RFC 2047), unless it is missing or empty.
    pub fn subject(&self) -> Option<String> {
        self.0.subject().filter(|subject| !subject.is_empty()).map(str::to_owned)
    }

    /// Returns the addresses in the address fields with this name. A mailbox that has only a
    /// display name yields an empty string.
    pub fn addresses(&self, name: &str) -> impl Iterator<Item = &str> {
        let lists = self.0.headers().all(name).filter_map(|field| field.value().as_address());
        let mailboxes = lists.flat_map(|list| list.mailboxes());
        mailboxes.map(|mailbox| mailbox.address().unwrap_or_default())
    }

    /// Returns the decoded text of the message's parts, each followed by an empty line.
    pub fn text(&self) -> Text {
        contain(|| self.collect_text()).unwrap_or_default()
    }

    fn collect_text(&self) -> Text {
        let (mut text, mut html) = (Text::default(), None);
        let is_own_leaf = |part: &MessagePart<'_>| {
            part.message().id() == self.0.root().id() && part.children().len() == 0
        };
        for part in self.0.parts().filter(is_own_leaf).filter(|part| !part.is_message()) {
            let kind = part.content_type();
            let name = kind.map(|kind| (kind.ctype(), kind.subtype().unwrap_or("plain")));
            let target = match name.unwrap_or(("text", "plain")) {
                _ if part.flags().contains(PartFlags::LIMIT_REACHED) => continue,
                // A multipart without parts has lost its boundary.
                ("multipart", _) | (_, "plain") => &mut text.plain,
                (_, "delivery-status" | "global-delivery-status") => &mut text.status,
                ("text", "html") if html.is_none() => html.insert(String::new()),
                _ => continue,
            };
            let label = kind.and_then(|kind| kind.attribute("charset"));
            let charset = label.and_then(|label| Charset::from_label(label.as_bytes()));
            charset.unwrap_or(Charset::Utf8).decode_append(&part.decoded(), target);
            target.push_str("\n\n");
        }
        if let Some(html) = html.filter(|_| text.plain.trim().is_empty()) {
            text.plain = html_to_text(&html);
        }
        text
    }
}

/// Decodes the encoded words (RFC 2047) in a field value. Returns `None` if there are none.
pub(crate) fn decode_words(value: &[u8]) -> Option<String> {
    memmem::find(value, b"=?")?;
    contain(|| HeaderForm::Text.parse(value).value().as_text().map(str::to_owned)).ok()?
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
    fn neither_encoded_words_nor_many_fields_hide_an_address() {
        let (words, unended) = ("=?utf-8?q?=41?= ".repeat(100), "=?aa?q? ".repeat(60_000));
        let header = format!("Subject: {words}\nFrom: {unended} <eve@bad.test>\n\n");
        let message = Entity::parse(header.as_bytes());
        assert_eq!(message.subject().unwrap().matches('A').count(), 100);
        assert!(message.addresses("From").eq(["eve@bad.test"]));
        let header = "a:\n".repeat(100_000) + "From: eve@bad.test\n\n";
        assert!(Entity::parse(header.as_bytes()).addresses("from").eq(["eve@bad.test"]));
    }

    #[test]
    fn a_multipart_whose_boundary_is_lost_counts_as_plain_text() {
        assert_eq!(
            plain("Content-Type: multipart/report; boundary=b\n\nNo such user"),
            "No such user"
        );
        assert_eq!(plain("Content-Type: multipart/report\n\nNo such user"), "No such user");
    }

    #[test]
    fn html_in_another_charset_is_read_only_without_plain_text() {
        let html = "Content-Type: text/html; charset=iso-8859-1\n\
                    Content-Transfer-Encoding: Quoted-Printable\n\n<b>gr=FCn</b>";
        assert_eq!(plain(&multipart(1, &[html])), "grün");
        assert_eq!(plain(&multipart(1, &[html, &multipart(12, &["\nplain"])])), "plain");
    }
}
