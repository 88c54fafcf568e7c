//! The extensions that a server offers in its reply to EHLO (RFC 5321 section 4.1.1.1).

use mxfleet_base::smtp::Reply;
use mxfleet_state::domains::{Extension, Extensions};

/// The SMTP extensions that a server offers, as far as this client uses them. A server without EHLO
/// has none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Capabilities {
    /// Whether the server offers PIPELINING (RFC 2920).
    pub(crate) pipelining: bool,
    /// The largest message that the server accepts (SIZE, RFC 1870); 0 if there is no limit, and
    /// `None` without the extension.
    pub(crate) size: Option<u64>,
    /// Whether the server offers 8BITMIME (RFC 6152).
    pub(crate) eight_bit_mime: bool,
    /// Whether the server offers SMTPUTF8 (RFC 6531).
    pub(crate) smtputf8: bool,
    /// Whether the server offers STARTTLS (RFC 3207).
    pub(crate) starttls: bool,
    /// Whether the server offers delivery status notifications (RFC 3461).
    pub(crate) dsn: bool,
    /// Whether the server offers ENHANCEDSTATUSCODES (RFC 2034).
    pub(crate) enhanced_status_codes: bool,
    /// Whether the server offers AUTH (RFC 4954) with the mechanism PLAIN.
    pub(crate) auth_plain: bool,
    pub(crate) auth_login: bool,
    /// The attributes that the server accepts in XCLIENT, a Postfix extension.
    pub(crate) xclient: Option<String>,
    /// The most recipients in one transaction (RCPTMAX, RFC 9422).
    pub(crate) recipients_max: Option<usize>,
    /// The most transactions on one connection (MAILMAX, RFC 9422).
    pub(crate) transactions_max: Option<u32>,
    /// Whether the server deferred EHLO and accepted HELO, so that it may have extensions at other
    /// times.
    pub(crate) are_unknown: bool,
}

impl Capabilities {
    /// Parses the reply to EHLO. The first line is the server's name. Unknown extensions and
    /// invalid values are ignored.
    pub(crate) fn parse(reply: &Reply) -> Self {
        let mut found = Self::default();
        for line in reply.lines.iter().skip(1) {
            let mut words = line.split_ascii_whitespace();
            let Some(keyword) = words.next() else { continue };
            match keyword.to_ascii_uppercase().as_str() {
                "PIPELINING" => found.pipelining = true,
                "SIZE" => found.size = Some(words.next().and_then(|n| n.parse().ok()).unwrap_or(0)),
                "8BITMIME" => found.eight_bit_mime = true,
                "SMTPUTF8" => found.smtputf8 = true,
                "STARTTLS" => found.starttls = true,
                "DSN" => found.dsn = true,
                "AUTH" => {
                    for mechanism in words {
                        found.auth_plain |= mechanism.eq_ignore_ascii_case("PLAIN");
                        found.auth_login |= mechanism.eq_ignore_ascii_case("LOGIN");
                    }
                }
                "XCLIENT" => found.xclient = Some(words.collect::<Vec<_>>().join(" ")),
                "ENHANCEDSTATUSCODES" => found.enhanced_status_codes = true,
                "LIMITS" => words.for_each(|limit| found.add_limit(limit)),
                _ => {}
            }
        }
        found
    }

    /// Returns these capabilities with `extensions` turned off.
    pub(crate) fn without(mut self, extensions: Extensions) -> Self {
        for extension in extensions.iter() {
            match extension {
                Extension::Pipelining => self.pipelining = false,
                Extension::Size => self.size = None,
                Extension::EightBitMime => self.eight_bit_mime = false,
                Extension::SmtpUtf8 => self.smtputf8 = false,
                Extension::Dsn => self.dsn = false,
                Extension::StartTls => self.starttls = false,
                Extension::Ehlo => return Self::default(),
            }
        }
        self
    }

    /// Parses one `NAME=VALUE` of the LIMITS extension. A limit of zero would forbid all mail, so
    /// it is ignored as a mistake (RFC 9422 section 5).
    fn add_limit(&mut self, limit: &str) {
        match limit.split_once('=') {
            Some((name, n)) if name.eq_ignore_ascii_case("RCPTMAX") => {
                self.recipients_max = n.parse().ok().filter(|n| *n > 0);
            }
            Some((name, n)) if name.eq_ignore_ascii_case("MAILMAX") => {
                self.transactions_max = n.parse().ok().filter(|n| *n > 0);
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(lines: &[&str]) -> Capabilities {
        let lines = lines.iter().map(|line| (*line).to_owned()).collect();
        Capabilities::parse(&Reply { code: 250, enhanced: None, lines })
    }

    #[test]
    fn keywords_are_parsed_in_any_case() {
        let found = parse(&[
            "PIPELINING.example.test greets you",
            "pipelining",
            "SIZE 1000",
            "8BITMIME",
            "SMTPUTF8",
            "DSN",
            "STARTTLS",
            "ENHANCEDSTATUSCODES",
            "LIMITS RCPTMAX=7 MAILMAX=x FOO=1 rcptmax",
            "X-EXPERIMENT",
            "AUTH CRAM-MD5 login",
            "XCLIENT ADDR HELO",
            "",
        ]);
        assert_eq!(
            found,
            Capabilities {
                pipelining: true,
                size: Some(1000),
                eight_bit_mime: true,
                smtputf8: true,
                starttls: true,
                dsn: true,
                enhanced_status_codes: true,
                auth_plain: false,
                auth_login: true,
                xclient: Some("ADDR HELO".to_owned()),
                recipients_max: Some(7),
                transactions_max: None,
                are_unknown: false,
            }
        );
    }

    #[test]
    fn a_size_without_a_number_is_no_limit() {
        assert_eq!(parse(&["x", "SIZE"]).size, Some(0));
        assert_eq!(parse(&["x", "SIZE -5"]).size, Some(0));
        assert_eq!(parse(&["SIZE 5"]).size, None);
    }

    #[test]
    fn limits_of_zero_are_ignored() {
        let found = parse(&["x", "LIMITS RCPTMAX=0 MAILMAX=0"]);
        assert_eq!((found.recipients_max, found.transactions_max), (None, None));
    }
}
