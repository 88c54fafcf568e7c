//! Backpressure for guessed recipients.
//!
//! Recipients that are invented anew each time never reach the blacklist, and can be accepted much
//! faster than a server can reject them. So while many such guesses wait for the first reply of
//! their server, each client network gets only an allowance of further unknown recipients, and a
//! 450 reply beyond that. A real sender tries again, and no other client can use up its allowance.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ipnet::IpNet;
use mxfleet_base::config::Limits;
use mxfleet_base::smtp::{Destination, Enhanced, Recipient, Reply};
use mxfleet_base::system::client_network::site_network;
use mxfleet_base::system::rate::RateLimiter;
use parking_lot::Mutex;

/// The name of the check for guessed recipients in logs and metrics.
pub const GUESSES: &str = "guessed_recipients";

/// The number of unknown recipients that a network may name beyond the limits, in a burst and per
/// `ALLOWANCE_PERIOD`, which is a typical retry interval. Every server must allow this many
/// recipients in one message (RFC 5321 section 4.5.3.1.8).
const ALLOWANCE: u32 = 100;
const ALLOWANCE_PERIOD: Duration = Duration::from_mins(5);
/// The multiple of `guesses_queued_max` at which all unknown clients begin to share one allowance,
/// since a botnet has any number of networks.
const FLOOD_FACTOR: u64 = 10;
/// The maximum number of a domain's unknown recipients in open transactions. Without this limit,
/// many clients could have all their guesses accepted before the server has seen the first one.
const PENDING_MAX: u64 = 5000;
/// A domain counts as under attack for this time after a recipient was deferred.
const UNDER_ATTACK_FOR: Duration = Duration::from_mins(2);

/// A callback that returns the number of guessed recipients that are queued for a destination.
pub type QueuedGuesses = Box<dyn Fn(&Destination) -> u64 + Send + Sync>;

/// A domain, and whether the clients are known senders. Counting the two groups separately keeps
/// strangers from using up the share of known senders.
type ShareKey = (Arc<str>, bool);

/// The number of unknown recipients in open transactions.
type PendingCounts = Arc<Mutex<HashMap<ShareKey, u64>>>;

/// A guard that counts one unknown recipient of an open transaction until it is dropped.
pub(crate) struct PendingGuess {
    counts: PendingCounts,
    share: ShareKey,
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
pub struct GuessLimiter {
    queued: QueuedGuesses,
    queued_max: u64,
    /// The allowances of unknown recipients, by domain and client network. The network `None`
    /// stands for all strangers during a flood.
    allowances: RateLimiter<(Arc<str>, Option<IpNet>)>,
    pending: PendingCounts,
    /// When a recipient was last deferred, by domain.
    deferred_at: Mutex<BTreeMap<Arc<str>, Instant>>,
}

impl GuessLimiter {
    /// Creates the limiter, which compares the counts from `queued` with `guesses_queued_max`.
    pub fn new(limits: &Limits, queued: QueuedGuesses) -> Self {
        Self {
            queued,
            queued_max: limits.guesses_queued_max,
            allowances: RateLimiter::new(ALLOWANCE, ALLOWANCE_PERIOD),
            pending: Arc::default(),
            deferred_at: Mutex::default(),
        }
    }

    /// Adds an unknown recipient to the `pending` guesses of its transaction, or returns the reply
    /// that defers it. `is_known` means that `client` is a known sender.
    pub(super) fn admit_or_defer(
        &self,
        (to, destination): (&Recipient, &Destination),
        (client, is_known): (IpAddr, bool),
        pending: &mut Vec<PendingGuess>,
        now: Instant,
    ) -> Option<Reply> {
        let share: ShareKey = (to.domain_or_wildcard().into(), is_known);
        if self.take(destination, &share, client, now) {
            *self.pending.lock().entry(share.clone()).or_default() += 1;
            pending.push(PendingGuess { counts: Arc::clone(&self.pending), share });
            return None;
        }
        let before = self.deferred_at.lock().insert(share.0, now);
        if before.is_none_or(|at| now - at >= UNDER_ATTACK_FOR) {
            tracing::warn!(
                domain = to.domain_or_wildcard(),
                "dictionary attack: unknown recipients get 450"
            );
        }
        let why = "too many unknown recipients in this domain, try again later";
        Some(Reply::new(450, Enhanced(4, 7, 1), format!("<{}>: {why}", to.given_address())))
    }

    /// Returns whether `share` has room for another unknown recipient, or else takes one from the
    /// client's allowance if any is left.
    fn take(&self, to: &Destination, share: &ShareKey, client: IpAddr, now: Instant) -> bool {
        let (queued, (domain, is_known)) = ((self.queued)(to), share);
        let pending = self.pending.lock().get(share).copied().unwrap_or(0);
        let queued_max = self.queued_max.saturating_mul(if *is_known { 2 } else { 1 });
        if queued < queued_max && pending < PENDING_MAX {
            return true;
        }
        let is_flooded = queued + pending >= self.queued_max.saturating_mul(FLOOD_FACTOR);
        let network = (*is_known || !is_flooded).then(|| site_network(client));
        self.allowances.take((Arc::clone(domain), network), now).is_ok()
    }

    /// Returns the domains whose unknown recipients were deferred recently, sorted by name.
    pub(super) fn attacked_domains(&self, now: Instant) -> Vec<String> {
        let mut domains = self.deferred_at.lock();
        domains.retain(|_, at| now - *at < UNDER_ATTACK_FOR);
        domains.keys().map(ToString::to_string).collect()
    }
}

#[cfg(test)]
mod tests {
    use mxfleet_base::testing::envelope;

    use super::*;

    const MANY: usize = 2000;

    fn guesses(queued: u64) -> GuessLimiter {
        let queued = move |to: &Destination| if to.domain() == "acme.test" { queued } else { 0 };
        GuessLimiter::new(&Limits::default(), Box::new(queued))
    }

    /// The accepted ones among [`MANY`] unknown recipients in a transaction from 192.0.`site`.1.
    fn offer(
        guesses: &GuessLimiter,
        to: &str,
        (site, is_known): (u8, bool),
        now: Instant,
    ) -> Vec<PendingGuess> {
        let (to, mut pending) = (&envelope(&[to]).recipients[0], Vec::new());
        let client = ([192, 0, site, 1].into(), is_known);
        let to = (to, &to.destination());
        (0..MANY).for_each(|_| _ = guesses.admit_or_defer(to, client, &mut pending, now));
        pending
    }

    #[test]
    fn with_a_full_queue_each_network_makes_progress_whatever_others_do() {
        let (guesses, now) = (guesses(1000), Instant::now());
        let accepted = |to, client, now| offer(&guesses, to, client, now).len();
        assert_eq!(accepted("x@new.test", (1, false), now), MANY);
        assert_eq!(accepted("x@acme.test", (1, false), now), 100);
        assert_eq!(accepted("x@acme.test", (2, false), now), 100);
        assert_eq!(accepted("x@acme.test", (3, true), now), MANY);
        assert_eq!(accepted("x@acme.test", (1, false), now + Duration::from_secs(30)), 10);
        assert_eq!(guesses.attacked_domains(now + UNDER_ATTACK_FOR), ["acme.test"]);
        assert!(guesses.attacked_domains(now + 2 * UNDER_ATTACK_FOR).is_empty());
    }

    #[test]
    fn in_a_flood_only_known_networks_have_their_own_allowance() {
        let (guesses, now) = (guesses(10_000), Instant::now());
        let clients = [(1, false), (2, false), (3, true), (4, true)];
        let accepted = clients.map(|client| offer(&guesses, "x@acme.test", client, now).len());
        assert_eq!(accepted, [100, 0, 100, 100]);
    }

    #[test]
    fn recipients_without_a_message_count_only_while_their_transaction_is_open() {
        let (guesses, now) = (guesses(0), Instant::now());
        let transaction = |site| offer(&guesses, "x@acme.test", (site, false), now);
        let open = [1, 1, 1, 1, 2].map(transaction);
        assert_eq!(open.each_ref().map(Vec::len), [MANY, MANY, 1100, 0, 100]);
        drop(open);
        assert!((0..10).all(|_| transaction(1).len() == MANY));
    }
}
