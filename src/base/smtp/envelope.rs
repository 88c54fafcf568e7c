//! The envelope of a message: sender, recipients and SMTP parameters.
//!
//! The spool stores each envelope as JSON, which operators can read.

use std::net::IpAddr;

use mxfleet_state::{OwnerId, State};
use serde::{Deserialize, Serialize};

use super::address::Address;
use super::authentication::{Authentication, Checked, Finding};
use super::generated::Generated;
use super::insertion::{Inserter, Insertion};
use super::quarantine::Quarantined;
use super::recipient::{Notify, Recipient};
use super::spam::{SPAM_FLAG, without_spam_fields};

/// The sender, recipients and SMTP parameters of a message, with what this relay has recorded about
/// it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Envelope {
    /// The sender from MAIL FROM, or `None` for the null reverse-path `<>`.
    pub mail_from: ReversePath,
    /// The recipients from RCPT TO, in the order in which they were accepted. The list is never
    /// empty.
    pub recipients: Vec<Recipient>,
    /// The BODY parameter of MAIL (RFC 6152).
    #[serde(default)]
    pub body: BodyType,
    /// Whether MAIL had the SMTPUTF8 parameter (RFC 6531).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub smtputf8: bool,
    /// The RET parameter of MAIL, which selects how much of the message a bounce returns
    /// (RFC 3461).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ret: Option<Ret>,
    /// The ENVID parameter of MAIL (RFC 3461), still encoded as xtext.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub envid: Option<String>,
    /// The SPF, DKIM and DMARC results, if they were recorded on arrival.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authentication: Option<Authentication>,
    /// The message that this one responds to, if the relay wrote this one itself, as for a bounce.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub generated: Option<Generated>,
    /// Whether the message is a notification from the fleet to a customer.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_notification: bool,
    /// For requeued mail, the queue ID under which it had failed, and the indexes that its
    /// recipients had in that message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requeued_from: Option<Box<(String, Vec<u32>)>>,
    /// How often the text has been requeued since an operator last named it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub requeues: u8,
    /// The migration that this notification announces, if any. The fleet records the delivery
    /// results of such mail.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub migration: Option<Box<mxfleet_state::migrations::MigrationMail>>,
    /// Header fields with which this relay reports the results of filters, each with its CRLF.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub filter_fields: String,
    /// The score that Rspamd has given the message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spam_score: Option<f64>,
    /// Remarks about the filtering of the message, which only the trace shows.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub filter_notes: Vec<String>,
    /// The description of the message, if it is or was in the quarantine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quarantined: Option<Box<Quarantined>>,
    /// The header fields that filters have added, ordered by their position in the header.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub insertions: Vec<Insertion>,
    /// The client that sent the message.
    pub origin: Origin,
}

impl Envelope {
    /// Returns the `Authentication-Results` field, if the envelope has results.
    pub(crate) fn results_field(&self) -> Option<String> {
        let domain = self.mail_from.as_ref().map_or("", Address::domain);
        Some(self.authentication.as_ref()?.header_field(domain))
    }

    /// Returns the header fields that this relay puts in front of the stored text.
    pub fn own_fields(&self) -> String {
        self.results_field().unwrap_or_default() + &self.filter_fields
    }

    /// Returns all header fields that this relay and its filters add to the stored text.
    pub fn added_fields(&self) -> String {
        self.insertions.iter().fold(self.own_fields(), |all, more| all + &more.fields)
    }

    /// Returns an [`Inserter`] that adds the header fields of this relay and its filters to the
    /// stored text.
    pub fn inserter(&self) -> Inserter {
        Inserter::new(self.own_fields(), &self.insertions)
    }

    /// Takes back all verdicts of spam, for a message that leaves the quarantine. Filters behind
    /// this relay would count them against it.
    pub fn release(&mut self) {
        for insertion in &mut self.insertions {
            insertion.fields = without_spam_fields(&insertion.fields);
        }
        self.filter_fields = without_spam_fields(&self.filter_fields)
            + "X-Spam-Status: No, released from the quarantine\r\n";
    }

    /// Returns the index of the first recipient with the same mailbox as the recipient at `index`.
    /// A client may repeat a mailbox in several spellings, and its result counts only once.
    pub fn first_with_same_mailbox(&self, index: u32) -> u32 {
        let Some(recipient) = self.recipients.get(index as usize) else { return index };
        let is_same = |other: &Recipient| other.address.is_same_mailbox(&recipient.address);
        let first = self.recipients.iter().position(is_same);
        first.and_then(|first| u32::try_from(first).ok()).unwrap_or(index)
    }

    /// Creates the envelope of a generated message, which has no sender and causes no bounces
    /// (RFC 3461 section 6.2, RFC 5321 section 4.5.5).
    pub fn for_generated<'a>(
        to: impl IntoIterator<Item = &'a Address>,
        host: &str,
        received_at_us: u64,
        is_ascii: bool,
        smtputf8: bool,
    ) -> Self {
        let to = to.into_iter().map(|address| Recipient {
            notify: Some(Notify::NEVER),
            ..Recipient::new(address.clone())
        });
        Self {
            recipients: to.collect(),
            body: if is_ascii { BodyType::SevenBit } else { BodyType::EightBitMime },
            smtputf8,
            origin: Origin { helo: host.to_owned(), received_at_us, ..Origin::default() },
            ..Self::default()
        }
    }

    /// Records the owner of each recipient's domain in generated mail. If the mail is written for a
    /// `customer` that has given up such a domain, that customer stays the owner.
    #[must_use]
    pub fn with_owners(mut self, state: &State, customer: Option<OwnerId>) -> Self {
        for Recipient { address, owner, .. } in &mut self.recipients {
            let former = state
                .domains()
                .former_owners(address.domain())
                .find(|former| Some(*former) == customer);
            *owner = former.or_else(|| Some(state.row_of(address.domain())?.owner));
        }
        self
    }

    /// Creates the envelope of a callout, which verifies `recipient` without sending a message.
    pub fn for_callout(recipient: &Address) -> Self {
        let recipient = Recipient::new(recipient.clone());
        Self { recipients: vec![recipient], ..Self::default() }
    }

    /// Returns whether the message is not marked as spam, and is either authenticated or was not
    /// checked. Bots reach working mailboxes too, but rarely pass SPF or DKIM.
    pub fn is_reputable(&self) -> bool {
        self.reputable_sender().is_some()
    }

    /// Returns the domain that vouches for a reputable message. It is empty for a bounce.
    pub fn reputable_sender(&self) -> Option<&str> {
        let domain = self.mail_from.as_ref().map_or("", Address::domain);
        let confirmed = match &self.authentication {
            Some(found) if found.checked != Checked::Nothing && !found.confirms_sender(domain) => {
                &*found.dmarc.as_ref().filter(|dmarc| dmarc.result == Finding::Pass)?.from
            }
            Some(_) | None => domain,
        };
        let mut added = self.insertions.iter().map(|it| &it.fields).chain([&self.filter_fields]);
        (!added.any(|fields| fields.contains(SPAM_FLAG))).then_some(confirmed)
    }

    /// Returns the client's IP address, if the message is reputable.
    pub fn reputable_client(&self) -> Option<IpAddr> {
        self.origin.ip.filter(|_| self.is_reputable())
    }

    /// Returns whether the relay wrote the message itself.
    pub fn is_generated(&self) -> bool {
        self.generated.is_some() || self.is_notification
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// The argument of MAIL FROM: an address, or `None` for the null reverse-path `<>`.
pub type ReversePath = Option<Address>;

/// The client that sent a message.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The client's IP address, or `None` for generated mail.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ip: Option<IpAddr>,
    /// The client's forward-confirmed reverse DNS name, as it appears in our Received field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The name that the client gave in EHLO or HELO.
    pub helo: String,
    /// When the end of the message arrived, in microseconds since the Unix epoch.
    pub received_at_us: u64,
    /// The MX name that the client requested as the TLS server name (SNI).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mx_name: Option<String>,
    /// The TLS version that the client used, or `None` without TLS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<String>,
    /// The Message-ID field of the message, with its angle brackets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message_id: Option<String>,
    /// The From field of the message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
}

/// The header fields that identify a message.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HeaderFields {
    /// The first Message-ID field, with its angle brackets.
    pub message_id: Option<String>,
    /// The value of the first From field in the header.
    pub from: Option<String>,
}

/// The value of the BODY parameter of MAIL (RFC 6152).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum BodyType {
    /// The client declared `BODY=7BIT`, or gave no BODY parameter.
    #[default]
    SevenBit,
    /// The client declared `BODY=8BITMIME`.
    EightBitMime,
}

/// The value of the RET parameter: how much of a message its bounce returns (RFC 3461 section 4.3).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ret {
    /// A bounce returns the whole message.
    Full,
    /// A bounce returns only the header.
    Hdrs,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::smtp::{DsnKind, GeneratedKind};

    #[test]
    fn a_client_is_reputable_if_its_mail_is_authentic_and_no_spam() {
        for (checked, spf, fields, expected) in [
            (Checked::Sender, Finding::Pass, "", true),
            (Checked::Sender, Finding::Pass, SPAM_FLAG, false),
            (Checked::Sender, Finding::None, "", false),
            (Checked::Nothing, Finding::None, "", true),
        ] {
            let mut envelope = Envelope::for_callout(&Address::parse("a@b.test", false).unwrap());
            let (by, dkim) = (String::new(), Vec::new());
            envelope.authentication = Some(Authentication { by, checked, spf, dkim, dmarc: None });
            (envelope.origin.ip, envelope.filter_fields) = (Some([1; 4].into()), fields.into());
            assert_eq!(envelope.reputable_client().is_some(), expected, "{envelope:?}");
        }
    }

    #[test]
    fn generated_mail_has_a_stable_form_in_the_spool() {
        for (kind, text) in [
            (GeneratedKind::Dsn(DsnKind::Failed), "\"failed\""),
            (GeneratedKind::Dsn(DsnKind::Relayed), "\"relayed\""),
            (GeneratedKind::OperatorCopy, "\"operator_copy\""),
        ] {
            assert_eq!(serde_json::to_string(&kind).unwrap(), text);
            assert_eq!(serde_json::from_str::<GeneratedKind>(text).unwrap(), kind);
        }
        let about = Generated {
            kind: GeneratedKind::Dsn(DsnKind::Failed),
            id: "1".into(),
            recipients: vec![0],
        };
        let text = r#""generated":{"kind":"failed","id":"1","recipients":[0]}"#;
        let question = Envelope::for_callout(&Address::parse("a@b.test", false).unwrap());
        let envelope = Envelope { generated: Some(about), ..question };
        assert!(serde_json::to_string(&envelope).unwrap().contains(text));
    }
}
