//! The UDP socket of all connections between nodes.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use mxfleet_state::HostId;
use mxfleet_state::hosts::NodeAddress;
use quinn::{ServerConfig, TokioRuntime, VarInt};
use rustix::net::sockopt::set_socket_recv_buffer_size;

use super::dial::{Dialer, Resolver};
use super::greeting::{Expulsion, Greeter};
use super::link::Links;
use super::parameters::transport_config;
use super::refusals::Refusals;
use super::serve::Server;
use super::tls::{Credentials, TlsError};
use super::wire::Answer;
use super::{
    BoxFuture, CallError, Handler, NodeEndpoint, OutgoingPayload, PathQuality, Progress, Roster,
    Transport,
};
use crate::timers;

/// The requested size of the socket's receive buffer, which `net.core.rmem_max` may cap. Copies of
/// mail arrive in bursts, and the default of most systems holds only 90 packets. Each lost packet
/// delays mail by more than a round trip.
const RECEIVE_BUFFER_BYTES: usize = 4 << 20;
/// The maximum number of new connections that wait to be accepted.
const INCOMING_MAX: usize = 64;

/// Why the QUIC endpoint could not be opened.
#[derive(Debug, thiserror::Error)]
pub(crate) enum EndpointError {
    #[error("cannot listen on {address}: {source}")]
    Listen { address: SocketAddr, source: io::Error },
    #[error(transparent)]
    Tls(#[from] TlsError),
}

/// Where a node's endpoint listens, and how it finds other nodes.
pub(crate) struct EndpointConfig {
    pub(crate) node: HostId,
    pub(crate) listen: SocketAddr,
    /// The address that this node advertises to its peers; `None` means the address that was bound.
    pub(crate) advertise: Option<NodeAddress>,
    pub(crate) resolver: Resolver,
    pub(crate) segmentation_offload: bool,
}

/// The QUIC endpoint that carries all of this node's connections with other nodes.
pub(crate) struct QuicEndpoint {
    endpoint: quinn::Endpoint,
    bound: SocketAddr,
    advertised: NodeAddress,
    links: Links,
    roster: Arc<dyn Roster>,
    greeter: Arc<Greeter>,
}

impl QuicEndpoint {
    /// Binds the UDP socket. Calls are answered only once [`Self::serve`] runs.
    pub(crate) fn bind(
        config: EndpointConfig,
        credentials: &Arc<Credentials>,
        roster: Arc<dyn Roster>,
    ) -> Result<Self, EndpointError> {
        let EndpointConfig { node, listen, advertise, resolver, segmentation_offload } = config;
        let failed = |source| EndpointError::Listen { address: listen, source };
        let transport = transport_config(segmentation_offload);
        let mut server = ServerConfig::with_crypto(Arc::new(credentials.server_config()?));
        server.transport_config(Arc::clone(&transport)).max_incoming(INCOMING_MAX).migration(false);
        let mut client =
            quinn::ClientConfig::new(Arc::new(credentials.client_config(Arc::clone(&roster))?));
        client.transport_config(transport);
        let socket = bind(listen).map_err(failed)?;
        if let Err(error) = set_socket_recv_buffer_size(&socket, RECEIVE_BUFFER_BYTES) {
            tracing::warn!(%error, "cannot enlarge the receive buffer, so packets may be lost");
        }
        let endpoint = quinn::Endpoint::new(
            quinn::EndpointConfig::default(),
            Some(server),
            socket,
            Arc::new(TokioRuntime),
        )
        .map_err(failed)?;
        let bound = endpoint.local_addr().map_err(failed)?;
        let advertised = advertise.unwrap_or(NodeAddress::Ip(bound));
        let greeter = Greeter::new(node, &advertised);
        // The next call to a host dials again, so one handshake is enough.
        let dialer = Dialer { endpoint: endpoint.clone(), config: client, resolver, handshakes: 1 };
        let links = Links::new(dialer, Arc::clone(&greeter));
        Ok(Self { endpoint, bound, advertised, links, roster, greeter })
    }
}

impl NodeEndpoint for QuicEndpoint {
    fn local_address(&self) -> SocketAddr {
        self.bound
    }

    fn advertised(&self) -> &NodeAddress {
        &self.advertised
    }

    fn serve(&self, fleet: u128, handler: Arc<dyn Handler>) -> BoxFuture<'_, ()> {
        let (roster, greeter) = (Arc::clone(&self.roster), Arc::clone(&self.greeter));
        Box::pin(Server::new(fleet, handler, roster, greeter).run(self.endpoint.clone()))
    }

    fn refusals(&self) -> &Refusals {
        &self.greeter.refusals
    }

    fn greet<'a>(&'a self, to: HostId, address: &'a str) -> BoxFuture<'a, Result<(), CallError>> {
        Box::pin(self.links.greet(to, address))
    }

    fn connected(&self) -> Vec<HostId> {
        self.greeter.processes.connected()
    }

    fn expulsion(&self) -> Option<&Expulsion> {
        self.greeter.expulsion.get()
    }

    fn expelled(&self) -> BoxFuture<'_, &Expulsion> {
        Box::pin(self.greeter.expulsion.wait())
    }

    fn path_quality(&self, node: HostId) -> Option<PathQuality> {
        self.links.path_quality(node)
    }

    fn received_bytes(&self) -> u64 {
        self.greeter.processes.received_bytes(|_| true)
    }

    fn wait_for_silence(&self, node: HostId) -> BoxFuture<'_, ()> {
        Box::pin(self.links.wait_for_silence(node))
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            self.endpoint.close(VarInt::from_u32(0), b"closed");
            // The wait is bounded: peers that miss the close will notice it by their idle timeout.
            let _ = tokio::time::timeout(timers::ANSWER_TIMEOUT, self.endpoint.wait_idle()).await;
        })
    }
}

/// Binds a UDP socket to `listen`. A host without IPv6 falls back from `[::]` to `0.0.0.0`.
pub(super) fn bind(listen: SocketAddr) -> io::Result<UdpSocket> {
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
        tail: OutgoingPayload,
        progress: &'a Progress,
    ) -> BoxFuture<'a, Result<Answer, CallError>> {
        Box::pin(self.links.call(to, address, call, tail, progress))
    }

    fn round_trip(&self, node: HostId) -> Duration {
        self.links.round_trip(node)
    }

    fn time_since_answer(&self, node: HostId) -> Option<Duration> {
        self.links.time_since_answer(node)
    }
}
