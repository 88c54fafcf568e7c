//! Backpressure for guessed recipients.
//!
//! Recipients that are invented anew each time never reach the blacklist, and can be accepted much
//! faster than a server can reject them. So while a domain's server rejects most unknown recipients,
//! only some of them are accepted, and the others are answered 450. A real sender tries again.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use mxfleet_base::config::Limits;
use mxfleet_base::smtp::{Destination, Enhanced, Recipient, Reply};
use mxfleet_base::system::rate::Rate;
use parking_lot::Mutex;

/// The name of this check.
pub const GUESSES: &str = "guessed_recipients";

/// The hourly number of unknown recipients may be used in bursts of a quarter.
const BURST_PERIOD: Duration = Duration::from_mins(15);
const BURSTS_PER_HOUR: u32 = 4;
/// Unknown recipients in a minute that are accepted beyond the limits. So the first sender after an
/// attack need not wait until a slow server has rejected all guesses.
const TRICKLE_PER_MINUTE: u32 = 12;
/// Unknown recipients of a domain in transactions that have not ended. Without this limit, many
/// clients could have all their guesses accepted before the server has seen the first one.
const PENDING_MAX: usize = 5000;
/// Unknown recipients of each transaction that are exempt from that, so that ordinary mail is.
const PENDING_EXEMPT: usize = 3;
/// A domain counts as under attack for this time after a recipient was deferred.
const SHOWN_FOR: Duration = Duration::from_mins(2);

/// The queued guesses of a destination, if they must be limited.
pub type QueuedGuesses = Box<dyn Fn(&Destination) -> Option<u64> + Send + Sync>;

/// The number of unknown recipients in open transactions, by domain.
type PendingCounts = Arc<Mutex<HashMap<Arc<str>, usize>>>;

/// An unknown recipient of an open transaction. It counts until it is dropped.
pub(crate) struct PendingGuess {
    counts: PendingCounts,
    domain: Arc<str>,
}

impl Drop for PendingGuess {
    fn drop(&mut self) {
        let mut counts = self.counts.lock();
        match counts.get_mut(&self.domain) {
            Some(count) if *count > 1 => *count -= 1,
            Some(_) | None => _ = counts.remove(&self.domain),
        }
    }
}

/// Limits the unknown recipients of each domain.
pub struct Guesses {
    queued: QueuedGuesses,
    queued_max: u64,
    /// By domain, and by whether the sender is known.
    budget: Rate<(Arc<str>, bool)>,
    trickle: Rate<Arc<str>>,
    pending: PendingCounts,
    /// When a recipient was last deferred, by domain.
    deferred_at: Mutex<BTreeMap<Arc<str>, Instant>>,
}

impl Guesses {
    /// With the limits `guesses_queued_max` and `guesses_per_hour_max`.
    pub fn new(limits: &Limits, queued: QueuedGuesses) -> Self {
        Self {
            queued,
            queued_max: limits.guesses_queued_max,
            budget: Rate::new(limits.guesses_per_hour_max / BURSTS_PER_HOUR, BURST_PERIOD),
            trickle: Rate::new(TRICKLE_PER_MINUTE, Duration::from_mins(1)),
            pending: Arc::default(),
            deferred_at: Mutex::default(),
        }
    }

    /// Add an unknown recipient to those that are `pending` in its transaction, or return the reply
    /// that defers it. `is_known`: the client is a known sender.
    pub(super) fn defer(
        &self,
        to: &Recipient,
        is_known: bool,
        pending: &mut Vec<PendingGuess>,
        now: Instant,
    ) -> Option<Reply> {
        let domain = Arc::<str>::from(to.row());
        let has_room = pending.len() < PENDING_EXEMPT
            || self.pending.lock().get(&domain).is_none_or(|count| *count < PENDING_MAX);
        if has_room && self.take(to, &domain, is_known, now) {
            *self.pending.lock().entry(Arc::clone(&domain)).or_default() += 1;
            pending.push(PendingGuess { counts: Arc::clone(&self.pending), domain });
            return None;
        }
        let before = self.deferred_at.lock().insert(domain, now);
        if before.is_none_or(|at| now - at >= SHOWN_FOR) {
            tracing::warn!(domain = to.row(), "dictionary attack: unknown recipients get 450");
        }
        let why = "too many unknown recipients in this domain, try again later";
        Some(Reply::new(450, Enhanced(4, 7, 1), format!("<{}>: {why}", to.given())))
    }

    /// Use the domain's allowance, if it is limited. Known senders have one of their own, which
    /// strangers cannot use up.
    fn take(&self, to: &Recipient, domain: &Arc<str>, is_known: bool, now: Instant) -> bool {
        let Some(queued) = (self.queued)(&to.destination()) else { return true };
        let has_room = queued < self.queued_max.saturating_mul(if is_known { 2 } else { 1 });
        has_room && self.budget.take((Arc::clone(domain), is_known), now).is_ok()
            || self.trickle.take(Arc::clone(domain), now).is_ok()
    }

    /// The domains whose unknown recipients were deferred lately, in order.
    pub(super) fn attacked(&self, now: Instant) -> Vec<String> {
        let mut domains = self.deferred_at.lock();
        domains.retain(|_, at| now - *at < SHOWN_FOR);
        domains.keys().map(ToString::to_string).collect()
    }
}

#[cfg(test)]
mod tests {
    use mxfleet_base::testing::envelope;

    use super::*;

    /// How many of 20,000 unknown recipients are accepted.
    fn accepted(guesses: &Guesses, to: &str, is_known: bool, now: Instant) -> usize {
        let to = &envelope(&[to]).recipients[0];
        (0..20_000).filter(|_| guesses.defer(to, is_known, &mut vec![], now).is_none()).count()
    }

    #[test]
    fn a_full_queue_defers_only_strangers_for_that_domain_and_never_all() {
        let queued = |to: &Destination| (to.domain() == "acme.test").then_some(1000);
        let (guesses, now) = (Guesses::new(&Limits::default(), Box::new(queued)), Instant::now());
        assert_eq!(accepted(&guesses, "x@new.test", false, now), 20_000);
        assert_eq!(accepted(&guesses, "x@acme.test", false, now), 12);
        assert_eq!(accepted(&guesses, "x@acme.test", true, now), 5000);
        assert_eq!(accepted(&guesses, "x@acme.test", false, now + Duration::from_secs(5)), 1);
        assert_eq!(guesses.attacked(now + SHOWN_FOR), ["acme.test"]);
        assert!(guesses.attacked(now + 2 * SHOWN_FOR).is_empty());
    }

    #[test]
    fn open_transactions_have_a_limit_before_the_server_has_rejected_anybody() {
        let guesses = Guesses::new(&Limits::default(), Box::new(|_| None));
        let transaction = |to| {
            let (to, mut pending) = (&envelope(&[to]).recipients[0], Vec::new());
            (0..1000).for_each(|_| _ = guesses.defer(to, false, &mut pending, Instant::now()));
            pending
        };
        let open = ["x@acme.test"; 7].map(transaction);
        assert_eq!(open.each_ref().map(Vec::len), [1000, 1000, 1000, 1000, 1000, 3, 3]);
        assert_eq!(transaction("x@other.test").len(), 1000);
        drop(open);
        assert!(guesses.pending.lock().is_empty());
    }

    #[test]
    fn a_fast_server_does_not_get_endless_guesses() {
        let (guesses, now) =
            (Guesses::new(&Limits::default(), Box::new(|_| Some(0))), Instant::now());
        assert_eq!(accepted(&guesses, "x@acme.test", false, now), 5000 + 12);
        assert_eq!(accepted(&guesses, "x@acme.test", false, now + Duration::from_secs(1)), 5);
    }
}
