//! Parses a notification into its text for people and its machine-readable fields.

use mxfleet_base::mime::{Entity, Text};

use super::fields::{self, Block};

/// The part of the text for people that is searched for replies, which are at its beginning.
const TEXT_BYTES_MAX: usize = 64 << 10;
/// Each address in the text is compared with these. A notification has two.
const CORRESPONDENTS_MAX: usize = 16;

/// The parts of a notification.
#[derive(Debug, Default)]
pub(super) struct Notification {
    /// The text for people, up to the copy of the returned message.
    pub(super) text: String,
    /// The fields about each recipient.
    pub(super) blocks: Vec<Block>,
    /// Exim's and Gmail's header field with the addresses that failed.
    pub(super) failed_recipients: Vec<String>,
    /// The addresses in From and To, in lower case, which are no failed recipients.
    pub(super) correspondents: Vec<String>,
}

impl Notification {
    pub(super) fn parse(bytes: &[u8]) -> Self {
        let message = Entity::parse(bytes);
        let failed = message.values("X-Failed-Recipients").last().unwrap_or_default();
        let failed = failed.split([',', ' ', '\r', '\n']).filter(|address| address.contains('@'));
        let correspondents = message.addresses("From").chain(message.addresses("To"));
        let Text { plain, status } = message.text();
        let plain = &plain[..plain.floor_char_boundary(TEXT_BYTES_MAX)];
        let text = before_the_copy(&plain.replace("\r\n", "\n").replace('\r', "\n"));
        let blocks = fields::parse(&status);
        Self {
            // Some servers put the fields into the text for people.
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

/// Line prefixes, in lower case, that introduce the returned message.
const COPY: [&str; 13] = [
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

/// Header fields with which a returned message begins.
const COPY_HEADERS: [&str; 3] = ["return-path:", "received:", "message-id:"];

/// The text before the returned message, whose content does not count.
fn before_the_copy(text: &str) -> String {
    let is_copy = |line: &&str| {
        let line = line.to_ascii_lowercase();
        COPY.iter().any(|beginning| line.trim_start().starts_with(beginning))
            || COPY_HEADERS.iter().any(|name| line.starts_with(name))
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
