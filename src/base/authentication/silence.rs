//! Knows whether our name servers are down, so that not every message waits for a timeout.
//!
//! A sender can make its own lookups slow, so a timeout only starts a test. The name servers are
//! down if they reply neither to the test nor to any other query, and only until the next reply.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::resolver::Dns;

/// The time between the starts of two tests, which is longer than a test.
const TEST_EVERY: Duration = Duration::from_secs(2);

#[derive(Debug, Clone)]
pub(super) struct Silence {
    dns: Dns,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    /// [`Dns::replies`] before the last test, if it has failed.
    failed_after: Option<u64>,
    tested: Option<Instant>,
}

impl Silence {
    pub(super) fn new(dns: Dns) -> Self {
        Self { dns, state: Arc::default() }
    }

    /// Whether the name servers are down. Then they are tested again in the background.
    pub(super) fn lasts(&self) -> bool {
        let lasts = self.state.lock().failed_after == Some(self.dns.replies());
        if lasts {
            self.suspect();
        }
        lasts
    }

    /// The resolver for a check. While the name servers are down, it has only the cache.
    pub(super) fn dns(&self) -> Dns {
        if self.lasts() { self.dns.offline() } else { self.dns.clone() }
    }

    /// A lookup has taken too long.
    pub(super) fn suspect(&self) {
        let mut state = self.state.lock();
        if state.tested.is_none_or(|tested| tested.elapsed() >= TEST_EVERY) {
            state.tested = Some(Instant::now());
            tokio::spawn(self.clone().test());
        }
    }

    pub(super) async fn test(self) {
        let before = self.dns.replies();
        if self.dns.responds().await || self.dns.replies() != before {
            return;
        }
        if self.state.lock().failed_after.replace(before) != Some(before) {
            tracing::warn!(
                "the DNS servers do not answer; SPF, DKIM and DMARC report temperror until they do"
            );
        }
    }
}
