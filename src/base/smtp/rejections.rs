//! Collects the rejections of a connection that concern no recipient, for the log. Rejected
//! recipients are logged by the recipient policy.

use super::canned::{self, Canned};

/// The category under which a rejection is logged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RejectionKind {
    pub name: &'static str,
    /// The SMTP command that the rejection belongs to, as Postfix would log it. `CONNECT` stands
    /// for the whole connection.
    pub command: &'static str,
    /// Whether this is only a mistake of the client, and no message was rejected.
    pub is_error: bool,
}

impl RejectionKind {
    /// The kind that is logged when the TLS handshake after STARTTLS fails.
    pub const TLS_HANDSHAKE: Self =
        Self { name: "tls_handshake", command: "CONNECT", is_error: false };
}

/// The first rejection of each kind on one connection. There are few kinds, so the list stays
/// small.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RejectionLog {
    replies: Vec<Canned>,
    has_recipients: bool,
}

impl RejectionLog {
    /// Notes that a recipient was rejected, so that follow-up errors such as "no valid recipients"
    /// are not logged.
    pub fn note_rejected_recipient(&mut self) {
        self.has_recipients = true;
    }

    /// Records `reply` if it is the first rejection of its kind.
    pub fn record_reply(&mut self, reply: Canned) {
        let is_known = |known: &Canned| kind(*known) == kind(reply);
        if reply.code() >= 400 && !self.replies.iter().any(is_known) {
            self.replies.push(reply);
        }
    }

    /// Returns the first rejection of each kind, except those that only follow from rejected
    /// recipients.
    pub fn replies(&self) -> impl Iterator<Item = Canned> {
        let is_effect = |reply: &Canned| {
            matches!(
                *reply,
                canned::NO_RECIPIENTS | canned::RECIPIENTS_DEFERRED | canned::TOO_MANY_ERRORS
            ) && self.has_recipients
        };
        self.replies.iter().filter(move |reply| !is_effect(reply)).copied()
    }
}

/// Returns the log category of a rejection that did not come from a policy check.
pub fn kind(reply: Canned) -> RejectionKind {
    let rejected = |name, command| RejectionKind { name, command, is_error: false };
    let error = |name| RejectionKind { name, command: "CONNECT", is_error: true };
    match reply {
        canned::TALKED_EARLY => rejected("early_talker", "CONNECT"),
        canned::FOREIGN => rejected("foreign_protocol", "CONNECT"),
        canned::PROXY_MISSING | canned::PROXY_UNTRUSTED => rejected("proxy_header", "CONNECT"),
        canned::ETRN_BUSY | canned::ETRN_FOREIGN => error("etrn"),
        canned::BUSY => rejected("busy", "CONNECT"),
        canned::OVERLOADED => rejected("overloaded", "CONNECT"),
        canned::STOPPING | canned::STANDBY | canned::RETIRED => rejected("not_serving", "CONNECT"),
        canned::LITERAL | canned::SOURCE_ROUTE => rejected("relay_syntax", "RCPT"),
        canned::SPOOL_FULL | canned::NOT_STORED => rejected("storage", "DATA"),
        canned::ONLY_BOUNCES => rejected("return_path", "DATA"),
        canned::TOO_MANY_HOPS | canned::OWN_LOOP => rejected("loop", "DATA"),
        canned::TOO_BIG
        | canned::HEADER_TOO_BIG
        | canned::HEADERS_BUSY
        | canned::TOO_MUCH
        | canned::TOO_MANY_COMMANDS
        | canned::TOO_MANY_MESSAGES
        | canned::TOO_MANY_RECIPIENTS => rejected("limit", "DATA"),
        canned::TIMED_OUT => error("timeout"),
        canned::TOO_MANY_ERRORS => error("too_many_errors"),
        canned::NO_RECIPIENTS | canned::RECIPIENTS_DEFERRED => error("no_recipients"),
        _ if reply.code() == 503 => error("sequence"),
        _ => error("syntax"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_rejection_of_each_kind_is_kept() {
        let mut rejections = RejectionLog::default();
        for reply in [
            canned::RCPT_OK,
            canned::NEED_HELO,
            canned::NEED_MAIL,
            canned::TOO_BIG,
            canned::NO_RECIPIENTS,
        ] {
            rejections.record_reply(reply);
        }
        let replies: Vec<Canned> = rejections.replies().collect();
        assert_eq!(replies, [canned::NEED_HELO, canned::TOO_BIG, canned::NO_RECIPIENTS]);
        rejections.note_rejected_recipient();
        assert_eq!(rejections.replies().count(), 2, "the recipient has a line of its own");
    }
}
