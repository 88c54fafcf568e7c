//! The TXT record of a DNS-01 challenge (RFC 8555 section 8.4).

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::mx::dns::{DnsAccess, Publisher, RETRY_EVERY, SyncError};

/// How long all servers have to publish the record, or to delete it.
const TIMEOUT: Duration = Duration::from_mins(5);
/// How long a change may take to reach all servers before that is reported as a problem.
const PROPAGATION: Duration = Duration::from_secs(10);

/// A record that is being published, and deleted afterwards.
pub(super) struct Challenge {
    owner: String,
    text: String,
    publisher: Publisher,
    since: Instant,
    /// How long resolvers may cache it, as observed.
    pub(super) ttl: Duration,
}

/// How far a change of the record has come.
pub(super) enum Progress {
    /// All servers have it.
    Done,
    /// It is worth another attempt. The operator should see the error, if there is one.
    Waiting(Option<SyncError>),
}

impl Challenge {
    pub(super) fn new(dns: DnsAccess, name: &str, text: String) -> Self {
        let (owner, publisher) = (format!("_acme-challenge.{name}"), Publisher::new(dns));
        Self { owner, text, publisher, since: Instant::now(), ttl: Duration::ZERO }
    }

    /// Try to publish it. If that has to be repeated, this includes the pause.
    pub(super) async fn publish(&mut self) -> Result<Progress, SyncError> {
        self.sync(true).await
    }

    /// Delete it. A record that stays does no harm, so that is only logged.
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
                let is_usual = error.is_propagation() && self.since.elapsed() < PROPAGATION;
                Ok(Progress::Waiting((!is_usual).then_some(error)))
            }
            Err(error) => Err(error),
        }
    }
}
