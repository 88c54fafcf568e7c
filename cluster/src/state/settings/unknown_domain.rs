//! The values of the setting `sender.unknown_domain`.

use super::Value;

/// What happens to mail from a domain that cannot receive any.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnknownDomain {
    /// The domain is not looked up.
    Accept,
    /// It is rejected temporarily.
    Defer,
    /// It is rejected.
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
