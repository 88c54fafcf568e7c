//! The errors that keep DNS out of sync with the desired records.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use super::command::Failure;
use super::exchange::ExchangeError;
use super::tsig::KeyError;

/// Why records are not in DNS. `host` is the name of the leader.
#[derive(Debug, thiserror::Error)]
pub(in crate::mx) enum SyncError {
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error(transparent)]
    Exchange(#[from] ExchangeError),
    #[error(
        "mx.dns_servers is not set, so no change can be confirmed; set it to all authoritative \
         name servers of mx.zone"
    )]
    NoServers,
    #[error("mx.dns_primary is not set, and the leader, {host}, has no dns.command")]
    NoPublisher { host: String },
    #[error(transparent)]
    OutOfSync(Difference),
    #[error(
        "{difference}; mx.dns_primary is not set, and the leader, {host}, has no dns.command: set \
         one of them, or publish the records of `mxfleet name zone` yourself"
    )]
    ByHand { host: String, difference: Difference },
    #[error("dns.command on {host} {failure}{}", prefix_nonempty(": ", .output))]
    Command { host: String, failure: Failure, output: String },
    #[error(
        "dns.command on {host} exited with 0, but {difference}{}",
        prefix_nonempty("; output: ", .output)
    )]
    NoEffect { host: String, difference: Difference, output: String },
}

/// A record set that differs from the desired set at one name server.
#[derive(Debug, thiserror::Error)]
#[error("{server} is out of sync: {words}")]
pub(in crate::mx) struct Difference {
    pub(super) server: SocketAddr,
    pub(super) words: String,
}

fn prefix_nonempty(separator: &str, text: &str) -> String {
    if text.is_empty() { String::new() } else { format!("{separator}{text}") }
}

impl SyncError {
    /// Returns whether the error may go away without action by an operator.
    pub(in crate::mx) fn is_temporary(&self) -> bool {
        match self {
            Self::OutOfSync(_) | Self::Command { .. } | Self::NoEffect { .. } => true,
            Self::Exchange(error) => error.is_temporary(),
            Self::Key(_) | Self::NoServers | Self::NoPublisher { .. } | Self::ByHand { .. } => {
                false
            }
        }
    }

    /// Returns whether the change was accepted, and may only need time to reach all name servers.
    pub(in crate::mx) fn is_propagation(&self) -> bool {
        matches!(self, Self::OutOfSync(_) | Self::NoEffect { .. })
    }
}

/// The errors of one attempt to bring DNS in sync.
#[derive(Debug, Default)]
pub(super) struct SyncErrors {
    /// An error that affects all names. Once it is set, further errors of single names are dropped.
    pub(super) all: Option<SyncError>,
    /// The first error of each MX name.
    pub(super) names: BTreeMap<String, SyncError>,
}

impl SyncErrors {
    pub(super) fn is_empty(&self) -> bool {
        self.all.is_none() && self.names.is_empty()
    }

    pub(super) fn add(&mut self, name: &str, error: impl Into<SyncError>) {
        if self.all.is_none() {
            self.names.entry(name.to_owned()).or_insert_with(|| error.into());
        }
    }

    pub(super) fn add_for_all(&mut self, error: impl Into<SyncError>) {
        self.all.get_or_insert_with(|| error.into());
    }

    pub(super) fn append(&mut self, later: Self) {
        later.names.into_iter().for_each(|(name, error)| self.add(&name, error));
        later.all.into_iter().for_each(|error| self.add_for_all(error));
    }

    /// Returns the most specific error: the error of the first name, or else the error that affects
    /// all names.
    pub(super) fn into_first(self) -> Option<SyncError> {
        self.names.into_values().next().or(self.all)
    }
}
