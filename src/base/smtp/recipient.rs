//! A recipient of a message: its address, its parameters, and the customer domain that it was
//! accepted for.

use std::borrow::Cow;
use std::fmt::Write as _;

use mxfleet_state::OwnerId;
use mxfleet_state::domains::recipient_key;
use serde::{Deserialize, Serialize};

use super::{Address, xtext};

/// An envelope recipient, with its RCPT parameters and what was known about it when it was
/// accepted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recipient {
    /// The address that the message is delivered to: as written by the client, unless that is in
    /// an alias domain.
    pub address: Address,
    /// The NOTIFY parameter of RCPT, which selects the DSNs that the sender wants (RFC 3461).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub notify: Option<Notify>,
    /// The client's ORCPT parameter (RFC 3461), still encoded as `type;xtext`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub orcpt: Option<String>,
    /// The address that the client gave, if it is in an alias domain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub original: Option<Box<Address>>,
    /// The wildcard domain that matched the address. It is recorded so that the mail stays with
    /// this wildcard and its customer, even if a more specific domain is added later.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wildcard: Option<Box<str>>,
    /// The owner of the domain when the message was queued. No other customer receives the message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<OwnerId>,
    /// Whether the address matched a wildcard with the route `mx`, and its subdomain has MX records
    /// that differ from the wildcard's.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_own_mx: bool,
    /// Whether the recipient was accepted as an address of the fleet itself. A host that takes over
    /// the message has another name, and could not work this out.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_local: bool,
    /// Whether the recipient, when it was accepted, was neither listed nor verified and had never
    /// received mail. Such an address may be a guess.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unknown: bool,
    /// Whether the sender received a bounce for this recipient before the message was queued again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_bounced: bool,
}

impl Recipient {
    /// Creates a recipient without parameters, wildcard or owner.
    pub fn new(address: Address) -> Self {
        let (notify, orcpt, original, wildcard, owner) = Default::default();
        Self {
            address,
            notify,
            orcpt,
            original,
            wildcard,
            owner,
            has_own_mx: false,
            is_local: false,
            is_unknown: false,
            has_bounced: false,
        }
    }

    /// Returns the address that the client gave, before any alias domain was rewritten. Replies
    /// name this address.
    pub fn given_address(&self) -> &Address {
        self.original.as_deref().unwrap_or(&self.address)
    }

    /// Returns the name of the recipient's row in the domain table: the matching wildcard, or else
    /// its own domain.
    pub fn domain_or_wildcard(&self) -> &str {
        self.wildcard.as_deref().unwrap_or(self.address.domain())
    }

    /// Returns the recipient's key in the blacklist and in the results of callouts.
    pub fn key(&self) -> String {
        recipient_key(self.address.canonical(), self.domain_or_wildcard())
    }

    /// Rewrites the address from an alias domain to `target`, and remembers the original. The
    /// replicated state has already checked that `target` is a domain name.
    pub fn rewrite_domain(&mut self, target: &str) {
        if let Some(rewritten) = self.address.with_domain(target) {
            let given = std::mem::replace(&mut self.address, rewritten);
            self.original.get_or_insert_with(|| Box::new(given));
        }
    }

    /// Returns another recipient in the same domain, or `None` if `local` is not a valid local
    /// part.
    pub fn with_local_part(&self, local: &str) -> Option<Self> {
        let address = Address::parse(&format!("{local}@{}", self.address.domain()), true).ok()?;
        let (wildcard, has_own_mx) = (self.wildcard.clone(), self.has_own_mx);
        Some(Self { wildcard, has_own_mx, owner: self.owner, ..Self::new(address) })
    }

    /// Returns the ORCPT parameter for the next server: the client's, or else the original address
    /// if an alias domain was rewritten (RFC 3461 section 5.2.7.2).
    pub fn orcpt_to_send(&self) -> Option<Cow<'_, str>> {
        let own = || Some(Cow::Owned(as_orcpt(&self.original.as_ref()?.mailbox())));
        self.orcpt.as_deref().map(Cow::Borrowed).or_else(own)
    }
}

/// Encodes an address as an ORCPT value. A non-ASCII address gets the form that needs no SMTPUTF8
/// (RFC 6533 section 3).
fn as_orcpt(address: &str) -> String {
    if address.is_ascii() {
        return format!("rfc822;{}", xtext::encode(address));
    }
    address.chars().fold("utf-8;".to_owned(), |mut orcpt, c| {
        if c.is_ascii_graphic() && !matches!(c, '+' | '=' | '\\') {
            orcpt.push(c);
        } else {
            let _ = write!(orcpt, "\\x{{{:02X}}}", u32::from(c)); // cannot fail
        }
        orcpt
    })
}

/// The value of the NOTIFY parameter (RFC 3461 section 4.1). If all fields are false, it is
/// `NEVER`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Notify {
    /// Whether the sender wants a DSN after a successful delivery.
    pub success: bool,
    /// Whether the sender wants a bounce if the delivery fails.
    pub failure: bool,
    /// Whether the sender wants a warning if the delivery is delayed.
    pub delay: bool,
}

impl Notify {
    /// The value of `NOTIFY=NEVER`, which requests no DSN at all.
    pub const NEVER: Self = Self { success: false, failure: false, delay: false };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_in_an_alias_domain_is_the_orcpt_unless_the_client_gave_one() {
        let address = |text| Address::parse(text, true).unwrap();
        for (given, orcpt, expected) in [
            ("a+b@other.test", None, "rfc822;a+2Bb@other.test"),
            ("a@bücher.test", None, "rfc822;a@xn--bcher-kva.test"),
            ("jü+x@other.test", None, r"utf-8;j\x{FC}\x{2B}x@other.test"),
            ("a@other.test", Some("rfc822;first@x.test"), "rfc822;first@x.test"),
        ] {
            let (original, orcpt) = (Some(Box::new(address(given))), orcpt.map(str::to_owned));
            let to = Recipient { original, orcpt, ..Recipient::new(address("a@acme.test")) };
            assert_eq!(to.orcpt_to_send().as_deref(), Some(expected));
        }
    }
}
