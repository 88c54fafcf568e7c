//! Builds the operators' copy of a message: a short preface, with the original message attached
//! byte for byte. This module does no I/O.

use std::fmt::Write as _;

use mxfleet_base::smtp::{Address, Role, field};

use super::subject;

/// The content of the operators' copy, apart from the attached original message, which is streamed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OperatorCopy<'a> {
    /// The role addresses that the message was sent to. The first one is the sender of the copy.
    pub written_to: &'a [(Role, Address)],
    /// The recipients of the copy.
    pub operators: &'a [Address],
    /// The author of the original message, for the Reply-To field, if the address can receive a
    /// reply.
    pub author: Option<&'a Address>,
    pub subject: &'a str,
    /// The plain text that precedes the attachment.
    pub preface: &'a str,
    /// The queue ID of the copy, used for its Message-ID.
    pub id: &'a str,
    pub host: &'a str,
    /// The time for the Date field, in microseconds since 1970.
    pub now_us: u64,
    /// The random MIME boundary.
    pub boundary: &'a str,
    /// Whether the copy needs SMTPUTF8 (RFC 6531).
    pub smtputf8: bool,
}

impl OperatorCopy<'_> {
    /// Returns the text that precedes the attached original: the header, the preface and the
    /// attachment's MIME header.
    pub(crate) fn head(&self) -> String {
        let utf8 = self.smtputf8;
        let roles: Vec<&str> = self.written_to.iter().map(|(role, _)| role.as_str()).collect();
        let mut out = String::with_capacity(2048);
        let mut add = |name: &str, value: &str| field::write(&mut out, name, value, utf8);
        for (_, address) in self.written_to {
            // The Delivered-To field reveals a mail loop if the copy comes back.
            add("Delivered-To", &address.to_string());
        }
        if let Some(author) = self.author.filter(|author| utf8 || author.is_ascii()) {
            add("Reply-To", &format!("<{author}>"));
        }
        let from = &self.written_to.first().map(|(_, to)| format!("<{to}>")).unwrap_or_default();
        let to = &self.operators.iter().map(Address::as_str).collect::<Vec<_>>();
        let subject = &subject::quote(&format!("[{}] ", roles.join(", ")), self.subject);
        let id = &format!("{}@{}", self.id, self.host);
        field::Header { from, to, subject, at_us: self.now_us, id, is_reply: false, utf8 }
            .write(&mut out);
        // The encoding is declared as 8bit because it must cover all parts (RFC 2045 section 6.4),
        // and the original message has not been read yet.
        out.push_str("Content-Transfer-Encoding: 8bit\r\n");
        let boundary = self.boundary;
        let kind = if utf8 { "message/global" } else { "message/rfc822" };
        let _ = write!(
            out,
            "Content-Type: multipart/mixed;\r\n boundary=\"{boundary}\"\r\n\r\n--{boundary}\r\n\
             Content-Type: text/plain; charset=utf-8\r\nContent-Transfer-Encoding: 8bit\r\n\r\n"
        );
        field::write_lines(&mut out, self.preface);
        let _ = write!(
            out,
            "--{boundary}\r\nContent-Type: {kind}\r\nContent-Transfer-Encoding: 8bit\r\n\r\n"
        );
        out
    }

    /// Returns the closing MIME boundary, which follows the attached original.
    pub(crate) fn closing_boundary(&self) -> String {
        format!("\r\n--{}--\r\n", self.boundary)
    }
}

#[cfg(test)]
mod tests {
    use mail_parser::MessageParser;

    use super::*;

    fn address(text: &str) -> Address {
        Address::parse(text, true).unwrap()
    }

    fn composed(original: &str, subject: &str, preface: &str) -> String {
        let author = address("jane@acme.test");
        let copy = OperatorCopy {
            written_to: &[
                (Role::Trouble, address("Trouble@relay.test")),
                (Role::Noc, address("noc@relay.test")),
            ],
            operators: &[address("ops@off.test"), address("b@off.test")],
            author: Some(&author),
            subject,
            preface,
            id: "C1",
            host: "mx1.relay.test",
            now_us: 0,
            boundary: "=_role_0123",
            smtputf8: false,
        };
        format!("{}{original}{}", copy.head(), copy.closing_boundary())
    }

    #[test]
    fn the_original_message_is_attached_unchanged() {
        let original = "Received: by mx1\r\nFrom: jane@acme.test\r\nSubject: hübsch\r\n\r\n\
                        ..dot\r\n--=_role_012--\r\nende ü\r\n";
        let text = composed(original, "hübsch\r\nBcc: x@y.test", "Customer acme\n.ü\n");
        let message = MessageParser::default().parse(text.as_bytes()).unwrap();
        assert!(message.subject().unwrap().starts_with("[trouble, noc] hübsch  Bcc: x@y.test"));
        assert!(!message.headers().contains("Bcc"));
        assert_eq!(message.reply_to().unwrap().first().unwrap().address(), Some("jane@acme.test"));
        let kinds: Vec<_> = message.parts().filter_map(|p| p.content_type()?.subtype()).collect();
        assert_eq!(kinds, ["mixed", "plain", "rfc822"]);
        assert_eq!(message.body_text(0).unwrap().trim_end(), "Customer acme\r\n..ü");
        let inner = message.parts().find_map(|part| part.nested()).unwrap();
        let inner = str::from_utf8(inner.raw()).unwrap();
        assert!(inner.contains(original), "{inner}");
        assert!(text.lines().all(|line| line.len() < 998));
    }

    #[test]
    fn untrusted_text_cannot_end_a_field_or_a_line() {
        let text = composed("x\r\n", "a\r\n\r\n.\r\nQUIT", "b\r\n.\r\nMAIL FROM:<>\0\x1b[2J");
        assert!(!text.contains("\r\n.\r\n") && !text.contains(['\0', '\x1b']));
        assert!(!text.replace("\r\n", "").contains(['\r', '\n']));
    }
}
