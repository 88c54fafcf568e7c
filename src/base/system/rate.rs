//! A rate limiter for known users. Each user has a token bucket, stored as the time at which the
//! bucket is full again.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// A token bucket for each key. A bucket allows a burst of uses, and refills evenly over one
/// period.
#[derive(Debug)]
pub struct RateLimiter<K> {
    period: Duration,
    /// The time in which a bucket regains one token.
    interval: Duration,
    buckets: Mutex<Buckets<K>>,
}

#[derive(Debug)]
struct Buckets<K> {
    full_at: HashMap<K, Instant>,
    /// When full buckets were last removed from `full_at`.
    swept: Option<Instant>,
}

impl<K: Eq + Hash> RateLimiter<K> {
    /// Creates a rate limiter that allows each user `uses` uses per `period`.
    pub fn new(uses: u32, period: Duration) -> Self {
        let buckets = Mutex::new(Buckets { full_at: HashMap::new(), swept: None });
        Self { period, interval: period / uses.max(1), buckets }
    }

    /// Takes one token from the bucket of `user`.
    ///
    /// # Errors
    ///
    /// Returns the time until the next token is available if the bucket is empty. The refused use
    /// is not counted.
    pub fn take(&self, user: K, now: Instant) -> Result<(), Duration> {
        self.take_many(user, 1, now)
    }

    /// Takes `tokens` from the bucket of `user`, but at most as many as a full bucket holds.
    ///
    /// # Errors
    ///
    /// Returns the time until they are available if the bucket has too few. None is taken then.
    pub fn take_many(&self, user: K, tokens: u32, now: Instant) -> Result<(), Duration> {
        let cost = self.interval.saturating_mul(tokens).min(self.period);
        let mut buckets = self.buckets.lock();
        if buckets.swept.is_none_or(|at| now.saturating_duration_since(at) >= self.period) {
            buckets.full_at.retain(|_, at| *at > now);
            buckets.swept = Some(now);
        }
        let full_at = buckets.full_at.entry(user).or_insert(now);
        let debt = full_at.saturating_duration_since(now) + cost;
        if debt > self.period {
            return Err(debt.saturating_sub(self.period));
        }
        *full_at = now + debt;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_has_a_burst_and_then_an_even_rate() {
        let (rate, start) = (RateLimiter::new(6, Duration::from_mins(1)), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        let taken = |user, now| (0..100).filter(|_| rate.take(user, now).is_ok()).count();
        assert_eq!(taken("acme", at(0)), 6);
        assert_eq!(rate.take("acme", at(3)), Err(Duration::from_secs(7)));
        assert_eq!((taken("acme", at(10)), taken("bolt", at(10))), (1, 6));
        assert_eq!(taken("acme", at(3600)), 6, "a long pause saves no more");
        assert_eq!(rate.buckets.lock().full_at.len(), 1, "bolt is forgotten");
        let many = |tokens| rate.take_many("dale", tokens, at(3600));
        assert_eq!([many(99), many(2)], [Ok(()), Err(Duration::from_secs(20))]);
    }
}
