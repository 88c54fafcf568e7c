//! Tracks whether a domain's server rejects most unknown recipients.

use std::time::Duration;

use mxfleet_base::smtp::Stage;
use mxfleet_util::UnixTime;

use crate::verdict::Verdict;

/// The fewest results for unknown recipients from which a conclusion is drawn.
const RESULTS_MIN: u32 = 16;
/// How long the results stay valid after the latest one, so that a server that is down does not
/// count as rejecting.
const LIFETIME: Duration = Duration::from_mins(5);

/// The last 64 final results for unknown recipients.
#[derive(Debug, Default)]
pub(super) struct UnknownResults {
    /// One bit for each result, which is set if the recipient was rejected at RCPT.
    rejected: u64,
    count: u32,
    last_at: UnixTime,
}

impl UnknownResults {
    pub(super) fn record(&mut self, verdict: &Verdict, now: UnixTime) {
        let is_rejected = match verdict {
            Verdict::Delivered { .. } => false,
            Verdict::Fail { failure, .. } if failure.stage == Stage::Rcpt => true,
            Verdict::Fail { .. } | Verdict::Retry { .. } => return,
        };
        self.rejected = self.rejected << 1 | u64::from(is_rejected);
        (self.count, self.last_at) = (u64::BITS.min(self.count + 1), now);
    }

    /// Returns whether more than half of the unknown recipients were rejected; `None` if there are
    /// too few results, or only old ones.
    pub(super) fn are_rejected(&self, now: UnixTime) -> Option<bool> {
        let is_valid = self.count >= RESULTS_MIN && now.abs_diff(self.last_at) < LIFETIME;
        is_valid.then_some(2 * self.rejected.count_ones() > self.count)
    }
}

#[cfg(test)]
mod tests {
    use mxfleet_base::smtp::{Failure, Reply};

    use super::*;
    use crate::verdict::{FailureContext, judge};

    #[test]
    fn only_the_recent_final_results_of_most_recipients_count() {
        let (mut results, now) = (UnknownResults::default(), UnixTime::from_ms(1));
        let mut after = |count, code, text: &str| {
            let reply = Reply::plain(code, text);
            let verdict = match code {
                250 => Verdict::Delivered { reply },
                _ => judge(Failure::from_reply(Stage::Rcpt, reply), &FailureContext::NONE),
            };
            (0..count).for_each(|_| results.record(&verdict, now));
            assert_eq!(results.are_rejected(now + LIFETIME), None);
            results.are_rejected(now)
        };
        assert_eq!(after(100, 450, "greylisted"), None);
        assert_eq!(after(15, 550, "no such user"), None);
        assert_eq!(after(100, 550, "no such user"), Some(true));
        assert_eq!(after(31, 250, "ok"), Some(true));
        assert_eq!(after(1, 250, "ok"), Some(false));
    }
}
