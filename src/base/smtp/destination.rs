//! Destinations: the queues that a message waits in, one for each domain of its recipients.

use std::fmt;
use std::sync::Arc;

use super::{Envelope, OperatorMail, Recipient};

/// Where mail for some recipients of a message goes next.
///
/// Mail that this host wrote itself has destinations of its generated: it may go to any domain, and
/// must not delay the mail of customers.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Destination {
    /// Mail from clients to this domain.
    Relayed(Arc<str>),
    /// Generated mail to this domain.
    Generated(Arc<str>),
    /// Alerts to the operators' webhook.
    Webhook,
}

const GENERATED: &str = "generated:";
const WEBHOOK: &str = "webhook:";

impl Destination {
    /// The domain of the recipients; empty for the webhook.
    pub fn domain(&self) -> &str {
        match self {
            Self::Relayed(domain) | Self::Generated(domain) => domain,
            Self::Webhook => "",
        }
    }

    /// The domain, if this is mail from clients.
    pub fn relayed_domain(&self) -> Option<&str> {
        match self {
            Self::Relayed(domain) => Some(domain),
            Self::Generated(_) | Self::Webhook => None,
        }
    }
}

/// The text form, as the command line shows it: `DOMAIN`, `generated:DOMAIN` or `webhook:`. No
/// domain has a colon.
impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Relayed(domain) => f.write_str(domain),
            Self::Generated(domain) => write!(f, "{GENERATED}{domain}"),
            Self::Webhook => f.write_str(WEBHOOK),
        }
    }
}

impl From<&str> for Destination {
    fn from(text: &str) -> Self {
        match text.strip_prefix(GENERATED) {
            Some(domain) => Self::Generated(domain.into()),
            None if text == WEBHOOK => Self::Webhook,
            None => Self::Relayed(text.into()),
        }
    }
}

impl Envelope {
    /// The destination of the message for this recipient.
    pub fn destination(&self, recipient: &Recipient) -> Destination {
        if self.operator_mail() == Some(OperatorMail::Alert) {
            return Destination::Webhook;
        }
        let domain = recipient.address.domain().into();
        if self.is_generated() {
            Destination::Generated(domain)
        } else {
            Destination::Relayed(domain)
        }
    }

    /// The indexes of the recipients that `is_wanted` accepts, by destination. Within each, they
    /// are in the order of the envelope.
    pub fn by_destination(&self, is_wanted: impl Fn(u32) -> bool) -> Vec<(Destination, Vec<u32>)> {
        let recipients = (0_u32..).zip(&self.recipients).filter(|(index, _)| is_wanted(*index));
        let mut wanted: Vec<(u32, &Recipient)> = recipients.collect();
        wanted.sort_by_key(|(_, recipient)| recipient.address.domain());
        let is_same = |a: &(u32, &Recipient), b: &(u32, &Recipient)| {
            a.1.address.domain() == b.1.address.domain()
        };
        let groups = wanted.chunk_by(is_same).map(|group| {
            let indexes = group.iter().map(|(index, _)| *index).collect();
            (self.destination(group[0].1), indexes)
        });
        groups.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::smtp::{Address, Generated, GeneratedKind};

    #[test]
    fn generated_mail_has_separate_destinations() {
        let mut envelope = Envelope::question(&Address::parse("a@b.test", false).unwrap());
        let destination = |envelope: &Envelope| envelope.destination(&envelope.recipients[0]);
        assert_eq!(destination(&envelope), Destination::Relayed("b.test".into()));
        for (part, expected) in [
            (OperatorMail::Copy, Destination::Generated("b.test".into())),
            (OperatorMail::Alert, Destination::Webhook),
        ] {
            let (kind, id) = (GeneratedKind::Role(part), "1".to_owned());
            envelope.generated = Some(Generated { kind, id, recipients: vec![0] });
            assert_eq!(destination(&envelope), expected);
        }
    }

    #[test]
    fn the_text_form_is_parsed_back() {
        for text in ["b.test", "generated:b.test", "webhook:"] {
            assert_eq!(Destination::from(text).to_string(), text);
        }
    }

    #[test]
    fn recipients_are_grouped_by_destination_in_the_order_of_the_envelope() {
        let mut envelope = Envelope::question(&Address::parse("a@b.test", false).unwrap());
        let recipient = |text: &str| {
            let address = Address::parse(text, false).unwrap();
            Recipient { address, notify: None, orcpt: None }
        };
        envelope.recipients =
            ["a@b.test", "a@a.test", "b@b.test", "c@b.test"].map(recipient).into();
        let expected = [("a.test".into(), vec![1]), ("b.test".into(), vec![0, 3])];
        assert_eq!(envelope.by_destination(|index| index != 2), expected);
    }
}
