//! The values of settings that are one of a few words.

use strum::{Display, EnumString, VariantArray, VariantNames};

use super::Value;

/// Who receives a bounce for mail from a domain that is not a customer's.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, Hash, Display, EnumString, VariantArray, VariantNames,
)]
#[strum(serialize_all = "lowercase")]
pub enum NonCustomers {
    /// Nobody.
    Suppress,
    /// Senders confirmed by SPF or DKIM.
    Verified,
    /// Everybody.
    Send,
}

/// Whether messages are copied to a second host before they are acknowledged. The strictest rule is
/// the last one.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Display,
    EnumString,
    VariantArray,
    VariantNames,
)]
#[strum(serialize_all = "lowercase")]
pub enum CopyRule {
    /// They are not.
    Off,
    /// They are, if another host can store them.
    Prefer,
    /// Messages without a copy are not accepted.
    Require,
}

/// Which mail is checked with SPF, DKIM and DMARC before it is accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Display, EnumString, VariantArray, VariantNames)]
#[strum(serialize_all = "lowercase")]
pub enum AuthenticatedMail {
    /// Mail for which the relay itself needs the result.
    Needed,
    /// All mail.
    All,
}

/// Which addresses of a message the fleet's rules can block.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Display, EnumString, VariantArray, VariantNames)]
#[strum(serialize_all = "lowercase")]
pub enum BlockScope {
    /// That in MAIL FROM.
    Envelope,
    /// Also those in the From field.
    Author,
}

/// What happens to mail that a filter regards as spam.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Display,
    EnumString,
    VariantArray,
    VariantNames,
)]
#[strum(serialize_all = "lowercase")]
pub enum FilterMode {
    /// Mail is not filtered.
    Off,
    /// It is accepted with header fields that mark it.
    Tag,
    /// It is rejected.
    Reject,
}

/// What happens to mail while a filter does not work.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Display,
    EnumString,
    VariantArray,
    VariantNames,
)]
#[strum(serialize_all = "lowercase")]
pub enum FilterFailure {
    /// It is accepted with a header field that states this.
    Accept,
    /// It is deferred.
    Defer,
}

/// What happens to the TLSA records of MX names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Display, EnumString, VariantArray, VariantNames)]
#[strum(serialize_all = "lowercase")]
pub enum Tlsa {
    /// They are not touched.
    Ignore,
    /// They are created from the fleet's certificates.
    Publish,
    /// They are deleted.
    Remove,
}

macro_rules! words {
    ($($type:ty),*) => {$(
        impl $type {
            pub(super) const WORDS: &[&str] = <Self as VariantNames>::VARIANTS;
        }

        impl Value for $type {
            type Out<'a> = Self;
            fn read(text: &str) -> Option<Self> {
                text.parse().ok()
            }
        }
    )*};
}

words!(BlockScope, NonCustomers, CopyRule, AuthenticatedMail, FilterMode, FilterFailure, Tlsa);
