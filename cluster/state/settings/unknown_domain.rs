//! The values of the setting `sender.unknown_domain`.

use super::Value;

/// What happens to mail whose sender's domain cannot receive mail, according to DNS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnknownDomain {
    /// The mail is accepted without a lookup of the sender's domain.
    Accept,
    /// The mail is rejected temporarily, with 450.
    Defer,
    /// The mail is rejected permanently, with 550.
    Reject,
}

impl UnknownDomain {
    pub(super) const WORDS: &'static [&'static str] = &["accept", "defer", "reject"];
}

impl Value for UnknownDomain {
    type Out<'a> = Self;
    fn read(text: &str) -> Option<Self> {
        match text {
            "accept" => Some(Self::Accept),
            "defer" => Some(Self::Defer),
            "reject" => Some(Self::Reject),
            _ => None,
        }
    }
}
