//! Destinations: the queues that a message waits in, one for each domain of its recipients. All
//! subdomains of a wildcard are one domain, unless they have MX records of their own.

use std::fmt;
use std::sync::Arc;

use mxfleet_cluster::{Domain, OwnerId, State, wildcard_parent};

use super::{Envelope, OperatorMail, Recipient};

/// Where mail for some recipients of a message goes next.
///
/// Mail that this host wrote itself has destinations of its own: it may go to any domain, and
/// must not delay the mail of customers. Each owner of a name has its own, too.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Destination {
    /// Mail from clients to the row of this name.
    Relayed(Arc<str>, Option<OwnerId>),
    /// Mail from clients to a wildcard (first), for a subdomain with its own MX records (second).
    Subdomain(Arc<(Box<str>, Box<str>)>, Option<OwnerId>),
    /// Generated mail to this domain.
    Generated(Arc<str>, Option<OwnerId>),
    /// Alerts to the operators' webhook.
    Webhook,
}

const GENERATED: &str = "generated:";
const WEBHOOK: &str = "webhook:";

impl Destination {
    /// The destination of the mail that the row with this name accepts now.
    pub fn of(state: &State, name: &str) -> Self {
        Self::Relayed(name.into(), state.domains().get(name).map(|row| row.owner))
    }

    /// The row whose customer receives this mail from clients.
    pub fn row<'a>(&self, state: &'a State) -> Option<&'a Domain> {
        state.row_of_queue(self.relayed_domain()?, self.owner())
    }

    /// Whether this mail from clients waits because its name has another owner now.
    pub fn has_changed_hands(&self, state: &State) -> bool {
        self.row(state).is_none()
            && self.relayed_domain().and_then(|name| state.row_of(name)).is_some()
    }

    /// The owner that the mail was queued for.
    pub fn owner(&self) -> Option<OwnerId> {
        match self {
            Self::Relayed(_, owner) | Self::Subdomain(_, owner) | Self::Generated(_, owner) => {
                *owner
            }
            Self::Webhook => None,
        }
    }

    /// The same name with another owner.
    #[must_use]
    pub fn with_owner(&self, owner: Option<OwnerId>) -> Self {
        match self.clone() {
            Self::Relayed(row, _) => Self::Relayed(row, owner),
            Self::Subdomain(names, _) => Self::Subdomain(names, owner),
            Self::Generated(domain, _) => Self::Generated(domain, owner),
            Self::Webhook => Self::Webhook,
        }
    }

    /// The domain of the recipients, or their wildcard; empty for the webhook.
    pub fn domain(&self) -> &str {
        match self {
            Self::Relayed(domain, _) | Self::Generated(domain, _) => domain,
            Self::Subdomain(names, _) => &names.0,
            Self::Webhook => "",
        }
    }

    /// Whether an operator who names this destination also means the other one. A name without an
    /// owner stands for all owners.
    pub fn includes(&self, other: &Self) -> bool {
        let is_named = match (self, other) {
            (Self::Relayed(row, _), _) => other.relayed_domain() == Some(row),
            _ => *self == other.with_owner(self.owner()),
        };
        is_named && (self.owner().is_none() || self.owner() == other.owner())
    }

    /// Whether it may include others.
    pub fn is_pattern(&self) -> bool {
        self.owner().is_none() || wildcard_parent(self.domain()).is_some()
    }

    /// The name whose MX records lead to the recipients.
    pub fn mx_domain(&self) -> &str {
        match self {
            Self::Subdomain(names, _) => &names.1,
            Self::Relayed(..) | Self::Generated(..) | Self::Webhook => self.domain(),
        }
    }

    /// The name of the row, if this is mail from clients.
    pub fn relayed_domain(&self) -> Option<&str> {
        match self {
            Self::Relayed(..) | Self::Subdomain(..) => Some(self.domain()),
            Self::Generated(..) | Self::Webhook => None,
        }
    }
}

/// The text form, as the command line shows it: `DOMAIN`, `WILDCARD:SUBDOMAIN`,
/// `generated:DOMAIN` or `webhook:`, and then `#OWNER`. No domain has a colon or a number sign.
impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Relayed(domain, _) => f.write_str(domain),
            Self::Subdomain(names, _) => write!(f, "{}:{}", names.0, names.1),
            Self::Generated(domain, _) => write!(f, "{GENERATED}{domain}"),
            Self::Webhook => f.write_str(WEBHOOK),
        }?;
        self.owner().map_or(Ok(()), |owner| write!(f, "#{owner}"))
    }
}

impl From<&str> for Destination {
    fn from(text: &str) -> Self {
        let owned =
            |(name, owner): (_, &str)| Some((name, Some(OwnerId::new(owner.parse().ok()?)?)));
        let (text, owner) = text.split_once('#').and_then(owned).unwrap_or((text, None));
        match text.strip_prefix(GENERATED) {
            Some(domain) => Self::Generated(domain.into(), owner),
            None if text == WEBHOOK => Self::Webhook,
            None => match text.split_once(':') {
                Some((row, name)) => Self::Subdomain(Arc::new((row.into(), name.into())), owner),
                None => Self::Relayed(text.into(), owner),
            },
        }
    }
}

impl Recipient {
    /// The destination of mail from clients to this recipient.
    pub fn destination(&self) -> Destination {
        match self.queue() {
            (row, Some(name), owner) => {
                Destination::Subdomain(Arc::new((row.into(), name.into())), owner)
            }
            (row, None, owner) => Destination::Relayed(row.into(), owner),
        }
    }

    /// Recipients of a message have the same destination if this is equal.
    pub fn queue(&self) -> (&str, Option<&str>, Option<OwnerId>) {
        (self.row(), self.has_own_mx.then(|| self.address.domain()), self.owner)
    }
}

impl Envelope {
    /// The destination of the message for this recipient.
    pub fn destination(&self, recipient: &Recipient) -> Destination {
        if self.operator_mail() == Some(OperatorMail::Alert) {
            return Destination::Webhook;
        }
        if self.is_generated() {
            Destination::Generated(recipient.address.domain().into(), recipient.owner)
        } else {
            recipient.destination()
        }
    }

    /// The indexes of the recipients that `is_wanted` accepts, by destination. Within each, they
    /// are in the order of the envelope.
    pub fn by_destination(&self, is_wanted: impl Fn(u32) -> bool) -> Vec<(Destination, Vec<u32>)> {
        let recipients = (0_u32..).zip(&self.recipients).filter(|(index, _)| is_wanted(*index));
        let mut wanted: Vec<(u32, &Recipient)> = recipients.collect();
        wanted.sort_by_key(|(_, recipient)| recipient.queue());
        let is_same = |a: &(u32, &Recipient), b: &(u32, &Recipient)| a.1.queue() == b.1.queue();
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
    use crate::smtp::{Address, Generated, GeneratedKind};

    #[test]
    fn generated_mail_has_separate_destinations() {
        let mut envelope = Envelope::question(&Address::parse("a@b.test", false).unwrap());
        let destination = |envelope: &Envelope| envelope.destination(&envelope.recipients[0]);
        assert_eq!(destination(&envelope), Destination::Relayed("b.test".into(), None));
        for (part, expected) in [
            (OperatorMail::Copy, Destination::Generated("b.test".into(), None)),
            (OperatorMail::Alert, Destination::Webhook),
        ] {
            let (kind, id) = (GeneratedKind::Role(part), "1".to_owned());
            envelope.generated = Some(Generated { kind, id, recipients: vec![0] });
            assert_eq!(destination(&envelope), expected);
        }
    }

    #[test]
    fn the_text_form_is_parsed_back() {
        for text in ["b.test", "*.b.test:a.b.test", "generated:b.test", "webhook:"] {
            assert_eq!(Destination::from(text).to_string(), text);
        }
    }

    #[test]
    fn recipients_are_grouped_by_destination_in_the_order_of_the_envelope() {
        let mut envelope = Envelope::question(&Address::parse("a@b.test", false).unwrap());
        let recipient = |text: &str| {
            let address = Address::parse(text, false).unwrap();
            Recipient::new(address)
        };
        envelope.recipients =
            ["a@b.test", "a@a.test", "b@b.test", "c@b.test"].map(recipient).into();
        let expected = [("a.test".into(), vec![1]), ("b.test".into(), vec![0, 3])];
        assert_eq!(envelope.by_destination(|index| index != 2), expected);
    }
}
