//! Parses and expands SPF macros such as `%{i}` (RFC 7208 section 7).

use std::net::IpAddr;

/// The maximum length of an expanded domain name. Longer names lose labels on the left.
const DOMAIN_BYTES_MAX: usize = 253;
const DELIMITERS: &str = ".-+,/_=";

/// A validated string from an SPF record that may contain macros. It is parsed again when it is
/// expanded, because the parsed form would take fifty times the memory while a lookup waits.
#[derive(Debug)]
pub(super) struct MacroString(Box<str>);

#[derive(Debug)]
enum Piece {
    Text(String),
    Macro { letter: char, escapes: bool, parts: usize, reverses: bool, delimiters: String },
}

/// The values that SPF macros expand to.
#[derive(Debug, Clone, Copy)]
pub(super) struct MacroValues<'a> {
    pub(super) ip: IpAddr,
    pub(super) helo: &'a str,
    pub(super) local_part: &'a str,
    pub(super) sender_domain: &'a str,
    /// The domain whose SPF record is being evaluated.
    pub(super) domain: &'a str,
    /// The client's confirmed reverse DNS name, or `unknown`.
    pub(super) client_name: &'a str,
}

impl MacroString {
    /// Parses a `domain-spec`, which must end in a macro or in a top-level domain.
    pub(super) fn parse_domain_spec(text: &str) -> Option<Self> {
        let (_, end) = Self::parse(text)?;
        let is_domain = match end.strip_suffix('.').unwrap_or(end).rsplit_once('.') {
            Some((_, label)) => is_top_level(label),
            None => end.is_empty() && !text.is_empty(),
        };
        is_domain.then(|| Self(text.into()))
    }

    /// Parses a `macro-string`, which need not be a domain name.
    pub(super) fn parse_macro_string(text: &str) -> Option<Self> {
        Self::parse(text).map(|_| Self(text.into()))
    }

    /// Splits `text` into literals and macros. Returns these pieces, and the text after the last
    /// macro.
    fn parse(text: &str) -> Option<(Vec<Piece>, &str)> {
        let (mut pieces, mut rest) = (Vec::new(), text);
        if !text.bytes().all(|byte| byte.is_ascii_graphic()) {
            return None;
        }
        while let Some((before, after)) = rest.split_once('%') {
            pieces.push(Piece::Text(before.to_owned()));
            let (kind, left) = after.split_at_checked(1)?;
            rest = left;
            pieces.push(match kind {
                "%" => Piece::Text("%".to_owned()),
                "_" => Piece::Text(" ".to_owned()),
                "-" => Piece::Text("%20".to_owned()),
                "{" => {
                    let (inside, left) = left.split_once('}')?;
                    rest = left;
                    Piece::parse(inside)?
                }
                _ => return None,
            });
        }
        pieces.push(Piece::Text(rest.to_owned()));
        Some((pieces, rest))
    }

    fn pieces(&self) -> Vec<Piece> {
        Self::parse(&self.0).unwrap_or_default().0
    }

    /// Returns whether the string uses `%{p}`, the client's name, which needs DNS lookups.
    pub(super) fn has_client_name(&self) -> bool {
        self.pieces().iter().any(|piece| matches!(piece, Piece::Macro { letter: 'p', .. }))
    }

    /// Expands the macros into a domain name, and drops leading labels if the name is too long.
    pub(super) fn expand(&self, values: MacroValues<'_>) -> String {
        // Only the right end of a long name is kept (RFC 7208 section 7.3), so expansion runs from
        // the right and stops early.
        let mut expanded = String::new();
        for piece in self.pieces().iter().rev() {
            if expanded.len() > DOMAIN_BYTES_MAX + ".".len() {
                break;
            }
            expanded.insert_str(0, &piece.expand(values));
        }
        let mut name = expanded.strip_suffix('.').unwrap_or(&expanded);
        while name.len() > DOMAIN_BYTES_MAX {
            let Some((_, shorter)) = name.split_once('.') else { break };
            name = shorter;
        }
        name.to_owned()
    }
}

/// Returns whether `label` can be a top-level domain: letters, digits and inner hyphens, but not
/// only digits.
fn is_top_level(label: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
    label.bytes().all(is_allowed)
        && label.bytes().any(|byte| !byte.is_ascii_digit())
        && !label.starts_with('-')
        && !label.ends_with('-')
}

impl Piece {
    /// Parses the text between the braces of a macro: a letter, then optionally a number of parts,
    /// `r` and delimiters.
    fn parse(text: &str) -> Option<Self> {
        let letter = text.chars().next().filter(|c| "slodiphv".contains(c.to_ascii_lowercase()))?;
        let rest = &text[1..];
        let digits = rest.len() - rest.trim_start_matches(|c: char| c.is_ascii_digit()).len();
        let (digits, rest) = rest.split_at(digits);
        let parts = match digits {
            "" => usize::MAX,
            _ => digits.parse().ok().filter(|parts| *parts > 0)?,
        };
        let reversed = rest.strip_prefix(['r', 'R']);
        let delimiters = reversed.unwrap_or(rest);
        delimiters.chars().all(|c| DELIMITERS.contains(c)).then(|| Self::Macro {
            letter: letter.to_ascii_lowercase(),
            escapes: letter.is_ascii_uppercase(),
            parts,
            reverses: reversed.is_some(),
            delimiters: match delimiters {
                "" => ".".to_owned(),
                _ => DELIMITERS.chars().filter(|c| delimiters.contains(*c)).collect(),
            },
        })
    }

    fn expand(&self, values: MacroValues<'_>) -> String {
        let (letter, escapes, parts, reverses, delimiters) = match self {
            Self::Text(text) => return text.clone(),
            Self::Macro { letter, escapes, parts, reverses, delimiters } => {
                (letter, escapes, parts, reverses, delimiters)
            }
        };
        let value = match letter {
            's' => format!("{}@{}", values.local_part, values.sender_domain),
            'l' => values.local_part.to_owned(),
            'o' => values.sender_domain.to_owned(),
            'd' => values.domain.to_owned(),
            'i' => dotted_address(values.ip),
            'p' => values.client_name.to_owned(),
            'h' => values.helo.to_owned(),
            _ => if values.ip.is_ipv4() { "in-addr" } else { "ip6" }.to_owned(),
        };
        // The value is split lazily, so the work is proportional to the length of the result.
        let split = value.split(|c| delimiters.contains(c));
        let mut wanted: Vec<&str> = if *reverses {
            split.take(*parts).collect()
        } else {
            split.rev().take(*parts).collect()
        };
        wanted.reverse();
        let text = wanted.join(".");
        if *escapes { escape(&text) } else { text }
    }
}

/// Formats an address for the macro `%{i}`. An IPv6 address gets one label for each hex digit.
fn dotted_address(ip: IpAddr) -> String {
    match ip {
        IpAddr::V4(ip) => ip.to_string(),
        IpAddr::V6(ip) => {
            let digits = format!("{:032x}", u128::from(ip));
            digits.chars().map(String::from).collect::<Vec<_>>().join(".")
        }
    }
}

/// Percent-encodes `text` as in a URL (RFC 3986 section 2.3).
fn escape(text: &str) -> String {
    let encode = |byte: u8| match byte {
        b'-' | b'.' | b'_' | b'~' => char::from(byte).to_string(),
        _ if byte.is_ascii_alphanumeric() => char::from(byte).to_string(),
        _ => format!("%{byte:02X}"),
    };
    text.bytes().map(encode).collect()
}
