//! Formats a notification as an email message (RFC 5322), without I/O.

use data_encoding::BASE64_MIME;
use mxfleet_base::smtp::{Address, field, is_unprintable};
use mxfleet_util::{UnixTime, random_id};

/// Paragraphs are wrapped at this many characters.
const WRAP_COLUMNS: usize = 72;

/// An email to a customer, after its template has been rendered.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Notification {
    /// The subject, as a single line.
    pub subject: String,
    /// The left part of the Message-ID, of letters, digits, dots and hyphens.
    /// [`Mailer::queue`](super::Mailer::queue) adds the domain.
    pub id: String,
    /// The text of the notification, whose lines may have any length.
    pub body: String,
    /// The same content as HTML.
    pub html: Option<String>,
    /// The URL at which the recipient can stop such notifications.
    pub unsubscribe: Option<String>,
}

impl Notification {
    /// Returns the whole message, with CRLF and dot-stuffing as the spool stores it.
    pub fn render(&self, service: &str, from: &Address, to: &[Address], now: UnixTime) -> Vec<u8> {
        let (header, plain) = (self.header(service, from, to, now), text_part(&self.body));
        let Some(html) = &self.html else { return (header + &plain).into_bytes() };
        // The boundary is random, so that no stranger's subject can contain it.
        let (boundary, html) = (format!("{:032x}", random_id()), base64_part("html", html));
        let parts = format!(
            "Content-Type: multipart/alternative;\r\n boundary={boundary}\r\n\r\n\
             --{boundary}\r\n{plain}\r\n--{boundary}\r\n{html}\r\n--{boundary}--\r\n"
        );
        (header + &parts).into_bytes()
    }

    fn header(&self, service: &str, from: &Address, to: &[Address], now: UnixTime) -> String {
        let utf8 = needs_smtputf8(from, to);
        let to: Vec<&str> =
            to.iter().map(Address::as_str).filter(|to| utf8 || to.is_ascii()).collect();
        let from = &format!("{} <{from}>", display_name(service));
        let subject = &match field::sanitize(&self.subject, true) {
            subject if subject.is_ascii() => subject,
            subject => field::encoded_words(&subject),
        };
        let (id, at_us) = (&self.id, now.us());
        let mut out = String::new();
        field::Header { from, to: &to, subject, at_us, id, is_reply: false, utf8 }.write(&mut out);
        if let Some(url) = &self.unsubscribe {
            field::write(&mut out, "List-Unsubscribe", &format!("<{url}>"), false);
            // With this field, mail programs offer a button that needs no page (RFC 8058).
            out += "List-Unsubscribe-Post: List-Unsubscribe=One-Click\r\n";
        }
        // `Precedence: bulk` stops autoresponders that do not know `Auto-Submitted`.
        out + "Precedence: bulk\r\n"
    }
}

/// Returns a plain text with its header fields. Text that is not ASCII is encoded, so that any server
/// accepts it.
fn text_part(text: &str) -> String {
    if !text.is_ascii() {
        return base64_part("plain", &sanitize_body(text));
    }
    let mut part = part_header("plain", "7bit");
    field::write_lines(&mut part, text);
    part
}

fn base64_part(subtype: &str, text: &str) -> String {
    part_header(subtype, "base64") + BASE64_MIME.encode(text.as_bytes()).trim_end() + "\r\n"
}

fn part_header(subtype: &str, encoding: &str) -> String {
    format!(
        "Content-Type: text/{subtype}; charset=utf-8\r\nContent-Transfer-Encoding: {encoding}\r\n\r\n"
    )
}

/// Quotes or encodes `name` as the display name of an address (RFC 5322 section 3.4).
fn display_name(name: &str) -> String {
    let name = field::sanitize(name, true);
    if !name.is_ascii() {
        return field::encoded_words(&name);
    }
    format!("\"{}\"", name.replace('\\', "\\\\").replace('"', "\\\""))
}

/// Returns whether a notification needs SMTPUTF8 (RFC 6531). If only some recipients are not ASCII,
/// they are left out of the header instead, so that the others get the notification.
pub(super) fn needs_smtputf8(from: &Address, to: &[Address]) -> bool {
    !from.is_ascii() || to.iter().all(|address| !address.is_ascii())
}

/// Returns `body` with CRLF line endings and with control characters replaced.
fn sanitize_body(body: &str) -> String {
    let mut text = String::with_capacity(body.len());
    for line in body.lines() {
        text.extend(line.chars().map(|c| match c {
            '\t' => ' ',
            c if is_unprintable(c) => '?',
            c => c,
        }));
        text.push_str("\r\n");
    }
    text
}

/// Wraps `text` at word boundaries into lines of up to 72 characters.
pub fn wrap_paragraph(text: &str) -> String {
    let (mut paragraph, mut column) = (String::with_capacity(text.len()), 0);
    for word in text.split_whitespace() {
        let width = word.chars().count();
        if column > 0 {
            let is_full = column + 1 + width > WRAP_COLUMNS;
            paragraph.push(if is_full { '\n' } else { ' ' });
            column = if is_full { 0 } else { column + 1 };
        }
        paragraph.push_str(word);
        column += width;
    }
    paragraph
}

#[cfg(test)]
mod tests {
    use super::*;

    fn notification(to: &[&str], body: &str) -> String {
        let address = |text: &&str| Address::parse(text, true).unwrap();
        let to: Vec<Address> = to.iter().map(address).collect();
        let notification = Notification {
            subject: "S".into(),
            id: "i".into(),
            body: body.into(),
            ..Default::default()
        };
        String::from_utf8(notification.render(
            "Relay \"A\"",
            &address(&"us@relay.test"),
            &to,
            UnixTime::EPOCH,
        ))
        .unwrap()
    }

    #[test]
    fn a_notification_is_ascii_unless_all_recipients_need_smtputf8() {
        let body = "Liebe Firma Müller,\n.a dot and a \u{1b} that a terminal obeys.";
        let text = notification(&["é@acme.test", "ops@acme.test"], body);
        assert!(text.is_ascii() && text.contains("To: <ops@acme.test>\r\n"), "{text}");
        assert!(text.contains(r#"From: "Relay \"A\"" <us@relay.test>"#), "{text}");
        let message = mail_parser::MessageParser::default().parse(text.as_bytes()).unwrap();
        let read = message.body_text(0).unwrap().replace("\r\n", "\n");
        assert_eq!(read, body.replace('\u{1b}', "?") + "\n");
        let text = notification(&["é@acme.test"], "Hello.");
        assert!(text.contains("To: <é@acme.test>\r\n"), "{text}");
        assert!(text.contains("Content-Transfer-Encoding: 7bit\r\n\r\nHello.\r\n"), "{text}");
    }

    #[test]
    fn a_paragraph_is_wrapped_between_words() {
        let text = wrap_paragraph(&format!("{} second third\nfourth", "x".repeat(60)));
        assert_eq!(text, format!("{} second\nthird fourth", "x".repeat(60)));
    }
}
