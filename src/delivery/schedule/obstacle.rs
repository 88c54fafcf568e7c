//! Why the mail of a destination waits, in words that its customer may see.

use super::concurrency::{ConcurrencyWindow, FailureStreak};
use super::destination::{DestinationQueue, Throttle};
use super::server::Server;
use super::table::Table;

/// The failure that delays the mail of a destination: its server is failing, or the destination
/// itself is suspended.
pub(super) struct Obstacle<'a> {
    pub(super) failing: &'a FailureStreak,
    pub(super) concurrency: &'a ConcurrencyWindow,
    /// The name of the failing server in the destination's route.
    relay: Option<&'a str>,
}

impl<'a> Obstacle<'a> {
    pub(super) fn of(queue: &'a DestinationQueue, servers: &'a Table<Server>) -> Option<Self> {
        let of_server = || {
            let server = servers.get(queue.server)?;
            let failing = server.concurrency.failing()?;
            let address = server.key.map(|key| key.address);
            let relay = queue.addressing.relays.iter().find(|(at, _)| Some(*at) == address);
            let relay = relay.map(|(_, relay)| relay.as_str());
            Some(Self { failing, concurrency: &server.concurrency, relay })
        };
        let own = || {
            let Throttle { concurrency, relay } = queue.throttle.as_deref()?;
            Some(Self { failing: concurrency.failing()?, concurrency, relay: relay.as_deref() })
        };
        of_server().or_else(own)
    }

    /// Returns the last error, in a form that the destination's customer may see.
    pub(super) fn error(&self) -> String {
        match self.relay {
            Some(relay) => format!("{relay}: {}", self.failing.error),
            None => self.failing.error.to_string(),
        }
    }
}
