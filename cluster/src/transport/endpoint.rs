//! The UDP socket of all connections between nodes.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use quinn::{ServerConfig, TokioRuntime, VarInt};
use rustix::net::sockopt::set_socket_recv_buffer_size;

use super::dial::{Dialer, Resolver};
use super::greeting::{Expulsion, Greeter};
use super::link::{IDLE, Links, transport_config};
use super::refusals::Refusals;
use super::serve::Server;
use super::tls::{Credentials, TlsError};
use super::wire::Answer;
use super::{BoxFuture, CallError, Handler, Roster, Tail, Transport};
use crate::state::{HostId, NodeAddress};

/// Memory for packets that have arrived, as far as `net.core.rmem_max` permits. Copies of mail
/// arrive in bursts, and the default of most systems is enough for 90 packets. Each lost packet
/// delays mail by more than a round trip.
const RECEIVE_BUFFER_BYTES: usize = 4 << 20;
/// The maximum number of new connections that wait to be accepted.
const INCOMING_MAX: usize = 64;

/// Why the socket could not be opened.
#[derive(Debug, thiserror::Error)]
pub(crate) enum EndpointError {
    #[error("cannot listen on {address}: {source}")]
    Listen { address: SocketAddr, source: io::Error },
    #[error(transparent)]
    Tls(#[from] TlsError),
}

/// Where an endpoint listens, and how it finds others.
pub(crate) struct EndpointConfig {
    pub(crate) node: HostId,
    pub(crate) listen: SocketAddr,
    /// `None` means the address that was bound.
    pub(crate) advertise: Option<NodeAddress>,
    pub(crate) resolver: Resolver,
    pub(crate) segmentation_offload: bool,
}

/// This node's endpoint of all connections.
pub(crate) struct QuicEndpoint {
    endpoint: quinn::Endpoint,
    bound: SocketAddr,
    advertised: NodeAddress,
    links: Links,
    roster: Arc<dyn Roster>,
    greeter: Arc<Greeter>,
}

impl QuicEndpoint {
    /// Bind the address. Calls are answered after [`Self::serve`].
    pub(crate) fn bind(
        config: EndpointConfig,
        credentials: &Arc<Credentials>,
        roster: Arc<dyn Roster>,
        reset_secret: &[u8],
    ) -> Result<Self, EndpointError> {
        let EndpointConfig { node, listen, advertise, resolver, segmentation_offload } = config;
        let failed = |source| EndpointError::Listen { address: listen, source };
        let transport = transport_config(segmentation_offload);
        let mut server = ServerConfig::with_crypto(Arc::new(credentials.server()?));
        server.transport_config(Arc::clone(&transport)).max_incoming(INCOMING_MAX).migration(false);
        let mut client =
            quinn::ClientConfig::new(Arc::new(credentials.client(Arc::clone(&roster))?));
        client.transport_config(transport);
        // With a constant key, peers notice a restart at once and need no timeout.
        let reset_key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, reset_secret);
        let socket = bind(listen).map_err(failed)?;
        if let Err(error) = set_socket_recv_buffer_size(&socket, RECEIVE_BUFFER_BYTES) {
            tracing::warn!(%error, "cannot enlarge the receive buffer, so packets may be lost");
        }
        let endpoint = quinn::Endpoint::new(
            quinn::EndpointConfig::new(Arc::new(reset_key)),
            Some(server),
            socket,
            Arc::new(TokioRuntime),
        )
        .map_err(failed)?;
        let bound = endpoint.local_addr().map_err(failed)?;
        let advertised = advertise.unwrap_or(NodeAddress::Ip(bound));
        let greeter = Greeter::new(node, &advertised);
        let dialer = Dialer { endpoint: endpoint.clone(), config: client, resolver };
        let links = Links::new(dialer, Arc::clone(&greeter));
        Ok(Self { endpoint, bound, advertised, links, roster, greeter })
    }

    /// The address that was bound.
    pub(crate) fn local_address(&self) -> SocketAddr {
        self.bound
    }

    /// The address at which other nodes reach this one.
    pub(crate) fn advertised(&self) -> &NodeAddress {
        &self.advertised
    }

    /// Answer calls until the endpoint is closed.
    pub(crate) async fn serve(&self, fleet: u128, handler: Arc<dyn Handler>) {
        let (roster, greeter) = (Arc::clone(&self.roster), Arc::clone(&self.greeter));
        Server::new(fleet, handler, roster, greeter).run(self.endpoint.clone()).await;
    }

    /// The refused peers.
    pub(crate) fn refusals(&self) -> &Refusals {
        &self.greeter.refusals
    }

    /// Connect to a host, which admits this process or refuses it.
    pub(crate) async fn greet(&self, to: HostId, address: &str) -> Result<(), CallError> {
        self.links.greet(to, address).await
    }

    /// The hosts with which there is a connection, in either direction.
    pub(crate) fn connected(&self) -> Vec<HostId> {
        self.greeter.processes.connected()
    }

    /// Why a host has refused this process for good, if one has.
    pub(crate) fn expulsion(&self) -> Option<&Expulsion> {
        self.greeter.expulsion.get()
    }

    /// Waits until a host refuses this process for good.
    pub(crate) async fn expelled(&self) -> &Expulsion {
        self.greeter.expulsion.wait().await
    }

    /// The round-trip time to a peer, if there is a connection.
    pub(crate) fn round_trip(&self, node: HostId) -> Option<Duration> {
        self.links.round_trip(node)
    }

    /// Waits until a peer with a connection is probably down, which takes half as long as the
    /// timeout of the connection.
    pub(crate) async fn wait_for_silence(&self, node: HostId) {
        self.links.wait_for_silence(node).await;
    }

    /// Close all connections, and wait until the peers know.
    pub(crate) async fn close(&self) {
        self.endpoint.close(VarInt::from_u32(0), b"closed");
        // Peers that do not know yet will time out.
        let _ = tokio::time::timeout(IDLE, self.endpoint.wait_idle()).await;
    }
}

/// A host without IPv6 listens on `0.0.0.0` instead of `[::]`.
fn bind(listen: SocketAddr) -> io::Result<UdpSocket> {
    match UdpSocket::bind(listen) {
        Err(_) if listen.ip() == Ipv6Addr::UNSPECIFIED => {
            UdpSocket::bind((Ipv4Addr::UNSPECIFIED, listen.port()))
        }
        socket => socket,
    }
}

impl Transport for QuicEndpoint {
    fn call<'a>(
        &'a self,
        to: HostId,
        address: &'a str,
        call: Vec<u8>,
        tail: Tail,
    ) -> BoxFuture<'a, Result<Answer, CallError>> {
        Box::pin(self.links.call(to, address, call, tail))
    }

    fn silence(&self, node: HostId) -> Option<Duration> {
        self.links.silence(node)
    }
}
