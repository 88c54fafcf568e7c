//! Parses a message to a role address: its author and subject, and whether a person wrote it. This
//! module does no I/O.

use mxfleet_base::mime::Entity;
use mxfleet_base::smtp::Address;

/// How many bytes at the start of a message are parsed.
pub(crate) const READ_BYTES_MAX: usize = 64 * 1024;
/// Maximum length of the text in an alert.
const EXCERPT_BYTES_MAX: usize = 1024;
/// The maximum length of a Message-ID. A longer ID is ignored.
const ID_BYTES_MAX: usize = 250;
/// The header field that reveals a mail loop when a forwarded copy comes back, as in Postfix.
const DELIVERED_TO: &str = "Delivered-To";

/// The header fields and the text excerpt that were parsed from a message to a role address.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Mail {
    /// The address in the From field; `None` unless there is exactly one.
    pub author: Option<Address>,
    pub subject: String,
    /// The Message-ID, without brackets.
    pub message_id: Option<String>,
    /// The first KiB of the message's plain text.
    pub excerpt: String,
    /// Why the message seems to be automated, or `None` if a person seems to have written it.
    pub automatic: Option<&'static str>,
    /// The addresses in the message's Delivered-To fields, in lowercase.
    pub delivered_to: Vec<String>,
}

impl Mail {
    /// Parses the beginning of a message.
    pub fn read(text: &[u8]) -> Self {
        let message = Entity::parse(text);
        let is_id = |id: &String| {
            id.len() <= ID_BYTES_MAX
                && id.bytes().all(|b| b.is_ascii_graphic())
                && !id.contains(['<', '>'])
        };
        let text = message.text().plain;
        let excerpt = text.trim_end();
        Self {
            author: author(&message),
            subject: message.subject().unwrap_or_default(),
            message_id: message.message_id().filter(is_id),
            excerpt: excerpt[..excerpt.floor_char_boundary(EXCERPT_BYTES_MAX)].to_owned(),
            automatic: automated_reason(&message),
            delivered_to: message
                .field_values(DELIVERED_TO)
                .map(|to| to.to_ascii_lowercase())
                .collect(),
        }
    }

    /// Returns whether the message was already delivered to one of `addresses`, which indicates a
    /// mail loop.
    pub(crate) fn was_delivered_to<'a>(
        &self,
        mut addresses: impl Iterator<Item = &'a Address>,
    ) -> bool {
        let was_at = |address: &Address| {
            let address = address.as_str().to_ascii_lowercase();
            self.delivered_to.iter().any(|before| before.trim_matches(['<', '>']) == address)
        };
        addresses.any(was_at)
    }
}

/// Returns the From address if there is exactly one. With several authors, mail programs disagree
/// on which to show.
fn author(message: &Entity<'_>) -> Option<Address> {
    if message.field_values("From").count() != 1 {
        return None;
    }
    let mut addresses = message.addresses("From");
    let author = Address::parse(&addresses.next()?, true).ok()?;
    addresses.next().is_none().then_some(author)
}

/// Returns why the message counts as automated, and so must get no automatic reply (RFC 3834
/// section 2).
fn automated_reason(message: &Entity<'_>) -> Option<&'static str> {
    let word = |name: &str| message.field_values(name).next().as_deref().map(first_word);
    if word("Auto-Submitted").is_some_and(|word| word != "no") {
        return Some("auto_submitted");
    }
    if word("Precedence").is_some_and(|word| ["bulk", "list", "junk"].contains(&&*word)) {
        return Some("precedence");
    }
    let is_of_list = |name: &str| name.get(..5).is_some_and(|n| n.eq_ignore_ascii_case("list-"));
    if message.field_names().any(is_of_list) {
        return Some("mailing_list");
    }
    message.is_report().then_some("report")
}

fn first_word(text: &str) -> String {
    let end = |c: char| c == ';' || c == '(' || c.is_whitespace();
    text.split(end).next().unwrap_or_default().to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(fields: &str) -> Mail {
        Mail::read(format!("{fields}\r\n\r\nthe text\r\n").as_bytes())
    }

    #[test]
    fn a_message_from_a_person_is_parsed() {
        let mail = read(
            "From: =?utf-8?Q?J=C3=BCrgen?= <Jane@ACME.test>\r\n\
             Subject: =?utf-8?Q?hallo_=C3=BC?=\r\n\
             Message-ID: <1@acme.test>\r\nAuto-Submitted: No (really)",
        );
        assert_eq!(mail.author.unwrap().as_str(), "Jane@ACME.test");
        assert_eq!((&*mail.subject, mail.message_id.as_deref()), ("hallo ü", Some("1@acme.test")));
        assert_eq!((mail.excerpt.trim(), mail.automatic), ("the text", None));
    }

    #[test]
    fn several_authors_count_as_none() {
        for fields in [
            "From: a@acme.test, b@acme.test",
            "From: a@acme.test\r\nFrom: b@acme.test",
            "From: nobody",
            "Subject: x",
            "From: <a@[192.0.2.1]>",
        ] {
            assert_eq!(read(fields).author, None, "{fields}");
        }
    }

    #[test]
    fn automatic_messages_are_recognized() {
        for (fields, expected) in [
            ("Auto-Submitted: auto-replied", Some("auto_submitted")),
            ("auto-submitted: Auto-Generated; x=y", Some("auto_submitted")),
            ("Precedence: Bulk", Some("precedence")),
            ("Precedence: first-class", None),
            ("List-Id: <x.test>", Some("mailing_list")),
            ("LIST-UNSUBSCRIBE: <https://x.test>", Some("mailing_list")),
            ("Listen: x", None),
            ("Content-Type: multipart/report; boundary=x", Some("report")),
        ] {
            assert_eq!(read(fields).automatic, expected, "{fields}");
        }
    }

    #[test]
    fn a_copy_that_comes_back_is_recognized() {
        let support = Address::parse("support@relay.test", false).unwrap();
        let noc = Address::parse("noc@relay.test", false).unwrap();
        let mail = read("Delivered-To: other@x.test\r\nDelivered-To: Support@relay.test");
        assert!(mail.was_delivered_to([&noc, &support].into_iter()));
        assert!(!mail.was_delivered_to(std::iter::once(&noc)));
    }

    #[test]
    fn hostile_input_is_limited() {
        let id = format!("Message-ID: <{}@x.test>", "x".repeat(5000));
        assert_eq!(read(&id).message_id, None);
        let long = format!("From: a@b.test\r\n\r\n{}", "ü".repeat(5000));
        assert!(Mail::read(long.as_bytes()).excerpt.len() <= EXCERPT_BYTES_MAX);
        Mail::read(&[0xff; 3000]);
        Mail::read(b"");
    }
}
