//! Parses the commands of a client (RFC 5321 section 4.1, RFC 3030, 3461, 6531). Errors are the
//! replies to send.
//!
//! Like Postfix, the parser accepts common mistakes in MAIL and RCPT, because the senders' programs
//! will not change: blanks before the address, tabs, missing or doubled angle brackets, a name
//! before the address, and source routes of senders.

use super::address::{DOMAIN_BYTES_MAX, domain_to_ascii};
use super::canned::{self, Canned};
use super::parameters::{MailParameters, RcptParameters};
use super::{Address, AddressError, ReversePath};

/// The maximum length of the name in EHLO or HELO.
const HELO_BYTES_MAX: usize = 255;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// The client sent HELO with this name.
    Helo(String),
    /// The client sent EHLO with this name.
    Ehlo(String),
    Mail(Mail),
    Rcpt(Rcpt),
    Data,
    Bdat(Chunk),
    /// The client sent a malformed BDAT, so the end of its chunk is unknown.
    BdatBroken,
    Rset,
    /// The client sent NOOP. Any parameter is ignored.
    Noop,
    /// The client sent HELP. Any parameter is ignored.
    Help,
    Vrfy,
    /// The client sent ETRN (RFC 1985) for this domain, given as a lowercase A-label.
    Etrn(Box<str>),
    StartTls,
    Quit,
    /// The client sent an SMTP command that we do not support, such as EXPN or AUTH.
    Unsupported,
    /// The client sent an HTTP request, as a browser can be tricked into doing.
    Foreign,
}

/// A parsed MAIL FROM command with its parameters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mail {
    /// The envelope sender, or `None` for the null reverse-path `<>`.
    pub from: ReversePath,
    /// The parameters SIZE, BODY, SMTPUTF8, RET and ENVID.
    pub parameters: MailParameters,
}

/// A parsed RCPT TO command with its parameters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rcpt {
    /// The recipient, or `None` for `<Postmaster>` without a domain (RFC 5321 section 4.5.1).
    pub to: Option<Address>,
    /// The DSN parameters NOTIFY and ORCPT.
    pub parameters: RcptParameters,
}

/// The arguments of a BDAT command, which announces one chunk of a message (RFC 3030).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Chunk {
    /// The size of the chunk that follows the BDAT command.
    pub bytes: u64,
    /// Whether this is the last chunk of the message.
    pub last: bool,
}

/// Parses a command line without its CRLF. `utf8` allows non-ASCII recipients, as in a transaction
/// with SMTPUTF8.
///
/// # Errors
///
/// Returns the reply to send if the command is unknown, or has an invalid character, address or
/// parameter. A malformed BDAT yields [`Command::BdatBroken`] instead.
pub fn parse(line: &[u8], utf8: bool) -> Result<Command, Canned> {
    if line.contains(&b'\t') {
        let blank = |byte: &u8| if *byte == b'\t' { b' ' } else { *byte };
        return parse(&line.iter().map(blank).collect::<Vec<u8>>(), utf8);
    }
    if line.iter().any(u8::is_ascii_control) {
        return Err(canned::CONTROL);
    }
    // Trailing white space is allowed (RFC 5321 section 4.1.1).
    let line = line.trim_ascii_end();
    if let Some(name) = strip_verb(line, b"EHLO ") {
        return helo_name(name).map(Command::Ehlo);
    }
    if let Some(name) = strip_verb(line, b"HELO ") {
        return helo_name(name).map(Command::Helo);
    }
    let Ok(line) = str::from_utf8(line) else {
        let has_address = starts_with(line, b"MAIL ") || starts_with(line, b"RCPT ");
        return Err(if has_address { canned::NEEDS_UTF8 } else { canned::NOT_TEXT });
    };
    let (verb, rest) = line.split_once(' ').unwrap_or((line, ""));
    let bare = |command| if rest.is_empty() { Ok(command) } else { Err(canned::NO_PARAMETER) };
    let is = |name: &str| verb.eq_ignore_ascii_case(name);
    if is("RCPT") {
        rcpt(rest, utf8).map(Command::Rcpt)
    } else if is("MAIL") {
        mail(rest).map(Command::Mail)
    } else if is("EHLO") || is("HELO") {
        Err(canned::HELO_NAME)
    } else if is("DATA") {
        bare(Command::Data)
    } else if is("QUIT") {
        bare(Command::Quit)
    } else if is("BDAT") {
        Ok(bdat(rest).map_or(Command::BdatBroken, Command::Bdat))
    } else if is("RSET") {
        bare(Command::Rset)
    } else if is("STARTTLS") {
        bare(Command::StartTls)
    } else if is("NOOP") {
        Ok(Command::Noop)
    } else if is("VRFY") {
        Ok(Command::Vrfy)
    } else if is("ETRN") {
        // As in Postfix, the ETRN prefixes `@` (subdomains) and `#` (a named queue) are ignored.
        let name = rest.trim_start_matches([' ', '@', '#']).trim_end_matches('.');
        let domain = Some(name)
            .filter(|name| name.len() <= DOMAIN_BYTES_MAX)
            .and_then(|name| domain_to_ascii(name).ok());
        domain.map(Command::Etrn).ok_or(canned::ETRN_SYNTAX)
    } else if is("HELP") {
        Ok(Command::Help)
    } else {
        classify_other_verb(verb)
    }
}

/// Classifies a verb that we do not implement as unsupported SMTP, as HTTP, or as unknown.
fn classify_other_verb(verb: &str) -> Result<Command, Canned> {
    const UNSUPPORTED: &[&str] =
        &["EXPN", "TURN", "ATRN", "AUTH", "XCLIENT", "XFORWARD", "SEND", "SOML", "SAML"];
    const HTTP_METHODS: &[&str] =
        &["GET", "POST", "HEAD", "PUT", "DELETE", "CONNECT", "OPTIONS", "PATCH", "TRACE", "PRI"];
    let is_in = |list: &[&str]| list.iter().any(|name| verb.eq_ignore_ascii_case(name));
    if is_in(UNSUPPORTED) {
        Ok(Command::Unsupported)
    } else if is_in(HTTP_METHODS) {
        Ok(Command::Foreign)
    } else {
        Err(canned::UNKNOWN)
    }
}

/// Sanitizes the name in EHLO or HELO. Many clients have names with spaces or non-ASCII letters. As
/// in Postfix, such names are accepted, but those characters become `?`, because the name is
/// written to the Received field.
fn helo_name(name: &[u8]) -> Result<String, Canned> {
    let name = name.trim_ascii();
    if name.is_empty() || name.len() > HELO_BYTES_MAX {
        return Err(canned::HELO_NAME);
    }
    let is_plain = |b: &u8| b.is_ascii_alphanumeric() || b".-_:%[]".contains(b);
    Ok(name.iter().map(|b| if is_plain(b) { char::from(*b) } else { '?' }).collect())
}

fn mail(rest: &str) -> Result<Mail, Canned> {
    let (path, parameters) = split_path(rest, "FROM:").ok_or(canned::MAIL_SYNTAX)?;
    let parameters = MailParameters::parse(parameters)?;
    Ok(Mail { from: parse_reverse_path(path)?, parameters })
}

fn rcpt(rest: &str, utf8: bool) -> Result<Rcpt, Canned> {
    let (path, parameters) = split_path(rest, "TO:").ok_or(canned::RCPT_SYNTAX)?;
    let parameters = RcptParameters::parse(parameters, utf8)?;
    Ok(Rcpt { to: parse_forward_path(path, utf8)?, parameters })
}

/// Parses the address of MAIL FROM; `None` is the null reverse-path. A source route is ignored
/// (RFC 5321 appendix C), and non-ASCII characters need no SMTPUTF8.
///
/// A name without a domain, such as `root`, also counts as null. No bounce can reach such a name,
/// and the next server may reject it, with or without an invented domain, but will accept the null
/// reverse-path.
///
/// # Errors
///
/// Returns the reply `BAD_SENDER` if the address is malformed.
pub fn parse_reverse_path(path: &str) -> Result<ReversePath, Canned> {
    let is_routed = path.starts_with('@');
    let address = path.split_once(':').filter(|_| is_routed).map_or(path, |(_, rest)| rest);
    if address.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.+$\\".contains(&b)) {
        return Ok(None);
    }
    Address::parse_sender(address).map(Some).map_err(|_| canned::BAD_SENDER)
}

/// Parses the address of RCPT TO; `None` is `postmaster` without a domain.
///
/// # Errors
///
/// Returns the reply to send if the address is malformed, has a source route or an address literal,
/// or is not ASCII although `utf8` is false.
pub fn parse_forward_path(path: &str, utf8: bool) -> Result<Option<Address>, Canned> {
    if path.eq_ignore_ascii_case("postmaster") {
        return Ok(None);
    }
    if path.starts_with('@') && path.contains(':') {
        return Err(canned::SOURCE_ROUTE);
    }
    Address::parse(path, utf8).map(Some).map_err(|error| match error {
        AddressError::NeedsUtf8 => canned::NEEDS_UTF8,
        AddressError::Literal => canned::LITERAL,
        _ => canned::BAD_RECIPIENT,
    })
}

/// Splits the argument of MAIL or RCPT, which begins with `keyword`, into the address and the
/// parameters.
fn split_path<'a>(rest: &'a str, keyword: &str) -> Option<(&'a str, &'a str)> {
    let rest = rest.trim_start();
    let head = rest.get(..keyword.len()).filter(|head| head.eq_ignore_ascii_case(keyword))?;
    let rest = rest[head.len()..].trim_start();
    // A `<` after `=` belongs to a parameter such as `AUTH=<>`, and does not open the address.
    let bracket = find_unquoted(rest, b'<').filter(|at| !rest[..*at].ends_with('='));
    let Some(bracket) = bracket else {
        let end = find_unquoted(rest, b' ').unwrap_or(rest.len());
        return (end > 0).then(|| rest.split_at(end));
    };
    let inside = rest[bracket..].trim_start_matches('<');
    let doubled = rest.len() - bracket - inside.len() - 1;
    let end = find_unquoted(inside, b'>')?;
    let mut parameters = &inside[end + 1..];
    for _ in 0..doubled {
        parameters = parameters.strip_prefix('>')?;
    }
    Some((inside[..end].trim(), parameters))
}

/// Returns the index of the first `byte` outside a quoted string.
fn find_unquoted(text: &str, byte: u8) -> Option<usize> {
    let (mut quoted, mut escaped) = (false, false);
    text.bytes().position(|found| {
        match found {
            _ if escaped => escaped = false,
            b'\\' if quoted => escaped = true,
            b'"' => quoted = !quoted,
            _ => return found == byte && !quoted,
        }
        false
    })
}

fn bdat(rest: &str) -> Option<Chunk> {
    let (size, last) = match rest.split_once(' ') {
        Some((size, last)) if last.eq_ignore_ascii_case("LAST") => (size, true),
        Some(_) => return None,
        None => (rest, false),
    };
    // `u64::from_str` allows a plus sign, RFC 3030 does not.
    let digits = size.bytes().all(|b| b.is_ascii_digit());
    let bytes = size.parse().ok().filter(|_| digits)?;
    Some(Chunk { bytes, last })
}

/// Returns whether a line, even an invalid one, was meant as an RCPT command.
pub fn is_rcpt(line: &[u8]) -> bool {
    starts_with(line, b"RCPT")
}

fn starts_with(line: &[u8], verb: &[u8]) -> bool {
    strip_verb(line, verb).is_some()
}

/// Returns the rest of a line that starts with `verb`, ignoring case.
fn strip_verb<'a>(line: &'a [u8], verb: &[u8]) -> Option<&'a [u8]> {
    let (head, rest) = line.split_at_checked(verb.len())?;
    head.eq_ignore_ascii_case(verb).then_some(rest)
}

#[cfg(test)]
mod tests;
