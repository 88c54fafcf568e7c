//! Formats the delivery log like Postfix's syslog lines, so that tools such as `pflogsumm` and
//! `fail2ban` can read it.

use std::fmt::{self, Write as _};
use std::net::IpAddr;

use super::{
    Acceptance, Attempt, Encryption, Escaped, OmittedRejections, Rejection, Seconds, Time,
    truncate_reply,
};
use crate::smtp::RejectionKind;

/// The formatter of Postfix-style log lines. Its methods ignore the results of `write!`, because
/// writing to a `String` cannot fail.
#[derive(Debug)]
pub(super) struct PostfixFormat {
    /// The hostname that follows the timestamp in each line.
    host: Box<str>,
    process_id: u32,
}

impl PostfixFormat {
    pub(super) fn new(host: &str) -> Self {
        Self { host: host.into(), process_id: std::process::id() }
    }

    /// Appends the syslog prefix of a line from the Postfix daemon `program`.
    fn write_prefix(&self, lines: &mut String, time: Time, program: &str) {
        let Self { host, process_id } = self;
        let _ = write!(lines, "{time} {host} postfix/{program}[{process_id}]: ");
    }

    /// Formats an accepted message. Mail from an SMTP client gets two lines: `pflogsumm` counts the
    /// first, and reads the sender and size from the second.
    pub(super) fn accepted(&self, acceptance: &Acceptance<'_>, time: Time) -> String {
        let Acceptance { id, envelope, bytes } = acceptance;
        let (origin, recipients) = (&envelope.origin, envelope.recipients.len());
        let mut lines = String::with_capacity(512);
        if let Some(client) = origin.ip {
            self.write_prefix(&mut lines, time, "smtpd");
            let _ = writeln!(lines, "{id}: client={}", Client(client));
        }
        self.write_prefix(&mut lines, time, "qmgr");
        let _ = write!(
            lines,
            "{id}: from=<{}>, size={bytes}, nrcpt={recipients}, client=",
            Escaped(acceptance.from())
        );
        let _ = match origin.ip {
            Some(client) => writeln!(
                lines,
                "{}, helo=<{}>, tls={}, message-id={}",
                Client(client),
                Escaped(&origin.helo),
                origin.tls.as_deref().unwrap_or("none"),
                Escaped(origin.message_id.as_deref().unwrap_or("<>")),
            ),
            None => writeln!(lines, "none"),
        };
        lines
    }

    pub(super) fn attempt(&self, attempt: &Attempt<'_>, time: Time) -> String {
        let Attempt { id, relay, delays, dsn, status, reply, .. } = attempt;
        let mut line = String::with_capacity(320);
        // As in Postfix, TLS has a line of its own: log analyzers know no further field in the next.
        if let Some(Encryption { tls: Some(version), verified_as }) = attempt.encryption.get() {
            let relay = Escaped(relay.unwrap_or("none"));
            let trust = if verified_as.is_some() { "Verified" } else { "Untrusted" };
            self.write_prefix(&mut line, time, "smtp");
            let _ = write!(line, "{id}: {trust} TLS connection established to {relay}: {version}");
            let _ = match verified_as {
                Some(name) => writeln!(line, " with a certificate for {}", Escaped(name)),
                None => writeln!(line),
            };
        }
        // In Postfix, the `error` delivery agent logs results for which no server was reached.
        self.write_prefix(&mut line, time, if relay.is_some() { "smtp" } else { "error" });
        let _ = write!(line, "{id}: to=<{}>, ", Escaped(attempt.to()));
        if let Some(original) = attempt.orig_to() {
            let _ = write!(line, "orig_to=<{}>, ", Escaped(original));
        }
        let _ = writeln!(
            line,
            "relay={}, delay={}, delays={}/{}/{}/{}, dsn={dsn}, status={} ({})",
            Escaped(relay.unwrap_or("none")),
            Seconds(delays.total_us()),
            Seconds(delays.due_us),
            Seconds(delays.queued_us),
            Seconds(delays.connect_us),
            Seconds(delays.transmit_us),
            status.as_str(),
            Escaped(&truncate_reply(reply)),
        );
        line
    }

    pub(super) fn removed(&self, id: &str, time: Time) -> String {
        let mut line = String::with_capacity(128);
        self.write_prefix(&mut line, time, "qmgr");
        let _ = writeln!(line, "{id}: removed");
        line
    }

    pub(super) fn operator_action(
        &self,
        id: Option<&str>,
        what: &str,
        by: &str,
        time: Time,
    ) -> String {
        let mut line = String::new();
        self.write_prefix(&mut line, time, "postsuper");
        let id = id.unwrap_or("NOQUEUE");
        let _ = writeln!(line, "{id}: {} by an operator: {}", Escaped(what), Escaped(by));
        line
    }

    pub(super) fn omitted(&self, omitted: &OmittedRejections, time: Time) -> String {
        let (OmittedRejections { check, domain, count }, mut line) = (omitted, String::new());
        self.write_prefix(&mut line, time, "smtpd");
        let _ = match count {
            None => write!(line, "warning: too many rejections, the next ones are only counted"),
            Some(count) => write!(line, "warning: {count} rejections were not logged"),
        };
        let _ = writeln!(line, "; domain=<{domain}> check={check}");
        line
    }

    pub(super) fn rejected(&self, rejection: &Rejection<'_>, time: Time) -> String {
        let Rejection { id, client, helo, tls, kind, addresses, reply, .. } = rejection;
        let id = id.unwrap_or("NOQUEUE");
        let RejectionKind { name, command, is_error } = kind;
        let mut line = String::with_capacity(320);
        self.write_prefix(&mut line, time, "smtpd");
        let word = if *is_error { "error" } else { "reject" };
        let (client, reply) = (Client(*client), Escaped(&truncate_reply(reply)));
        let _ = write!(line, "{id}: {word}: {command} from {client}: {reply};");
        if let Some((from, to)) = addresses {
            let _ = write!(line, " from=<{}> to=<{}>", Escaped(from), Escaped(to));
        }
        let protocol = if *tls { "ESMTPS" } else { "ESMTP" };
        let helo = Escaped(helo.unwrap_or_default());
        let _ = writeln!(line, " proto={protocol} helo=<{helo}> check={name}");
        line
    }
}

/// A client address, displayed as `unknown[IP]`. Postfix would put the reverse DNS name first,
/// which mxfleet does not look up.
struct Client(IpAddr);

impl fmt::Display for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "unknown[{}]", self.0)
    }
}
