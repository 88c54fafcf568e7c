//! What a customer's server has rejected since it last accepted a message. Pure.
//!
//! A reply such as `550 Rejected` does not show whether the message or the relay is rejected. The
//! server's behavior does, by this rule:
//!
//! - A server that has rejected [`SENDERS_MIN`] different senders and accepted nobody in between
//!   rejects the relay. Its unclear rejections are deferred until it accepts a message.
//! - Otherwise an unclear rejection is final at attempt [`ATTEMPTS_MAX`]: by then the server has
//!   either accepted others, or rejected them, or there are none.
//!
//! Only rejections that are unclear or about the relay count. Unknown users, full
//! mailboxes and rejected content never do, however many there are: a dictionary attack looks like
//! a server that rejects everybody.

/// Different senders whose rejection means that everybody is rejected. With fewer, a few unwanted
/// messages in a row would look like that.
pub const SENDERS_MIN: usize = 5;
/// The same for closed connections, which are less common.
const CLOSED_MIN: usize = 3;
/// The attempt at which an unclear rejection is final.
pub const ATTEMPTS_MAX: u32 = 3;

/// What a server has rejected since it last accepted a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RejectionHistory {
    /// When the first message was rejected: milliseconds since 1970, UTC.
    pub since_ms: u64,
    /// When the last message was rejected.
    pub last_ms: u64,
    /// The reply to the last message.
    pub reply: String,
    /// A reply named the relay as the reason.
    pub is_explicit: bool,
    /// Different senders, up to [`SENDERS_MIN`].
    senders: Vec<String>,
}

impl RejectionHistory {
    /// The history of a server that has not rejected anything yet.
    pub fn new(now_ms: u64) -> Self {
        let (reply, senders) = (String::new(), Vec::new());
        Self { since_ms: now_ms, last_ms: now_ms, reply, is_explicit: false, senders }
    }

    /// Record a rejection. `sender` is `None` if the reason depends on the sender, because that
    /// means nothing for other senders.
    pub fn record(&mut self, sender: Option<&str>, reply: &str, is_explicit: bool, now_ms: u64) {
        self.last_ms = now_ms;
        self.is_explicit |= is_explicit;
        reply.clone_into(&mut self.reply);
        let new = sender.filter(|sender| !self.senders.iter().any(|known| known == sender));
        if !self.rejects_everybody() {
            self.senders.extend(new.map(str::to_owned));
        }
    }

    /// Whether it rejects everybody, and so the relay.
    pub fn rejects_everybody(&self) -> bool {
        self.senders.len() >= SENDERS_MIN
    }

    /// Whether an unclear rejection is final at this attempt, counted from 1.
    pub fn is_final(&self, attempt: u32) -> bool {
        !self.rejects_everybody() && attempt >= ATTEMPTS_MAX
    }
}

/// Senders for which a server closed the connection at MAIL or RCPT since it last replied to
/// another one. A server may treat one sender like that. If it does so for several different ones,
/// it is overloaded, and other mail waits.
#[derive(Debug, Default)]
pub struct ClosedConnections(Vec<String>);

impl ClosedConnections {
    /// Record a sender. Returns whether the server treats everybody like that.
    pub fn record(&mut self, sender: &str) -> bool {
        if self.0.len() < CLOSED_MIN && !self.0.iter().any(|known| known == sender) {
            self.0.push(sender.to_owned());
        }
        self.0.len() >= CLOSED_MIN
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_closed_for_one_sender_do_not_affect_others() {
        let mut closed = ClosedConnections::default();
        assert!(!(0..50).any(|_| closed.record("a@x.test")));
        assert!(!closed.record("b@x.test"));
        assert!(closed.record("c@x.test") && closed.record("a@x.test"));
    }

    fn after(senders: &[&str]) -> RejectionHistory {
        let mut history = RejectionHistory::new(5);
        for (now_ms, sender) in (6..).zip(senders) {
            history.record(Some(sender), "550 Rejected", false, now_ms);
        }
        history
    }

    #[test]
    fn a_server_that_rejects_five_senders_rejects_everybody() {
        let four = ["a@x.test", "b@x.test", "c@x.test", "d@x.test"];
        assert!(!after(&four).rejects_everybody());
        assert!(!after(&["a@x.test"; 50]).rejects_everybody(), "one sender may be blocked");
        let all = after(&[&four[..], &["a@x.test", "e@x.test"]].concat());
        assert!(all.rejects_everybody());
        assert_eq!((all.since_ms, all.last_ms, all.is_explicit), (5, 11, false));
        let mut spf = after(&[]);
        (0..9).for_each(|now_ms| spf.record(None, "550 SPF", true, now_ms));
        assert!(!spf.rejects_everybody() && spf.is_explicit);
    }

    #[test]
    fn an_unclear_rejection_is_final_at_the_third_attempt() {
        let one = after(&["a@x.test"]);
        let found: Vec<bool> = (1..=4).map(|attempt| one.is_final(attempt)).collect();
        assert_eq!(found, [false, false, true, true]);
        let all = after(&["a@x.test", "b@x.test", "c@x.test", "d@x.test", "e@x.test"]);
        assert!(!all.is_final(1000), "the server rejects the relay");
    }
}
