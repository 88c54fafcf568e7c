//! Calls between nodes, over QUIC with mutual TLS. Each call has its own stream.
//!
//! `wire` defines the messages, `dial` connects, `tls` authenticates, `greeting` refuses cloned
//! hosts, `link` makes calls and `serve` answers them. The rest of the crate only uses
//! [`NodeEndpoint`] and [`Handler`], so that simulations can replace the network.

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

use bytes::Bytes;
use mxfleet_state::HostId;
use mxfleet_state::hosts::{Hash, NodeAddress, PeerMembership};
use tokio::sync::mpsc;

pub use self::dial::{Resolver, no_resolver};
pub(crate) use self::endpoint::{EndpointConfig, EndpointError, QuicEndpoint};
pub(crate) use self::greeting::Expulsion;
pub(crate) use self::join::{JoinError, join};
#[cfg(any(test, feature = "testing"))]
pub(crate) use self::parameters::IDLE_TIMEOUT;
pub use self::path::PathQuality;
pub(crate) use self::progress::Progress;
pub(crate) use self::refusals::Refusals;
pub(crate) use self::serve::IncomingPayload;
pub(crate) use self::tls::Credentials;
use self::wire::{Answer, Call, JoinRequest};

/// A boxed future, as the methods of trait objects return it.
pub(crate) type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Why a call to another node got no answer.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum CallError {
    /// The call was not sent.
    #[error("unreachable: {0}")]
    Unreachable(String),
    /// The call failed after sending began, so the other node may have acted on it.
    #[error("broken off: {0}")]
    Broken(String),
    /// The call stopped making progress. The other node may have acted on it.
    #[error("it makes no progress")]
    Stalled,
}

/// The bulk data that is sent after a call, in the same stream.
#[derive(Debug)]
pub(crate) enum OutgoingPayload {
    Nothing,
    /// The content of this file follows the call.
    File(PathBuf),
    /// Pieces of data follow the call as they are produced. The receiver must check that all have
    /// arrived.
    Pieces(mpsc::Receiver<Bytes>),
}

/// The client side of the network, which makes calls to other nodes.
pub(crate) trait Transport: Send + Sync + 'static {
    /// Sends `call` to node `to`, followed by the data in `tail`. Dropping the future cancels the
    /// call, but the other node may have received it.
    fn call<'a>(
        &'a self,
        to: HostId,
        address: &'a str,
        call: Vec<u8>,
        tail: OutgoingPayload,
        progress: &'a Progress,
    ) -> BoxFuture<'a, Result<Answer, CallError>>;

    /// Returns the current round-trip time to a peer, including queuing delays, or zero if it is
    /// unknown.
    fn round_trip(&self, _node: HostId) -> Duration {
        Duration::ZERO
    }

    /// Returns the time since `node` last answered a call, or `None` if it never did.
    fn time_since_answer(&self, node: HostId) -> Option<Duration>;
}

/// This node's network endpoint, which makes and answers calls over QUIC or a simulated network.
pub(crate) trait NodeEndpoint: Transport {
    /// Returns the local address that the endpoint is bound to.
    fn local_address(&self) -> SocketAddr;
    /// Returns the address at which other nodes reach this node.
    fn advertised(&self) -> &NodeAddress;
    /// Answers calls with `handler` until the endpoint is closed.
    fn serve(&self, fleet: u128, handler: Arc<dyn Handler>) -> BoxFuture<'_, ()>;
    /// Returns the counters of refused peers.
    fn refusals(&self) -> &Refusals;
    /// Connects to a host and exchanges greetings, upon which the host admits or refuses this
    /// process.
    fn greet<'a>(&'a self, to: HostId, address: &'a str) -> BoxFuture<'a, Result<(), CallError>>;
    /// Returns the hosts with which this node has a connection, in either direction.
    fn connected(&self) -> Vec<HostId>;
    /// Returns why another host has refused this process permanently, if any has.
    fn expulsion(&self) -> Option<&Expulsion>;
    /// Waits until another host refuses this process permanently.
    fn expelled(&self) -> BoxFuture<'_, &Expulsion>;
    /// Returns the round-trip time and packet loss to a peer, if there is a connection to it.
    fn path_quality(&self, node: HostId) -> Option<PathQuality>;
    /// Returns the number of bytes received on all open connections.
    fn received_bytes(&self) -> u64;
    /// Waits until a peer that is being called is probably down. That takes much less time than
    /// the timeout of the connection.
    fn wait_for_silence(&self, node: HostId) -> BoxFuture<'_, ()>;
    /// Closes all connections, and waits briefly for the peers to be notified.
    fn close(&self) -> BoxFuture<'_, ()>;
}

/// Recognizes the hosts of the fleet by their keys.
pub(crate) trait Roster: std::fmt::Debug + Send + Sync + 'static {
    /// Returns whether the peer with the ID `node` and this key hash is a host of the fleet, and if
    /// not, why.
    fn peer_membership(&self, node: HostId, key: &Hash) -> PeerMembership;
}

/// The server side of a node, which answers the calls and join requests of peers.
pub(crate) trait Handler: Send + Sync + 'static {
    /// Asks other hosts whether a peer that this node does not know belongs to the fleet.
    fn confirm_membership(&self, node: HostId, key: Hash) -> BoxFuture<'_, PeerMembership>;

    /// Returns whether a host of the fleet has this IP address.
    fn is_host_address(&self, address: IpAddr) -> bool;

    /// Answers a call from the authenticated node `from`.
    fn answer(&self, from: HostId, call: Call, rest: IncomingPayload) -> BoxFuture<'_, Answer>;

    /// Returns whether there is a valid join token with this hash.
    fn token_is_good(&self, hash: &Hash) -> bool;

    /// Handles the join request of a new host that has a valid token.
    fn join(&self, joining: JoinRequest) -> BoxFuture<'_, Answer>;
}

/// Saves the file that follows a call to `path`, and syncs it to disk.
pub(crate) async fn save(rest: IncomingPayload, path: &Path) -> io::Result<()> {
    rest.save(path).await
}
