//! The values of settings that are one of a few words.

use serde::{Deserialize, Serialize};
use strum::{Display, EnumString, VariantArray, VariantNames};

use super::Value;

/// Who receives a bounce for mail from a domain that is not a customer's.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, Hash, Display, EnumString, VariantArray, VariantNames,
)]
#[strum(serialize_all = "lowercase")]
pub enum NonCustomerBounces {
    /// No sender outside the customers' domains receives a bounce.
    Suppress,
    /// Only senders confirmed by SPF or DKIM receive a bounce.
    Verified,
    /// Every sender outside the customers' domains receives a bounce.
    Send,
}

/// Whether messages are copied to a second host before they are acknowledged. The variants are
/// ordered from the weakest rule to the strictest.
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
    /// Messages are not copied to a second host.
    Off,
    /// Messages are copied if another host can store them, and are accepted either way.
    Prefer,
    /// Messages that cannot be copied to a second host are deferred.
    Require,
}

/// Which mail is checked with SPF, DKIM and DMARC before it is accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Display, EnumString, VariantArray, VariantNames)]
#[strum(serialize_all = "lowercase")]
pub enum AuthenticatedMail {
    /// Mail is authenticated only if the relay itself needs the result.
    Needed,
    /// All mail is checked with SPF, DKIM and DMARC.
    All,
}

/// How often a customer gets a report by mail.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    Display,
    EnumString,
    VariantArray,
    VariantNames,
    Serialize,
    Deserialize,
)]
#[strum(serialize_all = "lowercase")]
#[serde(rename_all = "lowercase")]
pub enum ReportFrequency {
    Off,
    Daily,
    Weekly,
}

/// Which addresses of a message the fleet's rules can block.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Display, EnumString, VariantArray, VariantNames)]
#[strum(serialize_all = "lowercase")]
pub enum BlockScope {
    /// Blocking rules apply only to the address in MAIL FROM.
    Envelope,
    /// Blocking rules apply to MAIL FROM and to the addresses in the From field.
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
    /// Spam is accepted with header fields that mark it.
    Tag,
    /// Spam is rejected.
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
    /// Mail is accepted with a header field that reports the filter's failure.
    Accept,
    /// Mail is deferred until the filter works again.
    Defer,
}

/// Whether mail that is rejected after its text is kept, so that it can be released.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Display, EnumString, VariantArray, VariantNames)]
#[strum(serialize_all = "lowercase")]
pub enum QuarantineMode {
    Off,
    On,
}

/// What happens to the TLSA records of MX names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Display, EnumString, VariantArray, VariantNames)]
#[strum(serialize_all = "lowercase")]
pub enum TlsaMode {
    /// The fleet leaves TLSA records alone.
    Ignore,
    /// The fleet publishes TLSA records for its certificates.
    Publish,
    /// The fleet deletes the TLSA records of its MX names.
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

words!(
    BlockScope,
    NonCustomerBounces,
    CopyRule,
    AuthenticatedMail,
    FilterMode,
    FilterFailure,
    QuarantineMode,
    ReportFrequency,
    TlsaMode
);
