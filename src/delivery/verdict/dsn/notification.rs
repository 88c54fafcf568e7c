//! Splits a DSN into its human-readable text and its machine-readable fields.

use mxfleet_base::mime::{Entity, Text};

use super::fields::{self, RecipientFields};

/// How much of the human-readable text is searched for SMTP replies, which appear near its
/// beginning.
const TEXT_BYTES_MAX: usize = 64 << 10;
/// The maximum number of From and To addresses that are kept, since each address in the text is
/// compared with all of them. A normal DSN has two.
const CORRESPONDENTS_MAX: usize = 16;

/// The parts of a DSN that are needed to classify its recipients.
#[derive(Debug, Default)]
pub(super) struct Notification {
    /// The human-readable text, up to the copy of the returned message.
    pub(super) text: String,
    /// The machine-readable fields of each recipient.
    pub(super) blocks: Vec<RecipientFields>,
    /// The addresses in the `X-Failed-Recipients` header field, which Exim and Gmail write.
    pub(super) failed_recipients: Vec<String>,
    /// The lowercase addresses in From and To, which must not be mistaken for failed recipients.
    pub(super) correspondents: Vec<String>,
}

impl Notification {
    pub(super) fn parse(bytes: &[u8]) -> Self {
        let message = Entity::parse(bytes);
        let failed = message.field_values("X-Failed-Recipients").last().unwrap_or_default();
        let failed = failed.split([',', ' ', '\r', '\n']).filter(|address| address.contains('@'));
        let correspondents = message.addresses("From").chain(message.addresses("To"));
        let Text { plain, status } = message.text();
        let plain = &plain[..plain.floor_char_boundary(TEXT_BYTES_MAX)];
        let text = strip_returned_message(&plain.replace("\r\n", "\n").replace('\r', "\n"));
        let blocks = fields::parse(&status);
        Self {
            // Some servers put the machine-readable fields into the human-readable text.
            blocks: if blocks.is_empty() { fields::parse(&text) } else { blocks },
            text,
            failed_recipients: failed.map(str::to_owned).collect(),
            correspondents: correspondents
                .take(CORRESPONDENTS_MAX)
                .map(|one| one.to_lowercase())
                .collect(),
        }
    }
}

/// The lowercase line prefixes that introduce the returned message in a bounce.
const RETURNED_MESSAGE_MARKERS: [&str; 13] = [
    "--- below this line is a copy",
    "--- enclosed is a copy",
    "--- original message",
    "------ this is a copy of the message",
    "----- original message",
    "----- unsent message",
    "----- message header follows",
    "----- message body suppressed",
    "------- returned message",
    "------ returned message",
    "original message follows",
    "original message headers",
    "below is a copy of the original message",
];

/// The header fields with which the returned message in a bounce may begin.
const RETURNED_MESSAGE_HEADERS: [&str; 3] = ["return-path:", "received:", "message-id:"];

/// Returns the text of a bounce up to the returned message, whose content must not affect the
/// classification.
fn strip_returned_message(text: &str) -> String {
    let is_copy = |line: &&str| {
        let line = line.to_ascii_lowercase();
        RETURNED_MESSAGE_MARKERS.iter().any(|beginning| line.trim_start().starts_with(beginning))
            || RETURNED_MESSAGE_HEADERS.iter().any(|name| line.starts_with(name))
    };
    let lines: Vec<&str> = text.lines().take_while(|line| !is_copy(line)).collect();
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_decoded() {
        let text = "Subject: x\r\nContent-Type: multipart/report; boundary=b\r\n\r\n\
            --b\r\nContent-Type: text/plain\r\nContent-Transfer-Encoding: quoted-printable\r\n\r\n\
            <a@b.test>: un=\r\nknown\r\n--b\r\nContent-Type: message/delivery-status\r\n\
            Content-Transfer-Encoding: base64\r\n\r\n\
            RmluYWwtUmVjaXBpZW50OiByZmM4MjI7YUBiLnRlc3QKQWN0aW9uOiBmYWlsZWQK\r\n\
            --b\r\nContent-Type: message/rfc822\r\n\r\nSubject: y\r\n\r\n<c@d.test>: z\r\n\
            --b--\r\n";
        let notification = Notification::parse(text.as_bytes());
        assert_eq!(notification.text.trim(), "<a@b.test>: unknown");
        assert_eq!(notification.blocks.len(), 1);
        assert_eq!(notification.blocks[0].recipient().as_deref(), Some("a@b.test"));
    }
}
