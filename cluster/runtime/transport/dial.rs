//! Connects to a host that may be at one of several addresses.
//!
//! The handshake proves the key of the host, so a wrong address does no harm. As in RFC 8305, the
//! attempts start one after the other, and the first connection is used.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use mxfleet_state::hosts::NodeAddress;
use quinn::{ClientConfig, Connection, Endpoint};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::BoxFuture;
use crate::timers;

/// The timeout for connecting. A handshake takes up to two round trips, plus a second to retransmit
/// a lost packet.
const CONNECT_TIMEOUT: Duration = timers::round_trips(7);
/// The delay between the connection attempts to successive addresses (RFC 8305 section 5).
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);
/// The timeout for resolving a node's DNS name, long enough to ask a second name server.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(4);
/// The most IP addresses of one DNS name that are tried. A host normally has one for IPv4 and one
/// for IPv6.
const ADDRESSES_MAX: usize = 4;

/// A function that looks up the IP addresses of a DNS name. Its error is a text for the log.
pub type Resolver =
    Arc<dyn Fn(String) -> BoxFuture<'static, Result<Vec<IpAddr>, String>> + Send + Sync>;

/// Returns a resolver that always fails, for fleets whose hosts advertise only IP addresses.
pub fn no_resolver() -> Resolver {
    Arc::new(|name| Box::pin(async move { Err(format!("there is no resolver to look up {name}")) }))
}

/// Opens QUIC connections to other nodes.
#[derive(Clone)]
pub(super) struct Dialer {
    pub(super) endpoint: Endpoint,
    pub(super) config: ClientConfig,
    pub(super) resolver: Resolver,
    /// How many handshakes in a row are begun with an address that does not answer.
    pub(super) handshakes: u32,
}

impl Dialer {
    /// Connects to the TLS server `name` at one of `addresses`, which are tried in order with
    /// staggered starts.
    pub(super) async fn dial(
        &self,
        name: &str,
        addresses: Vec<NodeAddress>,
    ) -> Result<Connection, String> {
        race_attempts(addresses.into_iter().map(|at| self.clone().dial_one(name.to_owned(), at)))
            .await
    }

    async fn dial_one(self, name: String, address: NodeAddress) -> Result<Connection, String> {
        let addresses = match address {
            NodeAddress::Ip(address) => vec![address],
            NodeAddress::Name(host, port) => {
                let found = timeout(LOOKUP_TIMEOUT, (self.resolver)(host.clone())).await;
                let found = found.map_err(|_| format!("the lookup of {host} timed out"))??;
                if found.is_empty() {
                    return Err(format!("{host} has no address"));
                }
                found.into_iter().take(ADDRESSES_MAX).map(|ip| (ip, port).into()).collect()
            }
        };
        race_attempts(addresses.into_iter().map(|at| self.clone().connect(name.clone(), at))).await
    }

    async fn connect(self, name: String, address: SocketAddr) -> Result<Connection, String> {
        for _ in 0..self.handshakes {
            let connecting = self.endpoint.connect_with(self.config.clone(), address, &name);
            let connecting = connecting.map_err(|error| error.to_string())?;
            if let Ok(answered) = timeout(CONNECT_TIMEOUT, connecting).await {
                return answered.map_err(|error| error.to_string());
            }
        }
        Err(format!("{address} does not answer on UDP"))
    }
}

/// Runs connection attempts with staggered starts. Returns the first connection, or the errors of
/// all attempts.
async fn race_attempts<F>(attempts: impl Iterator<Item = F>) -> Result<Connection, String>
where
    F: Future<Output = Result<Connection, String>> + Send + 'static,
{
    let mut running = JoinSet::new();
    for (turn, attempt) in (0..).zip(attempts) {
        running.spawn(async move {
            if turn > 0 {
                sleep(ATTEMPT_DELAY * turn).await;
            }
            attempt.await
        });
    }
    let mut errors = Vec::new();
    while let Some(ended) = running.join_next().await {
        match ended {
            Ok(Ok(connection)) => return Ok(connection),
            Ok(Err(error)) => errors.push(error),
            Err(error) => errors.push(error.to_string()),
        }
    }
    Err(if errors.is_empty() { "its address is unknown".to_owned() } else { errors.join("; ") })
}
