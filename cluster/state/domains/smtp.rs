//! SMTP options for a domain's servers.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// An SMTP extension that a server may announce without supporting it properly.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Extension {
    /// PIPELINING sends several commands in one packet (RFC 2920).
    Pipelining,
    /// SIZE declares the size of the message in MAIL (RFC 1870).
    Size,
    /// 8BITMIME declares 8-bit text (RFC 6152).
    EightBitMime,
    /// SMTPUTF8 allows internationalized addresses and header fields (RFC 6531).
    SmtpUtf8,
    /// DSN adds the parameters of delivery status notifications (RFC 3461).
    Dsn,
    /// STARTTLS encrypts the connection (RFC 3207).
    StartTls,
    /// EHLO stands for all extensions: if it is disabled, the server gets HELO.
    Ehlo,
}

const EXTENSION_NAMES: [(Extension, &str); 7] = [
    (Extension::Pipelining, "pipelining"),
    (Extension::Size, "size"),
    (Extension::EightBitMime, "8bitmime"),
    (Extension::SmtpUtf8, "smtputf8"),
    (Extension::Dsn, "dsn"),
    (Extension::StartTls, "starttls"),
    (Extension::Ehlo, "ehlo"),
];

impl fmt::Display for Extension {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            EXTENSION_NAMES.iter().find(|(known, _)| known == self).map_or("", |(_, name)| name),
        )
    }
}

/// A set of SMTP extensions, stored as a bit mask.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct Extensions(u8);

impl Extensions {
    /// Returns whether the set contains `extension`.
    pub fn contains(self, extension: Extension) -> bool {
        self.0 & (1 << extension as u8) != 0
    }

    /// Returns the set with `extension` added.
    #[must_use]
    pub fn with(self, extension: Extension) -> Self {
        Self(self.0 | (1 << extension as u8))
    }

    /// Returns the set with `extension` removed.
    #[must_use]
    pub fn except(self, extension: Extension) -> Self {
        Self(self.0 & !(1 << extension as u8))
    }

    /// Returns the union of this set and `others`.
    #[must_use]
    pub fn union(self, others: Self) -> Self {
        Self(self.0 | others.0)
    }

    /// Returns the extensions in the set, in a fixed order.
    pub fn iter(self) -> impl Iterator<Item = Extension> {
        EXTENSION_NAMES
            .into_iter()
            .map(|(extension, _)| extension)
            .filter(move |one| self.contains(*one))
    }

    /// Returns whether the set contains no extension.
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }
}

/// The error for a text that is not a list of SMTP extensions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "extensions are `none`, or some of pipelining, size, 8bitmime, smtputf8, dsn, starttls and \
     ehlo, separated by commas"
)]
pub struct ParseExtensionsError;

impl FromStr for Extensions {
    type Err = ParseExtensionsError;

    /// Parses a list such as `pipelining,dsn`, or `none`.
    fn from_str(text: &str) -> Result<Self, ParseExtensionsError> {
        if text.trim().eq_ignore_ascii_case("none") {
            return Ok(Self::default());
        }
        text.split(',').try_fold(Self::default(), |found, name| {
            let known =
                EXTENSION_NAMES.iter().find(|(_, known)| known.eq_ignore_ascii_case(name.trim()));
            known.map(|(extension, _)| found.with(*extension)).ok_or(ParseExtensionsError)
        })
    }
}

impl fmt::Display for Extensions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_empty() {
            return f.write_str("none");
        }
        for (place, extension) in self.iter().enumerate() {
            write!(f, "{}{extension}", if place == 0 { "" } else { "," })?;
        }
        Ok(())
    }
}

/// The options for SMTP sessions with a domain's servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SmtpOptions {
    /// Extensions that are not used, even if the servers announce them.
    pub without: Extensions,
    /// Whether connections begin with the TLS handshake, on any port.
    pub implicit_tls: bool,
    /// The most recipients in one transaction.
    pub recipients_max: Option<u32>,
    /// Whether to send the address of the original client with XCLIENT.
    pub xclient: bool,
    /// Whether to send the address of the original client with the PROXY protocol.
    pub proxy_protocol: bool,
    /// Whether to present the host's certificate in the TLS handshake.
    pub client_certificate: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extensions_are_printed_as_they_are_parsed() {
        for text in ["none", "pipelining", "pipelining,dsn", "size,8bitmime,smtputf8,starttls,ehlo"]
        {
            assert_eq!(text.parse::<Extensions>().unwrap().to_string(), text);
        }
        assert_eq!(" DSN, Pipelining".parse::<Extensions>().unwrap().to_string(), "pipelining,dsn");
        for text in ["", "dsn,", "none,dsn", "chunking"] {
            assert_eq!(text.parse::<Extensions>(), Err(ParseExtensionsError), "{text:?}");
        }
    }
}
