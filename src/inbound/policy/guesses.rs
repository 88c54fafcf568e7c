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

/// A domain, and whether the senders are known. So strangers cannot use up the share of those.
type Share = (Arc<str>, bool);

/// The number of unknown recipients in open transactions.
type PendingCounts = Arc<Mutex<HashMap<Share, usize>>>;

/// An unknown recipient of an open transaction. It counts until it is dropped.
pub(crate) struct PendingGuess {
    counts: PendingCounts,
    share: Share,
}

impl Drop for PendingGuess {
    fn drop(&mut self) {
        let mut counts = self.counts.lock();
        match counts.get_mut(&self.share) {
            Some(count) if *count > 1 => *count -= 1,
            Some(_) | None => _ = counts.remove(&self.share),
        }
    }
}

/// Limits the unknown recipients of each domain.
pub struct Guesses {
    queued: QueuedGuesses,
    queued_max: u64,
    budget: Rate<Share>,
    trickle: Rate<Share>,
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
        let share: Share = (to.row().into(), is_known);
        let has_room = pending.len() < PENDING_EXEMPT
            || self.pending.lock().get(&share).is_none_or(|count| *count < PENDING_MAX);
        if has_room && self.take(to, &share, now) {
            *self.pending.lock().entry(share.clone()).or_default() += 1;
            pending.push(PendingGuess { counts: Arc::clone(&self.pending), share });
            return None;
        }
        let before = self.deferred_at.lock().insert(share.0, now);
        if before.is_none_or(|at| now - at >= SHOWN_FOR) {
            tracing::warn!(domain = to.row(), "dictionary attack: unknown recipients get 450");
        }
        let why = "too many unknown recipients in this domain, try again later";
        Some(Reply::new(450, Enhanced(4, 7, 1), format!("<{}>: {why}", to.given())))
    }

    /// Whether a share has room for one more, or is not limited at the moment.
    fn take(&self, to: &Recipient, share @ (_, is_known): &Share, now: Instant) -> bool {
        let Some(queued) = (self.queued)(&to.destination()) else { return true };
        let has_room = queued < self.queued_max.saturating_mul(if *is_known { 2 } else { 1 });
        has_room && self.budget.take(share.clone(), now).is_ok()
            || self.trickle.take(share.clone(), now).is_ok()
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
        assert_eq!(accepted(&guesses, "x@acme.test", true, now), 5000 + 12);
        assert_eq!(accepted(&guesses, "x@acme.test", false, now + Duration::from_secs(5)), 1);
        assert_eq!(guesses.attacked(now + SHOWN_FOR), ["acme.test"]);
        assert!(guesses.attacked(now + 2 * SHOWN_FOR).is_empty());
    }

    #[test]
    fn open_transactions_have_a_limit_before_the_server_has_rejected_anybody() {
        let guesses = Guesses::new(&Limits::default(), Box::new(|_| None));
        let transaction = |to, is_known| {
            let (to, mut pending) = (&envelope(&[to]).recipients[0], Vec::new());
            (0..1000).for_each(|_| _ = guesses.defer(to, is_known, &mut pending, Instant::now()));
            pending
        };
        let open = ["x@acme.test"; 7].map(|to| transaction(to, false));
        assert_eq!(open.each_ref().map(Vec::len), [1000, 1000, 1000, 1000, 1000, 3, 3]);
        assert_eq!(transaction("x@other.test", false).len(), 1000);
        assert_eq!(transaction("x@acme.test", true).len(), 1000);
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
