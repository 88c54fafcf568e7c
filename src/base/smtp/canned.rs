//! Our replies with constant text. [`Reply`](super::Reply) is for replies with variable text.

use std::fmt;

/// A constant SMTP reply of one line, including its CRLF.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Canned {
    line: &'static str,
}

impl Canned {
    /// Creates a reply from a line that must start with three digits and end in CRLF. For a
    /// constant, this is checked at compile time.
    pub const fn new(line: &'static str) -> Self {
        let bytes = line.as_bytes();
        assert!(
            bytes.len() > 5 && bytes[bytes.len() - 2] == b'\r' && bytes[bytes.len() - 1] == b'\n'
        );
        assert!(
            bytes[0].is_ascii_digit() && bytes[1].is_ascii_digit() && bytes[2].is_ascii_digit()
        );
        Self { line }
    }

    /// Returns the reply as it is sent, including its CRLF.
    pub const fn line(self) -> &'static str {
        self.line
    }

    /// Returns the three-digit SMTP reply code.
    pub const fn code(self) -> u16 {
        let bytes = self.line.as_bytes();
        digit(bytes[0]) * 100 + digit(bytes[1]) * 10 + digit(bytes[2])
    }
}

impl fmt::Display for Canned {
    /// Writes the reply without its CRLF.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.line.trim_ascii_end())
    }
}

const fn digit(byte: u8) -> u16 {
    (byte - b'0') as u16
}

macro_rules! canned {
    ($($(#[$doc:meta])* $name:ident = $line:literal;)*) => {
        $($(#[$doc])* pub const $name: Canned = Canned::new(concat!($line, "\r\n"));)*
    };
}

// These replies report success.
canned! {
    /// MAIL was accepted.
    MAIL_OK = "250 2.1.0 Ok";
    /// RCPT was accepted.
    RCPT_OK = "250 2.1.5 Ok";
    /// The reply to NOOP and RSET.
    OK = "250 2.0.0 Ok";
    /// A BDAT chunk other than the last was received.
    CHUNK_OK = "250 2.0.0 Ok, chunk received";
    /// DATA was accepted, and the client may send the message text.
    START_DATA = "354 End data with <CR><LF>.<CR><LF>";
    /// The client may start the TLS handshake.
    START_TLS = "220 2.0.0 Ready to start TLS";
    /// The reply to QUIT.
    BYE = "221 2.0.0 Bye";
    /// The reply to HELP.
    HELP = "214 2.0.0 EHLO HELO MAIL RCPT DATA BDAT RSET NOOP QUIT STARTTLS VRFY ETRN";
    /// The reply to VRFY, which does not disclose recipients.
    VRFY = "252 2.0.0 Cannot verify the user, but will accept mail and attempt delivery";
}

// These replies report syntax errors.
canned! {
    /// The client sent an unknown command.
    UNKNOWN = "500 5.5.1 Unknown command";
    /// The client sent a known SMTP command that we do not support.
    UNSUPPORTED = "502 5.5.1 Command not implemented";
    /// The command line is longer than `command_bytes_max`.
    TOO_LONG = "500 5.5.2 Line too long";
    /// The command contains a control character, such as a bare CR or NUL.
    CONTROL = "500 5.5.2 Control character in a command";
    /// The command is not valid UTF-8.
    NOT_TEXT = "500 5.5.2 Invalid characters in a command";
    /// A command that takes no parameter was sent with one.
    NO_PARAMETER = "501 5.5.4 This command takes no parameter";
    /// The name in EHLO or HELO is missing or too long.
    HELO_NAME = "501 5.5.4 EHLO and HELO need a name of at most 255 characters";
    /// The MAIL command is malformed.
    MAIL_SYNTAX = "501 5.5.4 Syntax: MAIL FROM:<address> [SP parameters]";
    /// The RCPT command is malformed.
    RCPT_SYNTAX = "501 5.5.4 Syntax: RCPT TO:<address> [SP parameters]";
    /// The BDAT command is malformed. The session is closed, since the end of the chunk is unknown.
    BDAT_SYNTAX = "501 5.5.4 Syntax: BDAT size [LAST]; closing the connection";
}

// These replies reject addresses and parameters of MAIL and RCPT.
canned! {
    /// The address in MAIL FROM cannot be parsed.
    BAD_SENDER = "553 5.1.7 The sender is not a valid address";
    /// The address in RCPT TO cannot be parsed.
    BAD_RECIPIENT = "553 5.1.3 The recipient is not a valid address";
    /// The recipient's domain is an address literal, as in `user@[192.0.2.1]`.
    LITERAL = "550 5.7.1 Address literals are not relayed";
    /// The recipient has a source route, as in `@a,@b:user@c`.
    SOURCE_ROUTE = "550 5.7.1 Source routes are not relayed";
    /// A message that is not a bounce was sent to one of our return paths.
    ONLY_BOUNCES = "550 5.7.1 This address accepts only bounces, from the null sender";
    /// An address has non-ASCII characters without SMTPUTF8 (RFC 6531 section 3.5).
    NEEDS_UTF8 = "553 5.6.7 The address needs SMTPUTF8";
    /// MAIL or RCPT has an unknown parameter.
    UNKNOWN_PARAMETER = "555 5.5.4 Unknown parameter";
    /// MAIL or RCPT has the same parameter twice.
    TWICE = "501 5.5.4 A parameter is repeated";
    /// The SIZE parameter of MAIL is invalid.
    BAD_SIZE = "501 5.5.4 SIZE must have 1 to 20 digits";
    /// The BODY parameter of MAIL is invalid.
    BAD_BODY = "501 5.5.4 BODY must be 7BIT or 8BITMIME";
    /// The SMTPUTF8 parameter of MAIL was given a value.
    BAD_SMTPUTF8 = "501 5.5.4 SMTPUTF8 must not have a value";
    /// The RET parameter of MAIL is invalid.
    BAD_RET = "501 5.5.4 RET must be FULL or HDRS";
    /// The NOTIFY parameter of RCPT is invalid (RFC 3461 section 4.1).
    BAD_NOTIFY = "501 5.5.4 NOTIFY must be NEVER, or a list of SUCCESS, FAILURE, DELAY";
}

// These replies reject commands that arrive in the wrong order.
canned! {
    /// The client sent a command that must be preceded by EHLO.
    NEED_HELO = "503 5.5.1 EHLO first";
    /// The client sent MAIL inside a transaction.
    NESTED_MAIL = "503 5.5.1 MAIL was given already";
    /// The client sent RCPT outside a transaction.
    NEED_MAIL = "503 5.5.1 MAIL first";
    /// The client sent DATA or BDAT outside a transaction.
    NEED_RCPT = "503 5.5.1 MAIL and RCPT first";
    /// The client sent DATA or BDAT after all recipients were rejected.
    NO_RECIPIENTS = "554 5.5.1 No valid recipients";
    /// The client sent DATA after all recipients were deferred because their server is down.
    RECIPIENTS_DEFERRED = "451 4.4.1 No recipient can be accepted now, try again later";
    /// The client sent another command between the BDAT chunks of a message.
    AFTER_BDAT = "503 5.5.1 Only BDAT or RSET after BDAT";
    /// The client sent STARTTLS on a connection that already uses TLS.
    TLS_ALREADY = "503 5.5.1 TLS is active already";
    /// The client sent something before our banner, or after a command that must be the last of a
    /// pipelined group.
    TALKED_EARLY = "554 5.5.0 SMTP synchronization error: data sent before our reply";
    /// The client sent an HTTP request to the SMTP port.
    FOREIGN = "554 5.5.0 This is not a web server";
}

// These replies report that a limit was reached, or that the host cannot take mail.
canned! {
    /// The message exceeds `smtp.message_size_max`.
    TOO_BIG = "552 5.3.4 Message exceeds the size limit";
    /// The header exceeds `header_bytes_max` or `header_fields_max`.
    HEADER_TOO_BIG = "552 5.3.4 Message header is too large or has too many fields";
    /// Large headers have used up `all_headers_bytes_max`.
    HEADERS_BUSY = "452 4.3.1 No memory for such a large header now, try again later";
    /// The message has more than `recipients_max` recipients (RFC 5321 section 4.5.3.1.10).
    TOO_MANY_RECIPIENTS = "452 4.5.3 Too many recipients, send the rest in another transaction";
    /// The spool does not accept mail.
    SPOOL_FULL = "452 4.3.1 Insufficient system storage";
    /// The customer of a recipient has used up its share of the spool.
    SHARE_FULL = "452 4.3.1 Too much mail is waiting for a recipient's domain, try again later";
    /// The message could not be written to disk.
    NOT_STORED = "451 4.3.0 The message could not be stored, try again later";
    /// The session exceeds `session_errors_max`.
    TOO_MANY_ERRORS = "421 4.7.0 Too many errors";
    /// The session exceeds `session_commands_max`.
    TOO_MANY_COMMANDS = "421 4.7.0 Too many commands in one session";
    /// The session exceeds `session_messages_max`.
    TOO_MANY_MESSAGES = "421 4.7.0 Too many messages in one session";
    /// The client sent more excess data than we discard.
    TOO_MUCH = "421 4.7.0 Too much data";
    /// The host, or the client's network, has too many sessions.
    BUSY = "421 4.7.0 Too many sessions, try again later";
    /// The host sheds load.
    OVERLOADED = "421 4.3.2 This host is overloaded, try again later";
    /// The client was silent for too long.
    TIMED_OUT = "421 4.4.2 Timed out";
    /// The node is stopping.
    STOPPING = "421 4.3.2 Service is stopping, try again";
    /// The fleet was restored from a backup, and has not been activated.
    STANDBY = "421 4.3.2 This service is on standby, try again later";
    /// The host is retired (RFC 7504).
    RETIRED = "521 5.3.2 This host no longer accepts mail";
}

// These replies answer ETRN (RFC 1985 section 5.1).
canned! {
    /// ETRN was accepted. The reply does not reveal whether any mail is waiting.
    ETRN_OK = "250 2.0.0 Ok, queuing started";
    /// The client, or all clients together, have sent ETRN too often.
    ETRN_BUSY = "458 4.7.0 Too many requests, try again later";
    /// The domain in ETRN belongs to no customer.
    ETRN_FOREIGN = "459 4.7.1 This relay does not serve that domain";
    /// The parameter of ETRN is not a domain.
    ETRN_SYNTAX = "501 5.5.4 Syntax: ETRN domain";
    /// The client sent ETRN after MAIL.
    ETRN_IN_TRANSACTION = "503 5.5.1 No ETRN during a transaction";
}

// These replies concern load balancers. They are temporary because they reach the client, whose
// mail must not bounce.
canned! {
    /// A connection from `smtp.proxies` did not begin with a valid PROXY header in time.
    PROXY_MISSING = "421 4.3.5 A PROXY header is required from this address";
    /// A PROXY header came from an address that is not in `smtp.proxies`.
    PROXY_UNTRUSTED = "421 4.7.0 A PROXY header is not accepted from this address";
}

// These replies reject a message whose header shows a mail loop.
canned! {
    /// The message has more than `hops_max` Received fields (RFC 5321 section 6.3).
    TOO_MANY_HOPS = "554 5.4.6 Too many hops, this is a mail loop";
    /// The message has more than `own_hops_max` Received fields of this host.
    OWN_LOOP = "554 5.4.6 Mail loop: this host has already handled the message";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_canned_reply_has_a_code() {
        assert_eq!(RCPT_OK.code(), 250);
        assert_eq!(START_DATA.line(), "354 End data with <CR><LF>.<CR><LF>\r\n");
    }
}
