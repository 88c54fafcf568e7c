//! Calls between nodes, over QUIC with mutual TLS. Each call has its own stream.
//!
//! `wire` has the messages, `dial` connects, `tls` authenticates, `greeting` refuses clones, `link`
//! calls and `serve` answers. The rest of the crate
//! only uses [`Port`] and [`Handler`], so that simulations can replace the network.

mod addresses;
mod congestion;
mod dial;
mod endpoint;
mod greeting;
mod join;
mod link;
mod parameters;
mod path;
mod processes;
mod progress;
mod refusals;
mod serve;
mod slots;
#[cfg(test)]
mod tests;
mod tls;

pub(crate) mod wire;

use std::future::Future;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

pub use self::dial::{Resolver, no_resolver};
pub(crate) use self::endpoint::{EndpointConfig, EndpointError, QuicEndpoint};
pub(crate) use self::greeting::Expulsion;
pub(crate) use self::join::{JoinError, join};
#[cfg(any(test, feature = "testing"))]
pub(crate) use self::parameters::IDLE;
pub use self::path::PathQuality;
pub(crate) use self::progress::Progress;
pub(crate) use self::refusals::Refusals;
pub(crate) use self::serve::Rest;
pub(crate) use self::tls::Credentials;
use bytes::Bytes;
use tokio::sync::mpsc;

use self::wire::{Answer, Call, JoinRequest};
use crate::state::{Hash, HostId, NodeAddress, Standing};

/// The future of a trait method.
pub(crate) type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Why a call has no answer.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum CallError {
    /// It was not sent.
    #[error("unreachable: {0}")]
    Unreachable(String),
    /// It was sent, and the other node may have acted on it.
    #[error("broken off: {0}")]
    Broken(String),
    /// It made no progress. The other node may have acted on it.
    #[error("it makes no progress")]
    Stalled,
}

/// The data after a call in its stream.
#[derive(Debug)]
pub(crate) enum Tail {
    Nothing,
    /// The content of a file.
    File(PathBuf),
    /// Pieces as they are produced. The receiver must check that all have arrived.
    Pieces(mpsc::Receiver<Bytes>),
}

/// Calls other nodes.
pub(crate) trait Transport: Send + Sync + 'static {
    /// Send `call` to node `to`, followed by `tail`. Dropping the future cancels the call, but the
    /// other node may have received it.
    fn call<'a>(
        &'a self,
        to: HostId,
        address: &'a str,
        call: Vec<u8>,
        tail: Tail,
        progress: &'a Progress,
    ) -> BoxFuture<'a, Result<Answer, CallError>>;

    /// The present round trip to a peer, with the time in queues; zero if it is unknown.
    fn round_trip(&self, _node: HostId) -> Duration {
        Duration::ZERO
    }

    /// The time since the node last answered; `None` if it never did.
    fn silence(&self, node: HostId) -> Option<Duration>;
}

/// This node's end of all connections.
pub(crate) trait Port: Transport {
    /// The address that was bound.
    fn local_address(&self) -> SocketAddr;
    /// The address at which other nodes reach this one.
    fn advertised(&self) -> &NodeAddress;
    /// Answer calls until the port is closed.
    fn serve(&self, fleet: u128, handler: Arc<dyn Handler>) -> BoxFuture<'_, ()>;
    /// The refused peers.
    fn refusals(&self) -> &Refusals;
    /// Connect to a host, which admits this process or refuses it.
    fn greet<'a>(&'a self, to: HostId, address: &'a str) -> BoxFuture<'a, Result<(), CallError>>;
    /// The hosts with which there is a connection, in either direction.
    fn connected(&self) -> Vec<HostId>;
    /// Why a host has refused this process for good, if one has.
    fn expulsion(&self) -> Option<&Expulsion>;
    /// Waits until a host refuses this process for good.
    fn expelled(&self) -> BoxFuture<'_, &Expulsion>;
    /// The path to a peer, if there is a connection to it.
    fn path(&self, node: HostId) -> Option<PathQuality>;
    /// The bytes that have arrived on all open connections.
    fn received_bytes(&self) -> u64;
    /// Waits until a peer that is being called is probably down. That takes much less time than
    /// the timeout of the connection.
    fn wait_for_silence(&self, node: HostId) -> BoxFuture<'_, ()>;
    /// Close all connections, and wait until the peers know.
    fn close(&self) -> BoxFuture<'_, ()>;
}

/// Recognizes the hosts of the fleet by their keys.
pub(crate) trait Roster: std::fmt::Debug + Send + Sync + 'static {
    /// Whether a peer that has the key with this hash is a host of the fleet.
    fn standing(&self, node: HostId, key: &Hash) -> Standing;
}

/// Answers other nodes.
pub(crate) trait Handler: Send + Sync + 'static {
    /// Ask other hosts about an unknown peer.
    fn confirm(&self, node: HostId, key: Hash) -> BoxFuture<'_, Standing>;

    /// Whether a host of the fleet is at this address.
    fn knows(&self, address: IpAddr) -> bool;

    /// Answer a call of the authenticated node `from`.
    fn answer(&self, from: HostId, call: Call, rest: Rest) -> BoxFuture<'_, Answer>;

    /// Whether there is a valid token with this hash.
    fn token_is_good(&self, hash: &Hash) -> bool;

    /// Let a host with a valid token join.
    fn join(&self, joining: JoinRequest) -> BoxFuture<'_, Answer>;
}

/// Save the file that follows a call to `path`, and sync it.
pub(crate) async fn save(rest: Rest, path: &Path) -> io::Result<()> {
    rest.save(path).await
}
