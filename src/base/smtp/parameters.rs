//! The parameters of MAIL and RCPT: SIZE (RFC 1870), BODY (RFC 6152), SMTPUTF8 (RFC 6531), and
//! RET, ENVID, NOTIFY, ORCPT (RFC 3461).
//!
//! ENVID and ORCPT matter only for DSNs, so they never cause a rejection: invalid xtext is
//! re-encoded or ignored. The values stay encoded, because they are relayed. Their decoded text is
//! checked, because it is written to DSNs.

use super::canned::{self, Canned};
use super::{BodyType, Notify, Ret, xtext};

/// The maximum length of the ENVID parameter (RFC 3461 section 4.4).
const ENVID_CHARACTERS_MAX: usize = 100;
/// The maximum length of the ORCPT parameter (RFC 3461 section 4.2).
const ORCPT_CHARACTERS_MAX: usize = 500;
/// The maximum number of digits in the SIZE parameter (RFC 1870 section 6).
const SIZE_DIGITS_MAX: usize = 20;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MailParameters {
    /// The message size that the client declared with SIZE. A value beyond 64 bits becomes
    /// `u64::MAX`.
    pub size: Option<u64>,
    pub body: Option<BodyType>,
    pub smtputf8: bool,
    pub ret: Option<Ret>,
    /// The ENVID parameter, still encoded as xtext, or `None` if it is missing or invalid.
    pub envid: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RcptParameters {
    pub notify: Option<Notify>,
    /// The ORCPT parameter, still encoded, or `None` if it is missing or invalid.
    pub orcpt: Option<String>,
}

impl MailParameters {
    /// Parses the space-separated parameters of a MAIL command.
    ///
    /// # Errors
    ///
    /// Returns the reply to send if a parameter is unknown, or if SIZE, BODY, SMTPUTF8 or RET is
    /// invalid or repeated.
    pub fn parse(text: &str) -> Result<Self, Canned> {
        let mut found = Self::default();
        for (name, value) in split(text) {
            if name.eq_ignore_ascii_case("SIZE") {
                set_once(&mut found.size, size(value).ok_or(canned::BAD_SIZE)?)?;
            } else if name.eq_ignore_ascii_case("BODY") {
                set_once(&mut found.body, body(value).ok_or(canned::BAD_BODY)?)?;
            } else if name.eq_ignore_ascii_case("SMTPUTF8") {
                match value {
                    Some(_) => return Err(canned::BAD_SMTPUTF8),
                    None if found.smtputf8 => return Err(canned::TWICE),
                    None => found.smtputf8 = true,
                }
            } else if name.eq_ignore_ascii_case("RET") {
                set_once(&mut found.ret, ret(value).ok_or(canned::BAD_RET)?)?;
            } else if name.eq_ignore_ascii_case("ENVID") {
                found.envid = envid(value);
            } else if name.eq_ignore_ascii_case("AUTH") {
                // AUTH names the submitter (RFC 4954 section 5). It is ignored, because anybody can
                // write it.
            } else {
                return Err(canned::UNKNOWN_PARAMETER);
            }
        }
        Ok(found)
    }
}

impl RcptParameters {
    /// Parses the space-separated parameters of an RCPT command. `utf8` is true in a transaction
    /// with SMTPUTF8.
    ///
    /// # Errors
    ///
    /// Returns the reply to send if a parameter is unknown, or if NOTIFY is invalid or repeated.
    pub fn parse(text: &str, utf8: bool) -> Result<Self, Canned> {
        let mut found = Self::default();
        for (name, value) in split(text) {
            if name.eq_ignore_ascii_case("NOTIFY") {
                set_once(&mut found.notify, notify(value).ok_or(canned::BAD_NOTIFY)?)?;
            } else if name.eq_ignore_ascii_case("ORCPT") {
                found.orcpt = orcpt(value, utf8);
            } else {
                return Err(canned::UNKNOWN_PARAMETER);
            }
        }
        Ok(found)
    }
}

/// Splits space-separated parameters of the form `NAME=value` or `NAME` into names and values.
fn split(text: &str) -> impl Iterator<Item = (&str, Option<&str>)> {
    text.split(' ').filter(|word| !word.is_empty()).map(|word| match word.split_once('=') {
        Some((name, value)) => (name, Some(value)),
        None => (word, None),
    })
}

fn set_once<T>(place: &mut Option<T>, value: T) -> Result<(), Canned> {
    if place.replace(value).is_some() { Err(canned::TWICE) } else { Ok(()) }
}

fn size(value: Option<&str>) -> Option<u64> {
    let digits = value?;
    let ok =
        (1..=SIZE_DIGITS_MAX).contains(&digits.len()) && digits.bytes().all(|b| b.is_ascii_digit());
    ok.then(|| digits.parse().unwrap_or(u64::MAX))
}

fn body(value: Option<&str>) -> Option<BodyType> {
    let value = value?;
    if value.eq_ignore_ascii_case("7BIT") {
        Some(BodyType::SevenBit)
    } else if value.eq_ignore_ascii_case("8BITMIME") {
        Some(BodyType::EightBitMime)
    } else {
        None
    }
}

fn ret(value: Option<&str>) -> Option<Ret> {
    let value = value?;
    if value.eq_ignore_ascii_case("FULL") {
        Some(Ret::Full)
    } else if value.eq_ignore_ascii_case("HDRS") {
        Some(Ret::Hdrs)
    } else {
        None
    }
}

fn notify(value: Option<&str>) -> Option<Notify> {
    let value = value?;
    if value.eq_ignore_ascii_case("NEVER") {
        return Some(Notify::NEVER);
    }
    let mut notify = Notify::NEVER;
    for word in value.split(',') {
        if word.eq_ignore_ascii_case("SUCCESS") {
            notify.success = true;
        } else if word.eq_ignore_ascii_case("FAILURE") {
            notify.failure = true;
        } else if word.eq_ignore_ascii_case("DELAY") {
            notify.delay = true;
        } else {
            return None;
        }
    }
    Some(notify)
}

fn envid(value: Option<&str>) -> Option<String> {
    let envid = xtext::encode(&xtext::decode(value?)?);
    (1..=ENVID_CHARACTERS_MAX).contains(&envid.len()).then_some(envid)
}

/// Validates and normalizes an ORCPT value of the form `type;xtext`. The type `utf-8` (RFC 6533)
/// has its own escapes, which are optional in a transaction with SMTPUTF8.
fn orcpt(value: Option<&str>, utf8: bool) -> Option<String> {
    let (kind, address) = value?.split_once(';')?;
    let kind_ok = !kind.is_empty() && kind.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-');
    let address = if kind.eq_ignore_ascii_case("utf-8") {
        let ok = (utf8 || address.is_ascii()) && is_clean_utf8_address(address);
        ok.then(|| address.to_owned())?
    } else {
        xtext::encode(&xtext::decode(address)?)
    };
    let orcpt = format!("{kind};{address}");
    let ok = kind_ok && !address.is_empty() && orcpt.len() <= ORCPT_CHARACTERS_MAX;
    ok.then_some(orcpt)
}

/// Returns whether `text` is a `utf-8-addr-xtext` or `utf-8-addr-unitext` (RFC 6533 section 3)
/// without control characters.
fn is_clean_utf8_address(text: &str) -> bool {
    let mut rest = text;
    while let Some((before, after)) = rest.split_once("\\x{") {
        let Some((digits, behind)) = after.split_once('}') else { return false };
        let digits_ok = digits.bytes().all(|b| b.is_ascii_digit() || (b'A'..=b'F').contains(&b));
        let character = u32::from_str_radix(digits, 16).ok().and_then(char::from_u32);
        if !digits_ok || !before.chars().all(is_unescaped) || character.is_none_or(char::is_control)
        {
            return false;
        }
        rest = behind;
    }
    rest.chars().all(is_unescaped)
}

fn is_unescaped(c: char) -> bool {
    matches!(c, '!'..='~' if !matches!(c, '+' | '=' | '\\'))
        || (!c.is_ascii() && !c.is_control() && !c.is_whitespace())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_parameter_for_notifications_is_encoded_again_or_ignored() {
        for (text, expected) in [
            ("a+2Bb", Some("a+2Bb")),
            ("a=b", Some("a+3Db")),
            ("a+3db", Some("a+3Db")),
            ("a+tag", Some("a+2Btag")),
            ("a+0D+0A", None),
            ("grün", None),
            ("", None),
        ] {
            let mail = MailParameters::parse(&format!(" ENVID={text} SIZE=1")).unwrap();
            assert_eq!((mail.envid.as_deref(), mail.size), (expected, Some(1)), "{text}");
            let rcpt = format!(" ORCPT=rfc822;{text} NOTIFY=NEVER");
            let rcpt = RcptParameters::parse(&rcpt, false).unwrap();
            let orcpt = expected.map(|expected| format!("rfc822;{expected}"));
            assert_eq!((rcpt.orcpt, rcpt.notify), (orcpt, Some(Notify::NEVER)), "{text}");
        }
        let long = format!("=rfc822;{}", "x".repeat(500));
        for text in ["", "=", "=a@b.test", "=;a", "=a/b;c", "=utf-8;a\\x{0A}", &long] {
            let found = RcptParameters::parse(&format!(" ORCPT{text}"), true).unwrap();
            assert_eq!(found.orcpt, None, "{text}");
        }
        let long = format!(" ENVID={}", "x".repeat(101));
        assert_eq!(MailParameters::parse(&long).unwrap().envid, None);
    }
}
