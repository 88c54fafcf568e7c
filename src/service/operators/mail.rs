//! Parses the header of a message to a role address. This module does no I/O.

use mxfleet_base::mime::Entity;
use mxfleet_base::smtp::Address;

/// How many bytes at the start of a message are parsed.
pub(crate) const READ_BYTES_MAX: usize = 64 * 1024;
/// The header field that reveals a mail loop when a forwarded copy comes back, as in Postfix.
const DELIVERED_TO: &str = "Delivered-To";

/// The header fields that were parsed from a message to a role address.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Mail {
    /// The address in the From field; `None` unless there is exactly one.
    pub author: Option<Address>,
    pub subject: String,
    /// The addresses in the message's Delivered-To fields, in lowercase.
    pub delivered_to: Vec<String>,
}

impl Mail {
    /// Parses the beginning of a message.
    pub fn read(text: &[u8]) -> Self {
        let message = Entity::parse(text);
        Self {
            author: author(&message),
            subject: message.subject().unwrap_or_default(),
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
    let author = Address::parse(addresses.next()?, true).ok()?;
    addresses.next().is_none().then_some(author)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(fields: &str) -> Mail {
        Mail::read(format!("{fields}\r\n\r\nthe text\r\n").as_bytes())
    }

    #[test]
    fn the_author_and_the_subject_are_decoded() {
        let mail = read(
            "From: =?utf-8?Q?J=C3=BCrgen?= <Jane@ACME.test>\r\n\
             Subject: =?utf-8?Q?hallo_=C3=BC?=",
        );
        assert_eq!(mail.author.unwrap().as_str(), "Jane@ACME.test");
        assert_eq!(mail.subject, "hallo ü");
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
    fn a_copy_that_comes_back_is_recognized() {
        let support = Address::parse("support@relay.test", false).unwrap();
        let noc = Address::parse("noc@relay.test", false).unwrap();
        let mail = read("Delivered-To: other@x.test\r\nDelivered-To: Support@relay.test");
        assert!(mail.was_delivered_to([&noc, &support].into_iter()));
        assert!(!mail.was_delivered_to(std::iter::once(&noc)));
    }
}
