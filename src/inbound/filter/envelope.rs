//! Applies filters' changes to the sender and the recipients of a message. Does no I/O.

use mxfleet_base::smtp::parameters::RcptParameters;
use mxfleet_base::smtp::{Address, AddressError, Envelope, Recipient, ReversePath};
use mxfleet_delivery::route::resolve;
use mxfleet_state::State;

use super::error::FilterError;

/// One change that a filter makes to the envelope.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum EnvelopeEdit {
    Sender(ReversePath),
    Add(Recipient),
    Remove(Address),
}

/// These constructors accept addresses with or without angle brackets, since filters write both.
impl EnvelopeEdit {
    pub(super) fn sender(path: &str) -> Result<Self, FilterError> {
        match strip_brackets(path) {
            "" => Ok(Self::Sender(None)),
            address => require_valid(Address::parse_sender(address)).map(Some).map(Self::Sender),
        }
    }

    /// Creates the edit that adds the recipient `path` with its RCPT `parameters`. As in Postfix,
    /// invalid parameters are ignored.
    pub(super) fn add(path: &str, parameters: &str) -> Result<Self, FilterError> {
        let address = require_valid(Address::parse(strip_brackets(path), true))?;
        let RcptParameters { notify, orcpt } =
            RcptParameters::parse(parameters, true).unwrap_or_default();
        Ok(Self::Add(Recipient { notify, orcpt, ..Recipient::new(address) }))
    }

    pub(super) fn remove(path: &str) -> Result<Self, FilterError> {
        require_valid(Address::parse(strip_brackets(path), true)).map(Self::Remove)
    }
}

fn strip_brackets(path: &str) -> &str {
    path.trim().trim_start_matches('<').trim_end_matches('>')
}

fn require_valid(address: Result<Address, AddressError>) -> Result<Address, FilterError> {
    address.map_err(|error| FilterError::invalid(format!("an address: {error}")))
}

/// Checks that each added recipient is in a customer's domain, because this relay accepts mail for
/// no other domains.
pub(super) fn check(edits: &[EnvelopeEdit], state: &State) -> Result<(), FilterError> {
    edits.iter().try_for_each(|edit| match edit {
        EnvelopeEdit::Add(to) if state.row_of(to.address.domain()).is_none() => {
            Err(FilterError::invalid(format!("no customer has the domain of <{}>", to.address)))
        }
        EnvelopeEdit::Add(_) | EnvelopeEdit::Remove(_) | EnvelopeEdit::Sender(_) => Ok(()),
    })
}

/// Applies `edits` to an envelope. Returns `false` and keeps the recipients if none would be left.
pub(super) fn apply(edits: Vec<EnvelopeEdit>, envelope: &mut Envelope, state: &State) -> bool {
    if edits.is_empty() {
        return true;
    }
    let keyed = |to: Recipient| (to.address.canonical(), to);
    let mut recipients: Vec<_> = envelope.recipients.iter().cloned().map(keyed).collect();
    for edit in edits {
        match edit {
            EnvelopeEdit::Sender(sender) => {
                // The authentication results belong to the old sender, and confirm nothing about
                // the new one.
                envelope.filter_fields = envelope.own_fields();
                (envelope.authentication, envelope.mail_from) = (None, sender);
            }
            EnvelopeEdit::Remove(to) => {
                let removed = to.canonical();
                // Match the address that the client gave as well, because milters know only that
                // form.
                recipients.retain(|(key, other)| {
                    *key != removed && !other.given_address().is_same_mailbox(&to)
                });
            }
            EnvelopeEdit::Add(Recipient { address, notify, orcpt, .. }) => {
                let added = keyed(Recipient { notify, orcpt, ..resolve(state, address) });
                if recipients.iter().all(|(key, _)| *key != added.0) {
                    recipients.push(added);
                }
            }
        }
    }
    let has_recipients = !recipients.is_empty();
    if has_recipients {
        envelope.recipients = recipients.into_iter().map(|(_, to)| to).collect();
    }
    has_recipients
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_apply_in_their_order() {
        let found = |edits: Vec<EnvelopeEdit>| {
            let mut envelope = Envelope::for_callout(&Address::parse("a@x.test", false).unwrap());
            if !apply(edits, &mut envelope, &State::default()) {
                return String::new();
            }
            let names = envelope.recipients.iter().map(|to| to.address.as_str());
            names.collect::<Vec<_>>().join(" ")
        };
        let add = |to| EnvelopeEdit::add(to, "").unwrap();
        let remove = |to| EnvelopeEdit::remove(to).unwrap();
        assert_eq!(found(vec![remove("<A@X.test>"), add("c@x.test")]), "c@x.test");
        assert_eq!(found(vec![add("b@x.test"), add("<b@x.test>")]), "a@x.test b@x.test", "once");
        assert_eq!(found(vec![add("b@x.test"), remove("a@x.test"), remove("b@x.test")]), "");
        assert_eq!(found(vec![EnvelopeEdit::sender("<>").unwrap()]), "a@x.test");
    }
}
