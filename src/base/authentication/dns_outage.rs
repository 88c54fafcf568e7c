//! Detects that our DNS servers are down, so that messages do not each wait for a timeout.
//!
//! A sender can make its own lookups slow, so a timeout only starts a test. The name servers are
//! down if they reply neither to the test nor to any other query, and only until the next reply.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::resolver::Dns;

/// The minimum time between the starts of two tests of the DNS servers. A test takes less than
/// this.
const TEST_EVERY: Duration = Duration::from_secs(2);

#[derive(Debug, Clone)]
pub(super) struct DnsOutageDetector {
    dns: Dns,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    /// The value of [`Dns::reply_count`] before the last failed test. The DNS servers count as down
    /// until that counter changes.
    failed_after: Option<u64>,
    tested: Option<Instant>,
}

impl DnsOutageDetector {
    pub(super) fn new(dns: Dns) -> Self {
        Self { dns, state: Arc::default() }
    }

    /// Returns whether the DNS servers are down, and if so, tests them again in the background.
    pub(super) fn is_down(&self) -> bool {
        let lasts = self.state.lock().failed_after == Some(self.dns.reply_count());
        if lasts {
            self.start_test();
        }
        lasts
    }

    /// Returns the resolver for a check. While the DNS servers are down, the resolver uses only its
    /// cache.
    pub(super) fn dns(&self) -> Dns {
        if self.is_down() { self.dns.cache_only() } else { self.dns.clone() }
    }

    /// Starts a background test of the DNS servers, as after a timeout, unless one has started
    /// recently.
    pub(super) fn start_test(&self) {
        let mut state = self.state.lock();
        if state.tested.is_none_or(|tested| tested.elapsed() >= TEST_EVERY) {
            state.tested = Some(Instant::now());
            tokio::spawn(self.clone().test());
        }
    }

    pub(super) async fn test(self) {
        let before = self.dns.reply_count();
        if self.dns.is_responsive().await || self.dns.reply_count() != before {
            return;
        }
        if self.state.lock().failed_after.replace(before) != Some(before) {
            tracing::warn!(
                "the DNS servers do not answer; SPF, DKIM and DMARC report temperror until they do"
            );
        }
    }
}
