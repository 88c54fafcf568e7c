//! Writes our Received field (RFC 5321 section 4.4). Counts existing ones, and finds the fields
//! that identify a message.

use std::borrow::Cow;
use std::fmt::{self, Write as _};
use std::net::IpAddr;

use mxfleet_base::smtp::{Address, HeaderFields, date};

/// The maximum number of bytes that are parsed of a header line. The rest is irrelevant for loop
/// detection.
const LINE_BYTES_MAX: usize = 1024;

/// The length at which the recorded values of Message-ID and From are truncated.
const VALUE_BYTES_MAX: usize = 250;

/// The content of a Received field.
pub(super) struct ReceivedField<'a> {
    pub(super) helo: &'a str,
    pub(super) ip: IpAddr,
    /// The client's name in reverse DNS.
    pub(super) client_name: Option<&'a str>,
    pub(super) hostname: &'a str,
    pub(super) protocol: &'static str,
    pub(super) id: &'a dyn fmt::Display,
    pub(super) recipient: Option<&'a Address>,
    pub(super) now_us: u64,
}

/// Returns the protocol keyword for the Received field (RFC 3848 and RFC 6531 section 4.3).
pub(super) fn protocol(extended: bool, tls: bool, utf8: bool) -> &'static str {
    match (utf8, extended, tls) {
        (true, _, true) => "UTF8SMTPS",
        (true, _, false) => "UTF8SMTP",
        (false, _, true) => "ESMTPS",
        (false, true, false) => "ESMTP",
        (false, false, false) => "SMTP",
    }
}

/// Formats the Received field in ASCII, folded, with its final CRLF.
pub(super) fn format_received(trace: &ReceivedField<'_>) -> String {
    let mut field = String::with_capacity(256);
    // Writing to a String cannot fail.
    let _ = write!(field, "Received: from {} (", trace.helo);
    if let Some(name) = trace.client_name {
        let _ = write!(field, "{name} ");
    }
    let _ = match trace.ip {
        IpAddr::V4(ip) => write!(field, "[{ip}]"),
        IpAddr::V6(ip) => write!(field, "[IPv6:{ip}]"),
    };
    let _ = write!(
        field,
        ")\r\n\tby {} (mxfleet) with {} id {}",
        trace.hostname, trace.protocol, trace.id
    );
    // The `for` clause is optional, and is omitted if it would make the header need SMTPUTF8.
    if let Some(recipient) = trace.recipient.and_then(ascii_spelling) {
        let _ = write!(field, "\r\n\tfor <{recipient}>");
    }
    let _ = write!(field, ";\r\n\t{}\r\n", date(trace.now_us));
    field
}

/// Returns an address as written, or with its domain as an A-label. Returns `None` if its local
/// part is not ASCII.
fn ascii_spelling(address: &Address) -> Option<Cow<'_, str>> {
    let spelling = if address.is_ascii() { address.as_str().into() } else { address.mailbox() };
    spelling.is_ascii().then_some(spelling)
}

/// Counts the Received fields of a header and finds Message-ID and From, as a stream with bounded
/// memory.
#[derive(Debug)]
pub(super) struct HeaderReader {
    hostname: Box<str>,
    /// The start of a header line whose end has not arrived yet.
    partial: Vec<u8>,
    in_header: bool,
    field: Field,
    /// Whether the last word in a Received field was `by`, so that the next word names the host
    /// that wrote the field.
    after_by: bool,
    hops: usize,
    own_hops: usize,
    fields: HeaderFields,
}

/// The kind of header field that the current line belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Field {
    Received,
    MessageId,
    From,
    Other,
}

impl HeaderReader {
    pub(super) fn new(hostname: &str) -> Self {
        Self {
            hostname: hostname.into(),
            partial: Vec::new(),
            in_header: true,
            field: Field::Other,
            after_by: false,
            hops: 0,
            own_hops: 0,
            fields: HeaderFields::default(),
        }
    }

    /// Returns the number of Received fields seen so far.
    pub(super) fn hops(&self) -> usize {
        self.hops
    }

    /// Returns the number of Received fields that this host has written.
    pub(super) fn own_hops(&self) -> usize {
        self.own_hops
    }

    /// Takes the values of the first Message-ID and From fields.
    pub(super) fn take_fields(&mut self) -> HeaderFields {
        std::mem::take(&mut self.fields)
    }

    /// Parses the next piece of the message, ignoring everything after the header.
    pub(super) fn feed(&mut self, mut text: &[u8]) {
        while self.in_header && !text.is_empty() {
            let Some(end) = memchr::memchr(b'\n', text) else {
                self.buffer_partial(text);
                return;
            };
            let (line, rest) = text.split_at(end + 1);
            if self.partial.is_empty() {
                self.parse_line(&line[..line.len().min(LINE_BYTES_MAX)]);
            } else {
                self.buffer_partial(line);
                let partial = std::mem::take(&mut self.partial);
                self.parse_line(&partial);
                self.partial = partial;
                self.partial.clear();
            }
            text = rest;
        }
    }

    fn buffer_partial(&mut self, text: &[u8]) {
        let room = LINE_BYTES_MAX.saturating_sub(self.partial.len());
        self.partial.extend_from_slice(&text[..text.len().min(room)]);
    }

    fn parse_line(&mut self, line: &[u8]) {
        match line.first() {
            None | Some(b'\r') => self.in_header = false,
            Some(b' ' | b'\t') => self.parse_value(line),
            Some(_) => {
                let name_end = memchr::memchr(b':', line).unwrap_or(0);
                let (name, value) = line.split_at(name_end);
                self.field = match name.trim_ascii_end() {
                    name if name.eq_ignore_ascii_case(b"Received") => Field::Received,
                    name if name.eq_ignore_ascii_case(b"Message-ID") => Field::MessageId,
                    name if name.eq_ignore_ascii_case(b"From") && self.fields.from.is_none() => {
                        Field::From
                    }
                    _ => Field::Other,
                };
                self.after_by = false;
                self.hops += usize::from(self.field == Field::Received);
                self.parse_value(value.get(1..).unwrap_or_default());
            }
        }
    }

    fn parse_value(&mut self, text: &[u8]) {
        match self.field {
            Field::Received => {}
            // The Message-ID value may begin on a continuation line.
            Field::MessageId if self.fields.message_id.is_none() => {
                self.fields.message_id = append_line(None, text);
                return;
            }
            Field::From => {
                self.fields.from = append_line(self.fields.from.take(), text);
                return;
            }
            Field::MessageId | Field::Other => return,
        }
        for word in text.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty()) {
            if self.after_by {
                let name = word.strip_suffix(b";").unwrap_or(word);
                self.own_hops += usize::from(name.eq_ignore_ascii_case(self.hostname.as_bytes()));
            }
            self.after_by = word.eq_ignore_ascii_case(b"by");
        }
    }
}

/// Appends a line to a field's value. Returns `None` while the value is empty.
fn append_line(value: Option<String>, line: &[u8]) -> Option<String> {
    let line = String::from_utf8_lossy(line.trim_ascii());
    let mut value = match value {
        Some(value) => format!("{value} {line}"),
        None => line.into_owned(),
    };
    value.truncate(value.floor_char_boundary(VALUE_BYTES_MAX));
    (!value.is_empty()).then_some(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hops(text: &str, size: usize) -> (usize, usize) {
        let mut header = HeaderReader::new("mx1.relay.example");
        text.as_bytes().chunks(size).for_each(|piece| header.feed(piece));
        (header.hops(), header.own_hops())
    }

    #[test]
    fn the_field_is_folded_and_names_the_only_recipient() {
        let recipient = Address::parse("user@example.test", false).unwrap();
        let trace = ReceivedField {
            helo: "client.example",
            ip: "2001:db8::1".parse().unwrap(),
            client_name: None,
            hostname: "mx1.relay.example",
            protocol: protocol(true, true, false),
            id: &"4gB1",
            recipient: Some(&recipient),
            now_us: 1_795_536_000_000_000,
        };
        assert_eq!(
            format_received(&trace),
            "Received: from client.example ([IPv6:2001:db8::1])\r\n\
             \tby mx1.relay.example (mxfleet) with ESMTPS id 4gB1\r\n\
             \tfor <user@example.test>;\r\n\
             \tTue, 24 Nov 2026 16:00:00 +0000\r\n"
        );
        let named = format_received(&ReceivedField { client_name: Some("out.example"), ..trace });
        let first = "Received: from client.example (out.example [IPv6:2001:db8::1])\r\n";
        assert!(named.starts_with(first), "{named}");
        let field_for = |recipient: &str| {
            format_received(&ReceivedField {
                recipient: Some(&Address::parse(recipient, true).unwrap()),
                ..trace
            })
        };
        assert!(field_for("jane@bücher.test").contains("\tfor <jane@xn--bcher-kva.test>;"));
        assert!(field_for("jörg@bücher.test").contains(" id 4gB1;\r\n"));
    }

    #[test]
    fn hops_are_counted_the_same_however_the_header_is_cut() {
        let text = "Received: from a\r\n\tby mx1.relay.example (x) with ESMTP;\r\n\t date\r\n\
                    Subject: Received: by mx1.relay.example\r\n\
                    RECEIVED : from b by\r\n MX1.relay.example; date\r\n\
                    X-Received: by mx1.relay.example\r\n\
                    Received: by mx1.relay.example.org\r\n\
                    \r\n\
                    Received: in the body\r\n";
        for size in 1..text.len() {
            assert_eq!(hops(text, size), (3, 2), "in pieces of {size}");
        }
    }

    #[test]
    fn a_header_line_of_any_length_takes_bounded_memory() {
        let mut header = HeaderReader::new("mx1");
        for _ in 0..10_000 {
            header.feed(&[b'x'; 1000]);
        }
        assert!(header.partial.capacity() <= 2 * LINE_BYTES_MAX);
        header.feed(b"\r\nReceived: by mx1\r\n\r\n");
        assert_eq!((header.hops(), header.own_hops()), (1, 1));
    }

    #[test]
    fn the_first_fields_that_identify_a_message_are_found_also_if_they_are_folded() {
        let id = Some("<1@a.test>");
        for (text, message_id, from) in [
            ("Message-Id: <1@a.test>\r\nMessage-ID: <2@a.test>\r\n\r\n", id, None),
            ("X: y\r\nMESSAGE-ID:\r\n <1@a.test>\r\n x\r\n\r\n", id, None),
            ("Subject: x\r\n\r\nMessage-ID: <1@a.test>\r\nFrom: b\r\n", None, None),
            (
                "FROM:\r\n \"A B\"\r\n\t<a@b.test>\r\nFrom: c\r\n\r\n",
                None,
                Some("\"A B\" <a@b.test>"),
            ),
        ] {
            let mut header = HeaderReader::new("mx1");
            text.as_bytes().chunks(3).for_each(|piece| header.feed(piece));
            let found = header.take_fields();
            assert_eq!((found.message_id.as_deref(), found.from.as_deref()), (message_id, from));
        }
    }

    #[test]
    fn each_way_to_come_in_has_its_keyword() {
        assert_eq!(protocol(false, false, false), "SMTP");
        assert_eq!(protocol(true, false, false), "ESMTP");
        assert_eq!(protocol(true, true, true), "UTF8SMTPS");
    }
}
