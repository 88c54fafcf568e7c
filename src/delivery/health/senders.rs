//! Whom the server of a domain has turned away. Pure.
//!
//! One reply such as `550 Rejected` or `421` does not show whether it is about the message or about
//! this relay. How the server treats other senders does. Unknown users, full mailboxes and rejected
//! content never count, however many there are: a dictionary attack looks like a server that
//! rejects everybody.

use mxfleet_base::smtp::Failure;
use mxfleet_cluster::{ProblemKind, ServerProblem, UnixTime};

use super::streak::Streak;
use crate::verdict::{Reason, Scope, Verdict};

/// Different senders whose rejection means that everybody is rejected. With fewer, a few unwanted
/// messages in a row would look like that.
const REJECTED_MIN: usize = 5;
/// The same for senders at which the server hangs up, which is less common.
const HANG_UPS_MIN: usize = 3;

/// What a transaction means for the other mail of its domain.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Effect {
    /// The server works, whatever it replied. Mail that has waited for it is due.
    Works,
    /// The server answers, but the cause of a deferral may be the message or the server.
    #[default]
    Inconclusive,
    /// The server turns everybody away. The mail waits, and one message at a time probes it.
    Suspend(Failure),
}

impl Effect {
    /// What the verdicts of a transaction show without earlier ones.
    pub fn of(verdicts: &[&Verdict]) -> Self {
        let shows_work = |verdict: &&Verdict| match verdict {
            // A server that rejects one sender for SPF, or one original client, accepts others.
            Verdict::Delivered { .. }
            | Verdict::Retry { scope: Scope::Authentication | Scope::Client, .. } => true,
            Verdict::Fail { reason: Reason::Unclear, .. } => false,
            Verdict::Fail { failure, .. }
            | Verdict::Retry { scope: Scope::Recipient | Scope::Unsupported, failure } => {
                failure.reply.is_some()
            }
            Verdict::Retry { .. } => false,
        };
        if verdicts.iter().any(shows_work) { Self::Works } else { Self::Inconclusive }
    }
}

/// How a server treats this relay. A delivery ends every other state.
#[derive(Debug, Default)]
enum Standing {
    #[default]
    Accepting,
    /// It has rejected some senders without a clear reason.
    Doubtful(Streak),
    /// It has named this relay as the reason, which is an incident.
    Rejecting(Streak),
    /// It has rejected [`REJECTED_MIN`] senders, so the domain is suspended, too.
    RejectingEverybody(Streak),
}

/// The senders that a server has turned away.
#[derive(Debug, Default)]
pub(super) struct SenderHistory {
    standing: Standing,
    /// Senders at which it has hung up since it last replied to one.
    hang_ups: Option<Streak>,
}

impl SenderHistory {
    pub(super) fn would_reject_everybody(&self, sender: &str) -> bool {
        match &self.standing {
            Standing::Accepting => false,
            Standing::Doubtful(rejected) | Standing::Rejecting(rejected) => {
                rejected.count_with(sender) >= REJECTED_MIN
            }
            Standing::RejectingEverybody(_) => true,
        }
    }

    /// Record the verdicts of one transaction.
    pub(super) fn record(&mut self, sender: &str, verdicts: &[&Verdict], now: UnixTime) -> Effect {
        let (mut hang_up, mut is_rejected) = (None, false);
        for verdict in verdicts {
            match verdict {
                Verdict::Retry { scope: Scope::Envelope, failure } => hang_up = Some(failure),
                Verdict::Retry { scope: Scope::Relay | Scope::Unclear, failure }
                | Verdict::Fail { reason: Reason::Unclear, failure } => {
                    self.reject(Some(sender), failure, verdict.scope() == Some(Scope::Relay), now);
                    is_rejected = true;
                }
                Verdict::Delivered { .. } | Verdict::Retry { .. } | Verdict::Fail { .. } => {}
            }
        }
        if verdicts.iter().any(|verdict| matches!(verdict, Verdict::Delivered { .. })) {
            self.standing = Standing::Accepting;
        }
        let before = self.hang_ups.take();
        self.hang_ups = hang_up.map(|failure| Streak::extend(before, Some(sender), failure, now));
        match (&self.hang_ups, &self.standing) {
            (Some(hang_ups), _) if hang_ups.count() >= HANG_UPS_MIN => {
                Effect::Suspend(hang_ups.last.clone())
            }
            (_, Standing::RejectingEverybody(rejected)) if is_rejected => {
                Effect::Suspend(rejected.last.clone())
            }
            _ => Effect::of(verdicts),
        }
    }

    /// Record a rejection. `sender` is `None` if the reason depends on the sender, because that
    /// means nothing for others. `names_relay`: the reply gives this relay as the reason.
    pub(super) fn reject(
        &mut self,
        sender: Option<&str>,
        failure: &Failure,
        names_relay: bool,
        now: UnixTime,
    ) {
        let (before, is_named, is_everybody) = match std::mem::take(&mut self.standing) {
            Standing::Accepting => (None, false, false),
            Standing::Doubtful(rejected) => (Some(rejected), false, false),
            Standing::Rejecting(rejected) => (Some(rejected), true, false),
            Standing::RejectingEverybody(rejected) => (Some(rejected), true, true),
        };
        let rejected = Streak::extend(before, sender, failure, now);
        self.standing = if is_everybody || rejected.count() >= REJECTED_MIN {
            Standing::RejectingEverybody(rejected)
        } else if is_named || names_relay {
            Standing::Rejecting(rejected)
        } else {
            Standing::Doubtful(rejected)
        };
    }

    /// The incident, if the server rejects this relay.
    pub(super) fn problem(&self) -> Option<ServerProblem> {
        match &self.standing {
            Standing::Accepting | Standing::Doubtful(_) => None,
            Standing::Rejecting(rejected) | Standing::RejectingEverybody(rejected) => {
                Some(rejected.problem(ProblemKind::RejectsRelay))
            }
        }
    }

    /// Forget the rejections if there was none since this time.
    pub(super) fn forget_before(&mut self, oldest: UnixTime) {
        if let Standing::Doubtful(rejected)
        | Standing::Rejecting(rejected)
        | Standing::RejectingEverybody(rejected) = &self.standing
            && rejected.last_at <= oldest
        {
            self.standing = Standing::Accepting;
        }
    }
}

#[cfg(test)]
mod tests {
    use mxfleet_base::smtp::{Reply, Stage};

    use super::*;

    fn deferred(scope: Scope) -> Verdict {
        Verdict::Retry { scope, failure: Failure::reply(Stage::Mail, Reply::plain(554, "no")) }
    }

    #[test]
    fn one_sender_never_suspends_a_domain() {
        for scope in [Scope::Envelope, Scope::Relay, Scope::Unclear] {
            let mut history = SenderHistory::default();
            for now in 0..50 {
                assert_eq!(
                    history.record("a@x.test", &[&deferred(scope)], UnixTime::from_ms(now)),
                    Effect::Inconclusive
                );
            }
            assert_eq!(history.problem().is_some(), scope == Scope::Relay);
            assert!(!history.would_reject_everybody("b@x.test"));
        }
    }

    #[test]
    fn the_fifth_sender_decides_and_old_rejections_are_forgotten() {
        let mut history = SenderHistory::default();
        for (now, sender) in (1..).zip(["a", "b", "c", "d"]) {
            history.record(sender, &[&deferred(Scope::Unclear)], UnixTime::from_ms(now));
        }
        assert!(history.would_reject_everybody("e") && !history.would_reject_everybody("d"));
        assert!(matches!(
            history.record("e", &[&deferred(Scope::Unclear)], UnixTime::from_ms(5)),
            Effect::Suspend(_)
        ));
        assert_eq!(
            history.record("f", &[&deferred(Scope::Recipient)], UnixTime::from_ms(6)),
            Effect::Works
        );
        history.forget_before(UnixTime::from_ms(4));
        assert_eq!(history.problem().map(|problem| problem.since.ms()), Some(1));
        history.forget_before(UnixTime::from_ms(5));
        assert_eq!(history.problem(), None);
    }
}
