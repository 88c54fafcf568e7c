//! From a response to a verdict: delivered, deferred or failed.

use std::time::Duration;

use super::classify::{Class, classify};
use super::grounds::Grounds;
use crate::base::smtp::{Answer, Enhanced, Reply, Response, Stage};

/// The beginning of the text of an unconfirmed delivery. It is stored with the message, so that the
/// next attempt knows. A server's reply begins with its code instead.
const UNCONFIRMED: &str = "the message may be delivered twice: ";
/// The same if the server replied, but not as SMTP requires.
const UNCLEAR: &str = "the message may be delivered twice, since the reply to it is unclear: ";
/// After each unconfirmed delivery, the next pause is longer by this factor. A server that never
/// confirms receives six copies in five days instead of 120.
const UNCONFIRMED_FACTOR: u32 = 6;

/// The pause before a message is sent again that a server received and did not confirm. `last` has
/// the text of the last verdict and the pause after it, `usual` is the pause after a deferral.
pub fn pause_after_unconfirmed(last: Option<(&str, Duration)>, usual: Duration) -> Duration {
    let is_unconfirmed = |text: &str| [UNCONFIRMED, UNCLEAR].iter().any(|s| text.starts_with(s));
    let last = last.filter(|(text, _)| is_unconfirmed(text));
    last.map_or(usual, |(_, pause)| usual.max(pause.saturating_mul(UNCONFIRMED_FACTOR)))
}

/// What an attempt means for one recipient.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// The server accepted the message.
    Delivered {
        /// Its reply to the end of data.
        reply: Reply,
    },
    /// There will be another attempt.
    Retry {
        /// Status code, 4.x.x.
        dsn: Enhanced,
        /// The reply, or a description of the failure.
        text: String,
        /// What is affected.
        scope: Scope,
    },
    /// It failed permanently.
    Fail {
        /// Why.
        reason: Reason,
        /// Status code, 5.x.x.
        dsn: Enhanced,
        /// The reply, or a description of the failure.
        text: String,
    },
}

impl Verdict {
    /// The status code for the delivery log and for bounces.
    pub fn dsn(&self) -> Enhanced {
        match self {
            Self::Delivered { reply } => complete(Stage::FinalDot, reply, None),
            Self::Retry { dsn, .. } | Self::Fail { dsn, .. } => *dsn,
        }
    }

    /// The reply, or a description of the failure, in one line.
    pub fn text(&self) -> String {
        match self {
            Self::Delivered { reply } => reply.to_string(),
            Self::Retry { text, .. } | Self::Fail { text, .. } => text.clone(),
        }
    }

    /// The verdict after an earlier attempt with the text `last`. A server that received the whole
    /// message twice, and whose replies are unclear, has probably delivered it twice. It does not
    /// receive it a third time.
    #[must_use]
    pub fn after(self, last: Option<&str>) -> Self {
        match self {
            Self::Retry { text, .. }
                if text.starts_with(UNCLEAR) && last.is_some_and(|t| t.starts_with(UNCLEAR)) =>
            {
                let reply = &text[UNCLEAR.len()..];
                let text = format!(
                    "the server received the message twice, and probably delivered it, but its \
                     replies are unclear: {reply}"
                );
                // RFC 3463 section 3.6: undefined protocol status.
                Self::Fail { reason: Reason::Unconfirmed, dsn: Enhanced(5, 5, 0), text }
            }
            verdict => verdict,
        }
    }

    /// Whether another server of the route may accept the recipient, without the risk that it
    /// receives the message twice.
    pub fn may_try_next_server(&self) -> bool {
        match self {
            Self::Delivered { .. } => false,
            Self::Retry { scope, .. } => *scope != Scope::Unconfirmed,
            Self::Fail { reason, .. } => *reason == Reason::Unsupported,
        }
    }

    /// The verdict after the next server of the route could not accept the recipient either.
    /// `self` is that of the server before. What one server does not support may be accepted by
    /// another one later.
    #[must_use]
    pub fn then(self, next: Self) -> Self {
        match (&self, &next) {
            (Self::Retry { .. }, Self::Fail { reason: Reason::Unsupported, .. }) => self,
            _ => next,
        }
    }
}

/// What a temporary failure affects, so that other mail is not delayed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Scope {
    Recipient,
    /// This message, for all its recipients at this server.
    Message,
    /// This message, unless the server treats others alike: it closed the connection when it saw
    /// the sender or a recipient.
    Envelope,
    /// This message: the server received all of it, and did not confirm that it accepted it.
    /// Another attempt may deliver it twice.
    Unconfirmed,
    /// All mail to this server.
    Destination,
    /// All mail from this relay: the server rejects it permanently.
    Relay,
    /// Relayed mail of this sender's domain: SPF or DMARC fails at the server.
    Authentication,
}

/// Why a recipient failed permanently.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Reason {
    /// The mailbox does not exist. The only reason that counts for the blacklist.
    UnknownUser,
    /// The server rejected the message or recipient for another reason.
    OtherPermanent,
    /// The server rejected the message or this relay; its reply does not show which.
    Unclear,
    /// The server received the message twice, and its replies are unclear.
    Unconfirmed,
    /// `queue.lifetime` is over.
    Expired,
    /// The domain has no server that accepts mail.
    Unroutable,
    /// The server lacks an SMTP extension that the message needs.
    Unsupported,
    /// The message is in a mail loop.
    Loop,
    /// An operator returned it.
    Operator,
}

impl Reason {
    /// The name in metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::UnknownUser => "unknown_user",
            Self::OtherPermanent | Self::Unclear => "other_permanent",
            Self::Unconfirmed => "unconfirmed",
            Self::Expired => "expired",
            Self::Unroutable => "unroutable",
            Self::Unsupported => "unsupported",
            Self::Loop => "loop",
            Self::Operator => "operator",
        }
    }
}

impl From<&Response> for Verdict {
    fn from(response: &Response) -> Self {
        let stage = response.stage;
        match &response.answer {
            Answer::Reply(reply) => from_reply(stage, reply),
            Answer::Broken(why) if stage == Stage::FinalDot => Self::Retry {
                dsn: broken_code(stage),
                text: format!("{UNCONFIRMED}{why} (at {stage})"),
                scope: Scope::Unconfirmed,
            },
            Answer::Broken(why) => Self::Retry {
                dsn: broken_code(stage),
                text: format!("{why} (at {stage})"),
                scope: closed(stage),
            },
            Answer::Unclear(reply) => Self::Retry {
                dsn: Enhanced(4, 5, 0),
                text: format!("{UNCLEAR}{reply}"),
                scope: Scope::Unconfirmed,
            },
            Answer::Unsupported { enhanced, text } if enhanced.0 == 5 => {
                Self::Fail { reason: Reason::Unsupported, dsn: *enhanced, text: text.clone() }
            }
            Answer::Unsupported { enhanced, text } => {
                Self::Retry { dsn: *enhanced, text: text.clone(), scope: scope(stage) }
            }
            Answer::NotTried => Self::Retry {
                dsn: Enhanced(4, 0, 0),
                text: "not tried yet".to_owned(),
                scope: Scope::Recipient,
            },
        }
    }
}

fn from_reply(stage: Stage, reply: &Reply) -> Verdict {
    let text = reply.to_string();
    if reply.is_positive() && stage == Stage::FinalDot {
        return Verdict::Delivered { reply: reply.clone() };
    }
    if reply.is_permanent() && stage >= Stage::Mail {
        let classification = classify(stage, reply);
        let dsn = complete(stage, reply, Some(classification.class));
        if lacks_smtputf8(reply) {
            return Verdict::Fail { reason: Reason::Unsupported, dsn, text };
        }
        let reason = match (classification.class, classification.grounds) {
            (Class::UnknownUser, _) => Reason::UnknownUser,
            (Class::RelayRejected, grounds) => return relay_rejected(grounds, dsn, text),
            (_, Some(Grounds::Unclear)) => Reason::Unclear,
            (Class::OtherPermanent | Class::Temporary, _) => Reason::OtherPermanent,
        };
        return Verdict::Fail { reason, dsn, text };
    }
    // What remains: 4xx; 5xx before MAIL, which is about the server and not the message (RFC 5321
    // section 3.1: 554 instead of a greeting); and unexpected replies.
    let Enhanced(_, subject, detail) = complete(stage, reply, None);
    let scope = if reply.code == 421 { closed(stage) } else { scope(stage) };
    Verdict::Retry { dsn: Enhanced(4, subject, detail), text, scope }
}

/// Whether a server rejects SMTPUTF8, which it may have announced: X.6.7 and X.6.9 of RFC 6531
/// section 3.7, or an unknown parameter.
fn lacks_smtputf8(reply: &Reply) -> bool {
    matches!(reply.enhanced, Some(Enhanced(_, 6, 7 | 9)))
        || (matches!(reply.code, 500..=504 | 555)
            && reply.text().to_ascii_uppercase().contains("SMTPUTF8"))
}

/// The message is kept until the server accepts it from this relay.
fn relay_rejected(grounds: Option<Grounds>, dsn: Enhanced, text: String) -> Verdict {
    let Enhanced(_, subject, detail) = dsn;
    let scope = match grounds {
        Some(Grounds::Authentication) => Scope::Authentication,
        _ => Scope::Relay,
    };
    Verdict::Retry { dsn: Enhanced(4, subject, detail), text, scope }
}

fn scope(stage: Stage) -> Scope {
    match stage {
        Stage::Connect | Stage::Banner | Stage::Helo | Stage::StartTls => Scope::Destination,
        Stage::Mail | Stage::Data | Stage::FinalDot => Scope::Message,
        Stage::Rcpt => Scope::Recipient,
    }
}

/// What is affected if the server closes the connection, or announces that with 421. From DATA on,
/// the content may be the cause.
fn closed(stage: Stage) -> Scope {
    match stage {
        Stage::Connect | Stage::Banner | Stage::Helo | Stage::StartTls => Scope::Destination,
        Stage::Mail | Stage::Rcpt => Scope::Envelope,
        Stage::Data | Stage::FinalDot => Scope::Message,
    }
}

/// RFC 3463 sections 3.5 and 3.8: no answer, bad connection, cryptographic failure.
fn broken_code(stage: Stage) -> Enhanced {
    match stage {
        Stage::Connect => Enhanced(4, 4, 1),
        Stage::StartTls => Enhanced(4, 7, 5),
        _ => Enhanced(4, 4, 2),
    }
}

/// The server's enhanced code with the class of its reply code. If there is none, the code that
/// RFC 3463 has for such a reply.
fn complete(stage: Stage, reply: &Reply, class: Option<Class>) -> Enhanced {
    // A reply code is at most 599.
    let major = u8::try_from(reply.code / 100).unwrap_or(5);
    if let Some(Enhanced(_, subject, detail)) = reply.enhanced {
        return Enhanced(major, subject, detail);
    }
    let (subject, detail) = match (reply.code, stage) {
        _ if class == Some(Class::UnknownUser) => (1, 1),
        (421, _) => (3, 2),
        (452, Stage::Rcpt) => (2, 2),
        (452, _) => (3, 1),
        (500..=504 | 555, _) => (5, 0),
        (530 | 534 | 535 | 538, _) => (7, 0),
        (521 | 556, _) => (3, 2),
        (551, _) => (1, 6),
        (552, Stage::Rcpt) => (2, 2),
        (552, _) => (3, 4),
        (553, _) => (1, 3),
        // RFC 3463 section 3.8: delivery not authorized.
        _ if class == Some(Class::RelayRejected) => (7, 1),
        _ => (0, 0),
    };
    Enhanced(major, subject, detail)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(stage: Stage, code: u16, enhanced: Option<Enhanced>, text: &str) -> Verdict {
        let reply = Reply { code, enhanced, lines: vec![text.to_owned()] };
        Verdict::from(&Response::reply(stage, reply))
    }

    fn short(verdict: &Verdict) -> String {
        match verdict {
            Verdict::Delivered { .. } => format!("delivered {}", verdict.dsn()),
            Verdict::Retry { dsn, scope, .. } => format!("retry {dsn} {scope:?}"),
            Verdict::Fail { reason, dsn, .. } => format!("fail {dsn} {reason:?}"),
        }
    }

    #[test]
    fn only_a_positive_reply_to_the_final_dot_means_delivered() {
        let dot = verdict(Stage::FinalDot, 250, Some(Enhanced(2, 0, 0)), "taken");
        assert_eq!((short(&dot), dot.text()), ("delivered 2.0.0".into(), "250 2.0.0 taken".into()));
        assert_eq!(short(&verdict(Stage::FinalDot, 250, None, "ok")), "delivered 2.0.0");
        assert_eq!(short(&verdict(Stage::Rcpt, 250, None, "ok")), "retry 4.0.0 Recipient");
        assert_eq!(short(&verdict(Stage::FinalDot, 354, None, "?")), "retry 4.0.0 Message");
    }

    #[test]
    fn the_next_server_may_support_smtputf8() {
        for (stage, code, enhanced, text) in [
            (Stage::Mail, 555, Some(Enhanced(5, 5, 4)), "SMTPUTF8 not supported"),
            (Stage::Mail, 501, None, "unknown option smtputf8"),
            (Stage::Rcpt, 553, Some(Enhanced(5, 6, 7)), "ASCII only"),
            (Stage::FinalDot, 554, Some(Enhanced(5, 6, 7)), "ASCII only"),
        ] {
            assert!(verdict(stage, code, enhanced, text).may_try_next_server(), "{text}");
        }
        let other = verdict(Stage::Mail, 555, Some(Enhanced(5, 5, 4)), "SIZE not supported");
        assert!(!other.may_try_next_server());
    }

    #[test]
    fn a_temporary_rejection_delays_only_what_it_is_about() {
        let scoped = |stage| short(&verdict(stage, 451, Some(Enhanced(4, 3, 0)), "later"));
        for stage in [Stage::Connect, Stage::Banner, Stage::Helo, Stage::StartTls] {
            assert_eq!(scoped(stage), "retry 4.3.0 Destination");
        }
        for stage in [Stage::Mail, Stage::Data, Stage::FinalDot] {
            assert_eq!(scoped(stage), "retry 4.3.0 Message");
        }
        assert_eq!(scoped(Stage::Rcpt), "retry 4.3.0 Recipient");
        let closing = |stage| short(&verdict(stage, 421, None, "bye"));
        assert_eq!(closing(Stage::Banner), "retry 4.3.2 Destination");
        assert_eq!(closing(Stage::Mail), "retry 4.3.2 Envelope");
        assert_eq!(closing(Stage::Rcpt), "retry 4.3.2 Envelope");
        assert_eq!(closing(Stage::FinalDot), "retry 4.3.2 Message");
    }

    #[test]
    fn a_rejection_before_mail_affects_the_destination() {
        for code in [500, 521, 550, 554] {
            for stage in [Stage::Banner, Stage::Helo, Stage::StartTls] {
                let found = verdict(stage, code, Some(Enhanced(5, 7, 1)), "no");
                assert_eq!(short(&found), "retry 4.7.1 Destination");
            }
        }
    }

    #[test]
    fn only_a_rejection_at_rcpt_can_mean_an_unknown_user() {
        let unknown = |stage| short(&verdict(stage, 550, None, "no such user"));
        assert_eq!(unknown(Stage::Rcpt), "fail 5.1.1 UnknownUser");
        for stage in [Stage::Mail, Stage::Data, Stage::FinalDot] {
            assert_eq!(unknown(stage), "fail 5.0.0 OtherPermanent");
        }
        for stage in [Stage::Mail, Stage::Rcpt, Stage::Data, Stage::FinalDot] {
            assert_eq!(short(&verdict(stage, 554, None, "Rejected")), "fail 5.0.0 Unclear");
        }
        assert_eq!(
            short(&verdict(Stage::Rcpt, 550, Some(Enhanced(5, 7, 1)), "spam")),
            "fail 5.7.1 OtherPermanent"
        );
    }

    #[test]
    fn a_relay_rejection_is_retried() {
        for stage in [Stage::Mail, Stage::Rcpt, Stage::Data, Stage::FinalDot] {
            let found = verdict(stage, 550, None, "Client host blocked using our blocklist");
            assert_eq!(short(&found), "retry 4.7.1 Relay");
            assert_eq!(found.text(), "550 Client host blocked using our blocklist");
            let spf = verdict(stage, 550, Some(Enhanced(5, 7, 23)), "SPF validation failed");
            assert_eq!(short(&spf), "retry 4.7.23 Authentication");
        }
    }

    #[test]
    fn status_codes_have_the_class_of_the_reply_code() {
        let code = |stage, code, enhanced| verdict(stage, code, enhanced, "x").dsn().to_string();
        assert_eq!(code(Stage::Rcpt, 550, Some(Enhanced(4, 2, 2))), "5.2.2");
        assert_eq!(code(Stage::Rcpt, 452, None), "4.2.2");
        assert_eq!(code(Stage::Mail, 452, None), "4.3.1");
        assert_eq!(code(Stage::FinalDot, 552, None), "5.3.4");
        assert_eq!(code(Stage::Mail, 530, None), "4.7.0");
        assert_eq!(code(Stage::Rcpt, 599, None), "5.0.0");
    }

    #[test]
    fn failures_without_a_reply_are_retried() {
        let broken = |stage| short(&Verdict::from(&Response::broken(stage, "lost connection")));
        assert_eq!(broken(Stage::Connect), "retry 4.4.1 Destination");
        assert_eq!(broken(Stage::StartTls), "retry 4.7.5 Destination");
        assert_eq!(broken(Stage::Rcpt), "retry 4.4.2 Envelope");
        assert_eq!(broken(Stage::Data), "retry 4.4.2 Message");
        assert_eq!(broken(Stage::FinalDot), "retry 4.4.2 Unconfirmed");
        let untried = Response { stage: Stage::Rcpt, answer: Answer::NotTried };
        assert_eq!(short(&Verdict::from(&untried)), "retry 4.0.0 Recipient");
    }

    #[test]
    fn the_next_server_is_tried_unless_the_message_could_arrive_twice() {
        let may = |stage, code| verdict(stage, code, None, "x").may_try_next_server();
        for stage in [Stage::Mail, Stage::Rcpt, Stage::Data, Stage::FinalDot] {
            assert!(may(stage, 451) && may(stage, 421), "{stage}");
            assert!(!may(stage, 552), "{stage}");
        }
        assert!(!may(Stage::FinalDot, 250));
        let broken =
            |stage| Verdict::from(&Response::broken(stage, "timed out")).may_try_next_server();
        assert!(broken(Stage::Rcpt) && broken(Stage::Data) && !broken(Stage::FinalDot));
        let unsupported =
            Verdict::from(&Response::unsupported(Stage::Mail, Enhanced(5, 6, 7), "x"));
        assert!(unsupported.may_try_next_server());
        let later = verdict(Stage::Mail, 451, None, "later");
        assert_eq!(short(&later.clone().then(unsupported.clone())), "retry 4.0.0 Message");
        assert_eq!(short(&unsupported.then(later)), "retry 4.0.0 Message");
    }

    #[test]
    fn the_pauses_grow_faster_after_unconfirmed_deliveries() {
        const MINUTE: Duration = Duration::from_mins(1);
        let lost = Verdict::from(&Response::broken(Stage::FinalDot, "timed out"));
        let text = lost.text();
        assert_eq!(pause_after_unconfirmed(None, 5 * MINUTE), 5 * MINUTE);
        assert_eq!(pause_after_unconfirmed(Some(("451 later", MINUTE)), 5 * MINUTE), 5 * MINUTE);
        let last = Some((text.as_str(), 5 * MINUTE));
        assert_eq!(pause_after_unconfirmed(last, 10 * MINUTE), 30 * MINUTE);
    }

    #[test]
    fn a_server_with_unclear_replies_receives_a_message_twice_at_most() {
        let answer = Answer::Unclear("354 go on".to_owned());
        let unclear = Verdict::from(&Response { stage: Stage::FinalDot, answer });
        let text = unclear.text();
        assert!(!unclear.may_try_next_server());
        for last in [None, Some("354 go on"), Some("451 later")] {
            assert_eq!(short(&unclear.clone().after(last)), "retry 4.5.0 Unconfirmed");
        }
        assert_eq!(short(&unclear.after(Some(&text))), "fail 5.5.0 Unconfirmed");
        let later = verdict(Stage::Rcpt, 451, None, "later");
        assert_eq!(later.clone().after(Some(&text)), later);
    }

    #[test]
    fn what_does_not_fit_fails_or_waits_by_its_class() {
        let unsupported =
            |enhanced| short(&Verdict::from(&Response::unsupported(Stage::Mail, enhanced, "x")));
        assert_eq!(unsupported(Enhanced(5, 6, 7)), "fail 5.6.7 Unsupported");
        assert_eq!(unsupported(Enhanced(4, 3, 0)), "retry 4.3.0 Message");
        let tls = Response::unsupported(Stage::StartTls, Enhanced(4, 7, 5), "x");
        assert_eq!(short(&Verdict::from(&tls)), "retry 4.7.5 Destination");
    }
}
