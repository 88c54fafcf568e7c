//! Mailbox addresses: the local part as written, and the domain as a lowercase A-label.
//!
//! The syntax is that of RFC 5321 section 4.1.2, with RFC 6531 for UTF-8. Like other servers, the
//! parser accepts dots anywhere in a local part, because large carriers have such mailboxes.
//! Well-formed addresses that would relay, such as `user%other@domain`, are rejected later by the
//! recipient policy.

use std::borrow::Cow;
use std::fmt;

/// The maximum length of a recipient's local part. RFC 5321 section 4.5.3.1.1 requires 64 bytes and
/// recommends no limit. Return paths that encode another address (VERP, SRS) often exceed 64.
pub(crate) const LOCAL_PART_BYTES_MAX: usize = 255;
/// The maximum length of a sender's local part, as in Postfix.
const SENDER_LOCAL_PART_BYTES_MAX: usize = 2048;
/// The maximum length of a domain (RFC 5321 section 4.5.3.1.2).
pub(crate) const DOMAIN_BYTES_MAX: usize = 255;

/// Why a text is not a valid email address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    /// The text has no `@`, or nothing on one side of it.
    #[error("write a whole address, such as jane@example.com")]
    Incomplete,
    /// The local part has a character RFC 5321 does not allow there, or a broken quoted string.
    #[error("the local part has a character that is not allowed")]
    LocalPart,
    /// The domain is not a host name.
    #[error("the domain is not a host name")]
    Domain,
    /// The domain is an address literal, as in `user@[192.0.2.1]`.
    #[error("address literals are not accepted")]
    Literal,
    /// The local part or the domain exceeds its maximum length.
    #[error("the address is too long")]
    TooLong,
    /// The address has a non-ASCII character, but SMTPUTF8 is not in use (RFC 6531 section 3.5).
    #[error("the address needs SMTPUTF8")]
    NeedsUtf8,
}

/// A mailbox: `local-part@domain`. `Display` shows it as written.
///
/// The domain of a sender may also be an address literal, or a name that cannot exist.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Address {
    text: Box<str>,
    at: u16,
    domain: Box<str>,
}

impl Address {
    /// Parses a mailbox without angle brackets. `utf8` allows non-ASCII characters, as after the
    /// SMTPUTF8 parameter.
    ///
    /// # Errors
    ///
    /// Fails if the local part or the domain is missing, invalid or too long. An address literal
    /// gives [`AddressError::Literal`], and non-ASCII text without `utf8` gives
    /// [`AddressError::NeedsUtf8`].
    pub fn parse(text: &str, utf8: bool) -> Result<Self, AddressError> {
        if !utf8 && !text.is_ascii() {
            return Err(AddressError::NeedsUtf8);
        }
        Self::parse_with(text, LOCAL_PART_BYTES_MAX, domain_to_ascii)
    }

    /// Parses the address of a sender leniently. As their domain, devices use an IP address, with
    /// or without brackets, or a hostname that is not valid in DNS. No mail is sent there unless
    /// the sender is confirmed.
    ///
    /// Some clients omit the quotes that a local part such as `DOM\scan` needs. The quotes are
    /// added here, so that the next server accepts the address.
    ///
    /// # Errors
    ///
    /// Fails if the local part or the domain is missing, too long, or invalid even by these lenient
    /// rules.
    pub fn parse_sender(text: &str) -> Result<Self, AddressError> {
        let parse = |text: &str| {
            Self::parse_with(text, SENDER_LOCAL_PART_BYTES_MAX, |domain| {
                domain_to_ascii(domain).or_else(|error| {
                    let is_ok = is_address_literal(domain) || is_loose_host_name(domain);
                    if is_ok { Ok(domain.to_ascii_lowercase().into()) } else { Err(error) }
                })
            })
        };
        parse(text).or_else(|error| parse(&quote_local_part(text).ok_or(error)?))
    }

    /// Parses an address with the given length limit and domain conversion. A trailing dot, as in
    /// DNS, is dropped.
    fn parse_with(
        text: &str,
        local_part_bytes_max: usize,
        to_ascii: impl Fn(&str) -> Result<Box<str>, AddressError>,
    ) -> Result<Self, AddressError> {
        let text = text.strip_suffix('.').unwrap_or(text);
        let at = find_at_sign(text)?;
        let (local, domain) = (&text[..at], &text[at + 1..]);
        if local.is_empty() || domain.is_empty() {
            return Err(AddressError::Incomplete);
        }
        if local.len() > local_part_bytes_max || domain.len() > DOMAIN_BYTES_MAX {
            return Err(AddressError::TooLong);
        }
        check_local_part(local)?;
        let domain = to_ascii(domain)?;
        let at = u16::try_from(at).map_err(|_| AddressError::TooLong)?;
        Ok(Self { text: text.into(), at, domain })
    }

    /// Returns the local part as it was written, including any quotes.
    pub fn local_part(&self) -> &str {
        &self.text[..usize::from(self.at)]
    }

    /// Returns the local part with quotes and backslashes only where they are needed. Quoting does
    /// not change the mailbox (RFC 5321 section 4.1.2).
    pub fn plain_local_part(&self) -> Cow<'_, str> {
        self.unquoted(is_valid_unquoted)
    }

    /// Returns the local part, without its quotes if `is_plain` accepts the unquoted text.
    fn unquoted(&self, is_plain: fn(&str) -> bool) -> Cow<'_, str> {
        let local = self.local_part();
        let Some(quoted) = local.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) else {
            return Cow::Borrowed(local);
        };
        let (mut plain, mut chars) = (String::with_capacity(local.len()), quoted.chars());
        while let Some(c) = chars.next() {
            plain.extend(if c == '\\' { chars.next() } else { Some(c) });
        }
        if is_plain(&plain) {
            return Cow::Owned(plain);
        }
        Cow::Owned(quoted_string(&plain))
    }

    /// Returns the domain as a lowercase A-label, the form that all tables use.
    pub fn domain(&self) -> &str {
        &self.domain
    }

    /// Returns an address with the same local part in `domain`, or `None` if that address is
    /// invalid.
    pub(crate) fn with_domain(&self, domain: &str) -> Option<Self> {
        Self::parse(&format!("{}@{domain}", self.local_part()), true).ok()
    }

    /// Returns the address as it was written.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Returns whether the address can be sent to a server without SMTPUTF8.
    pub fn is_ascii(&self) -> bool {
        self.text.is_ascii()
    }

    /// Returns whether the address follows RFC 5321 section 4.1.2 to the letter.
    pub fn is_strict(&self) -> bool {
        let local = self.local_part();
        let is_label = |label: &str| label.trim_matches(['-', '_']) == label;
        self.is_ascii()
            && (local.starts_with('"') || is_dot_string(local))
            && self.domain.split('.').all(is_label)
    }

    /// Returns the address for RCPT TO at a customer's server, with the domain as an A-label and
    /// without needless quotes. A rejection then concerns the mailbox, and not the client's unusual
    /// spelling. Quotes around misplaced dots stay, because a strict server needs them.
    pub fn mailbox(&self) -> Cow<'_, str> {
        let domain_is_ascii = self.text[usize::from(self.at)..].is_ascii();
        match self.unquoted(is_dot_string) {
            Cow::Borrowed(_) if domain_is_ascii => Cow::Borrowed(&self.text),
            local => Cow::Owned(format!("{local}@{}", self.domain)),
        }
    }

    /// Returns the canonical form of the mailbox, which tables use: the domain as a lowercase
    /// A-label, the local part in lowercase if it is ASCII, and no needless quotes.
    ///
    /// Any other local part keeps its case and its Unicode form. Case folding and normalization map
    /// some letters to ASCII (`ı` to `i`, `ſ` to `s`, the Kelvin sign to `k`), and the rejections
    /// of a look-alike would then count against the mailbox it imitates. Tags stay as well: `a+b`
    /// and `a` are two addresses.
    pub fn canonical(&self) -> String {
        let mut local = self.plain_local_part().into_owned();
        if local.is_ascii() {
            local.make_ascii_lowercase();
        }
        local + "@" + &self.domain
    }

    /// Returns whether both addresses have the same canonical form.
    pub fn is_same_mailbox(&self, other: &Self) -> bool {
        let (one, two) = (self.plain_local_part(), other.plain_local_part());
        let is_same = one == two || (one.is_ascii() && one.eq_ignore_ascii_case(&two));
        is_same && self.domain == other.domain
    }

    /// Returns whether the local part is `postmaster`, ignoring case (RFC 5321 section 4.5.1).
    pub fn is_postmaster(&self) -> bool {
        self.plain_local_part().eq_ignore_ascii_case("postmaster")
    }

    /// Returns whether this is `postmaster` or `abuse` (RFC 2142), which many servers exempt from all
    /// checks.
    pub fn is_usually_exempt(&self) -> bool {
        self.is_postmaster() || self.plain_local_part().eq_ignore_ascii_case("abuse")
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl serde::Serialize for Address {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.text)
    }
}

impl<'de> serde::Deserialize<'de> for Address {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = Cow::<'de, str>::deserialize(deserializer)?;
        Self::parse_sender(&text).map_err(serde::de::Error::custom)
    }
}

/// Converts a domain name to a lowercase A-label. Full-width letters, ideographic full stops and
/// the like are mapped by UTS 46, so that each domain has one spelling in all tables.
///
/// # Errors
///
/// Returns [`AddressError::Literal`] for an address literal, and [`AddressError::Domain`] for any
/// other text that is not a host name.
pub fn domain_to_ascii(text: &str) -> Result<Box<str>, AddressError> {
    if text.starts_with('[') {
        return Err(AddressError::Literal);
    }
    if is_plain_host_name(text) {
        return Ok(text.to_ascii_lowercase().into());
    }
    // UTS 46 keeps invalid ASCII characters, so the result must be checked as well.
    let ascii = idna::domain_to_ascii_strict(text).map_err(|_| AddressError::Domain)?;
    if is_plain_host_name(&ascii) { Ok(ascii.into()) } else { Err(AddressError::Domain) }
}

/// Returns whether `text` is an ASCII host name: letters, digits, hyphens and underscores in labels
/// of 1 to 63 bytes, at most 255 in total. The last label must have a letter, which excludes
/// `2130706433` and `127.0.0.1`. A-labels must be valid IDNA.
fn is_plain_host_name(text: &str) -> bool {
    let label_ok = |label: &str| {
        (1..=63).contains(&label.len())
            && !label.starts_with('-')
            && !label.ends_with('-')
            && label.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_')
    };
    text.len() <= DOMAIN_BYTES_MAX
        && text.split('.').all(label_ok)
        && text.rsplit('.').next().is_some_and(|l| l.bytes().any(|b| b.is_ascii_alphabetic()))
        && text.split('.').all(|label| {
            !label.get(..4).is_some_and(|p| p.eq_ignore_ascii_case("xn--"))
                || idna::domain_to_unicode(label).1.is_ok()
        })
}

/// Returns whether `text` is a literal such as `[192.0.2.1]` or `[IPv6:2001:db8::1]` (RFC 5321
/// section 4.1.3).
fn is_address_literal(text: &str) -> bool {
    let inside = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    inside.is_some_and(|inside| {
        let ok = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b':' | b'-' | b'%');
        !inside.is_empty() && inside.bytes().all(ok)
    })
}

/// Returns whether `text` looks like a host name, even an invalid one such as `192.0.2.1` or
/// `-pc.example`.
fn is_loose_host_name(text: &str) -> bool {
    let ok = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_');
    text.split('.').all(|label| !label.is_empty() && label.bytes().all(ok))
}

/// Returns the address with its local part quoted, or `None` if that part has spaces or angle
/// brackets. The client must quote those itself: a server that does not know quoted strings could
/// take what follows them for parameters.
fn quote_local_part(text: &str) -> Option<String> {
    let (local, domain) = text.rsplit_once('@')?;
    let is_safe = !local.is_empty() && !local.contains([' ', '<', '>']);
    is_safe.then(|| format!("{}@{domain}", quoted_string(local)))
}

fn quoted_string(plain: &str) -> String {
    format!("\"{}\"", plain.replace('\\', "\\\\").replace('"', "\\\""))
}

/// Returns the index of the `@` that ends the local part.
fn find_at_sign(text: &str) -> Result<usize, AddressError> {
    if !text.starts_with('"') {
        return text.find('@').ok_or(AddressError::Incomplete);
    }
    let mut escaped = false;
    for (index, byte) in text.bytes().enumerate().skip(1) {
        match byte {
            _ if escaped => escaped = false,
            b'\\' => escaped = true,
            b'"' if text.as_bytes().get(index + 1) == Some(&b'@') => return Ok(index + 1),
            b'"' => return Err(AddressError::LocalPart),
            _ => {}
        }
    }
    Err(AddressError::LocalPart)
}

/// Checks that a local part consists of atoms and dots, or is a quoted string (RFC 5321 section
/// 4.1.2). Non-ASCII characters are allowed as in RFC 6531, except controls, white space and other
/// invisible separators.
fn check_local_part(local: &str) -> Result<(), AddressError> {
    let ok = match local.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
        Some(quoted) if local.len() >= 2 => {
            let ascii_ok = |c: char| !c.is_ascii() || (' '..='~').contains(&c);
            quoted.chars().all(|c| ascii_ok(c) && !is_invisible(c))
        }
        _ => is_valid_unquoted(local),
    };
    if ok { Ok(()) } else { Err(AddressError::LocalPart) }
}

/// Returns whether a local part is acceptable without quotes. `a/../b` is not, since some servers
/// have a file for each mailbox.
fn is_valid_unquoted(local: &str) -> bool {
    !local.is_empty()
        && local.chars().all(|c| c == '.' || (is_atext(c) && !is_invisible(c)))
        && local.split('/').all(|part| part != "..")
}

/// Returns whether a local part is a strict `Dot-string` of RFC 5321, without leading, trailing or
/// double dots.
fn is_dot_string(local: &str) -> bool {
    is_valid_unquoted(local) && local.split('.').all(|atom| !atom.is_empty())
}

fn is_atext(c: char) -> bool {
    !c.is_ascii() || c.is_ascii_alphanumeric() || "!#$%&'*+-/=?^_`{|}~".contains(c)
}

/// Returns whether `c` is invisible, and so could make different mailboxes look the same.
fn is_invisible(c: char) -> bool {
    (!c.is_ascii() && (c.is_control() || c.is_whitespace()))
        || matches!(c, '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}'
            | '\u{2060}'..='\u{2064}' | '\u{2066}'..='\u{206f}' | '\u{feff}')
}

#[cfg(test)]
mod tests;
