//! The TXT record of a DNS-01 challenge (RFC 8555 section 8.4).

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::mx::dns::{DnsAccess, Publisher, RETRY_EVERY, SyncError};

/// The time limit for all name servers to publish or delete a challenge record.
const TIMEOUT: Duration = Duration::from_mins(5);
/// How long a change may take to reach all name servers before the delay is reported as a problem.
const PROPAGATION_GRACE: Duration = Duration::from_secs(10);

/// The TXT record of a DNS-01 challenge, which is published for validation and then deleted.
pub(super) struct Challenge {
    owner: String,
    text: String,
    publisher: Publisher,
    since: Instant,
    /// How long resolvers may cache the record, as observed at the name servers.
    pub(super) ttl: Duration,
}

/// The result of one attempt to publish or delete a challenge record.
pub(super) enum Progress {
    /// All name servers have the change.
    Done,
    /// The attempt should be repeated. If there is an error, the operator should see it.
    Waiting(Option<SyncError>),
}

impl Challenge {
    pub(super) fn new(dns: DnsAccess, name: &str, text: String) -> Self {
        let (owner, publisher) = (format!("_acme-challenge.{name}"), Publisher::new(dns));
        Self { owner, text, publisher, since: Instant::now(), ttl: Duration::ZERO }
    }

    /// Tries to publish the challenge record. If another attempt is needed, pauses before
    /// returning.
    pub(super) async fn publish(&mut self) -> Result<Progress, SyncError> {
        self.sync(true).await
    }

    /// Deletes the challenge record from DNS. A failure is only logged, because a leftover record
    /// does no harm.
    pub(super) async fn delete(mut self) {
        self.since = Instant::now();
        loop {
            match self.sync(false).await {
                Ok(Progress::Done) => return,
                Ok(Progress::Waiting(_)) => {}
                Err(error) => {
                    let owner = self.owner;
                    return tracing::warn!(owner, "cannot remove the challenge from DNS: {error}");
                }
            }
        }
    }

    async fn sync(&mut self, is_wanted: bool) -> Result<Progress, SyncError> {
        match self.publisher.sync_text(&self.owner, &self.text, is_wanted).await {
            Ok(ttl_s) => {
                self.ttl = Duration::from_secs(ttl_s.into());
                Ok(Progress::Done)
            }
            Err(error) if error.is_temporary() && self.since.elapsed() < TIMEOUT => {
                sleep(RETRY_EVERY).await;
                let is_usual = error.is_propagation() && self.since.elapsed() < PROPAGATION_GRACE;
                Ok(Progress::Waiting((!is_usual).then_some(error)))
            }
            Err(error) => Err(error),
        }
    }
}
