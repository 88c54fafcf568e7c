//! What a domain's server does with most unknown recipients. Pure.

use std::time::Duration;

use mxfleet_base::smtp::Stage;
use mxfleet_cluster::UnixTime;

use crate::verdict::{Reason, Verdict};

/// Fewer results show nothing.
const RESULTS_MIN: u32 = 16;
/// Results count for this time after the last one. So a server that is down rejects nobody.
const LIFETIME: Duration = Duration::from_mins(5);

/// What a server has lately done with most unknown recipients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reception {
    Accepted,
    /// It may be greylisting, which defers each new recipient.
    Deferred,
    Rejected,
}

/// The latest results for unknown recipients.
#[derive(Debug, Default)]
pub(super) struct UnknownResults {
    /// Whether each final result was a rejection.
    rejected: Window,
    /// Whether each result was a rejection or a deferral.
    refused: Window,
}

/// The last 64 answers to a question.
#[derive(Debug, Default)]
struct Window {
    bits: u64,
    count: u32,
    last_at: UnixTime,
}

impl Window {
    fn push(&mut self, answer: bool, now: UnixTime) {
        self.bits = self.bits << 1 | u64::from(answer);
        (self.count, self.last_at) = (u64::BITS.min(self.count + 1), now);
    }

    /// `None` if there are too few answers, or only old ones.
    fn majority(&self, now: UnixTime) -> Option<bool> {
        let is_valid = self.count >= RESULTS_MIN && now.abs_diff(self.last_at) < LIFETIME;
        is_valid.then_some(2 * self.bits.count_ones() > self.count)
    }
}

impl UnknownResults {
    pub(super) fn record(&mut self, verdict: &Verdict, now: UnixTime) {
        let is_refused = match verdict {
            Verdict::Delivered { .. } => false,
            Verdict::Fail { reason: Reason::UnknownUser, .. } => true,
            Verdict::Fail { failure, .. } | Verdict::Retry { failure, .. }
                if failure.stage == Stage::Rcpt =>
            {
                true
            }
            Verdict::Fail { .. } | Verdict::Retry { .. } => return,
        };
        self.refused.push(is_refused, now);
        if !matches!(verdict, Verdict::Retry { .. }) {
            self.rejected.push(is_refused, now);
        }
    }

    /// `None` if the results show nothing.
    pub(super) fn reception(&self, now: UnixTime) -> Option<Reception> {
        Some(match (self.rejected.majority(now), self.refused.majority(now)?) {
            (Some(true), _) => Reception::Rejected,
            (_, true) => Reception::Deferred,
            (_, false) => Reception::Accepted,
        })
    }
}

#[cfg(test)]
mod tests {
    use mxfleet_base::smtp::{Failure, Reply};

    use super::*;
    use crate::verdict::{FailureContext, judge};

    #[test]
    fn only_the_recent_results_of_most_recipients_count() {
        let (mut results, now) = (UnknownResults::default(), UnixTime::from_ms(1));
        let mut after = |count, code, text: &str| {
            let reply = Reply::plain(code, text);
            let verdict = match code {
                250 => Verdict::Delivered { reply },
                _ => judge(Failure::reply(Stage::Rcpt, reply), &FailureContext::NONE),
            };
            (0..count).for_each(|_| results.record(&verdict, now));
            assert_eq!(results.reception(now + LIFETIME), None);
            results.reception(now)
        };
        assert_eq!(after(15, 450, "greylisted"), None);
        assert_eq!(after(100, 450, "greylisted"), Some(Reception::Deferred));
        assert_eq!(after(15, 550, "no such user"), Some(Reception::Deferred));
        assert_eq!(after(100, 550, "no such user"), Some(Reception::Rejected));
        assert_eq!(after(31, 250, "ok"), Some(Reception::Rejected));
        assert_eq!(after(1, 250, "ok"), Some(Reception::Accepted));
    }
}
