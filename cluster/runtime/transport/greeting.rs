//! The greeting in the first stream of each connection, in which both nodes identify their process
//! and state their address.
//!
//! **Invariant:** no call is sent or answered on a connection before both sides have admitted the
//! other's process ([`Processes`]).

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use mxfleet_state::HostId;
use mxfleet_state::hosts::NodeAddress;
use mxfleet_util::codec::{CodecError, Kind};
use mxfleet_util::{codec, random_id};
use parking_lot::Mutex;
use quinn::{Connection, ConnectionError, ReadToEndError, RecvStream, SendStream};
use tokio::sync::SetOnce;
use tokio::time::{Instant, timeout};

use super::addresses::PeerAddresses;
use super::parameters::HOST_WINDOW;
use super::processes::{AdmissionDecision, Process, Processes};
use super::refusals::{RefusalReason, Refusals, Violation};
use super::wire::{CLOSE_CLONE, CLOSE_REMOVED, Hello};
use crate::timers;

/// The timeout for exchanging greetings. The other node may first have to fetch the host list, and
/// to wait for an earlier process that has ended.
const TIMEOUT: Duration = timers::round_trips(15);
/// The maximum size of a greeting: enough for two long DNS names for each host.
const BYTES_MAX: usize = 256 << 10;

/// Why other hosts refuse this process permanently.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Expulsion {
    /// The host of this process was removed from the fleet.
    Removed,
    /// This process is a clone: another process of the same host runs at the given address.
    CloneOf(String),
}

/// Why the greeting on a new connection failed.
#[derive(Debug)]
pub(super) enum GreetingError {
    /// The other node violated the protocol.
    Invalid(Violation),
    /// The connection broke or timed out, or one of the two nodes refused the other.
    Closed(String),
}

/// Exchanges greetings with peers. Holds the identity of this process, and what it has learned
/// about the processes and addresses of other hosts.
pub(super) struct Greeter {
    pub(super) node: HostId,
    process: u128,
    started: Instant,
    advertised: String,
    pub(super) processes: Processes,
    addresses: Mutex<PeerAddresses>,
    pub(super) refusals: Refusals,
    pub(super) expulsion: SetOnce<Expulsion>,
}

impl Greeter {
    pub(super) fn new(node: HostId, advertised: &NodeAddress) -> Arc<Self> {
        Arc::new(Self {
            node,
            process: random_id(),
            started: Instant::now(),
            advertised: advertised.to_string(),
            processes: Processes::default(),
            addresses: Mutex::default(),
            refusals: Refusals::default(),
            expulsion: SetOnce::new(),
        })
    }

    /// Exchanges greetings on an outgoing connection to the host `node`.
    pub(super) async fn greet(
        self: &Arc<Self>,
        node: HostId,
        connection: &Connection,
    ) -> Result<(), GreetingError> {
        self.exchange(connection, async {
            let (send, receive) = connection.open_bi().await.map_err(closed)?;
            self.send(send).await?;
            self.admit(node, connection, &read(receive).await?).await
        })
        .await
    }

    /// Answers the greeting on an incoming connection from the host `node`.
    pub(super) async fn answer(
        self: &Arc<Self>,
        node: HostId,
        connection: &Connection,
    ) -> Result<(), GreetingError> {
        self.exchange(connection, async {
            let (send, receive) = connection.accept_bi().await.map_err(closed)?;
            self.admit(node, connection, &read(receive).await?).await?;
            self.send(send).await
        })
        .await
    }

    /// Returns the addresses to try for a host, most likely first. `listed` is its address in the
    /// hosts table.
    pub(super) fn addresses_of(&self, node: HostId, listed: &str) -> Vec<NodeAddress> {
        self.addresses.lock().candidates(node, listed)
    }

    /// Returns whether the last greeting of any host came from this IP address.
    pub(super) fn is_peer_address(&self, ip: IpAddr) -> bool {
        self.addresses.lock().has_source(ip)
    }

    async fn exchange(
        self: &Arc<Self>,
        connection: &Connection,
        greetings: impl Future<Output = Result<(), GreetingError>>,
    ) -> Result<(), GreetingError> {
        let greeted = timeout(TIMEOUT, greetings).await;
        if let Some(error) = connection.close_reason() {
            self.note_close(&error);
            return Err(closed(error));
        }
        greeted.map_err(|_| closed("it does not answer the greeting"))??;
        connection.set_receive_window(HOST_WINDOW.into());
        let (greeter, connection) = (Arc::clone(self), connection.clone());
        tokio::spawn(async move {
            loop {
                // Unidirectional streams carry no data: the peer only wants their acknowledgment,
                // as proof that this process is alive.
                if let Err(error) = connection.accept_uni().await {
                    return greeter.note_close(&error);
                }
            }
        });
        Ok(())
    }

    /// Records whether the peer closed the connection because this host was removed or this process
    /// is a clone. The peer is an authenticated host, so its close code can be trusted.
    fn note_close(&self, error: &ConnectionError) {
        let ConnectionError::ApplicationClosed(close) = error else { return };
        let expulsion = match close.error_code {
            code if code == CLOSE_REMOVED => Expulsion::Removed,
            code if code == CLOSE_CLONE => {
                Expulsion::CloneOf(close.reason.escape_ascii().to_string())
            }
            _ => return,
        };
        let _ = self.expulsion.set(expulsion); // keeps the first reason
    }

    async fn send(&self, mut stream: SendStream) -> Result<(), GreetingError> {
        let own = |node| (node, self.addresses.lock().seen_directly(node));
        let hello = Hello {
            process: self.process,
            uptime_ms: self.uptime_ms(),
            advertised: self.advertised.clone(),
            peers: self.processes.connected().into_iter().map(own).collect(),
        };
        let bytes = codec::encode(Kind::Hello, &hello).map_err(closed)?;
        stream.write_all(&bytes).await.map_err(closed)?;
        stream.finish().map_err(closed)
    }

    async fn admit(
        &self,
        node: HostId,
        connection: &Connection,
        hello: &Hello,
    ) -> Result<(), GreetingError> {
        let new = Process {
            id: hello.process,
            started_ms: i128::from(self.uptime_ms()) - i128::from(hello.uptime_ms),
            address: connection.remote_address(),
            displaced: None,
            connections: vec![connection.clone()],
        };
        if node == self.node {
            // A starting process calls its own host's address to detect clones. Of two processes,
            // the older refuses the younger.
            let is_clone = new.id != self.process && new.started_ms > 0;
            return if is_clone {
                Err(self.refuse_clone(node, &new, &self.advertised))
            } else {
                Ok(())
            };
        }
        match self.processes.admit(node, &new).await {
            AdmissionDecision::Yes => {}
            AdmissionDecision::InPlaceOf(clone) => {
                drop(self.refuse_clone(node, &clone, &new.address.to_string()))
            }
            AdmissionDecision::CloneOf(at) => {
                return Err(self.refuse_clone(node, &new, &at.to_string()));
            }
            AdmissionDecision::Ended => return Err(closed("its process has ended")),
        }
        let mut addresses = self.addresses.lock();
        addresses.record_greeting(node, &hello.advertised, new.address);
        for (peer, seen) in
            hello.peers.iter().filter(|(peer, _)| *peer != node && *peer != self.node)
        {
            addresses.record_reported(*peer, seen);
        }
        Ok(())
    }

    /// Closes the connections with `clone`, a copy of the process at the address `original`. The
    /// close code makes the clone stop.
    fn refuse_clone(&self, node: HostId, clone: &Process, original: &str) -> GreetingError {
        self.refusals.count(RefusalReason::Clone);
        tracing::error!(
            host_id = node,
            clone = %clone.address,
            %original,
            "a clone of a host was refused: two processes run with the same identity"
        );
        clone.close(CLOSE_CLONE, original);
        closed("it is a clone")
    }

    fn uptime_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}

async fn read(mut stream: RecvStream) -> Result<Hello, GreetingError> {
    let hello = match stream.read_to_end(BYTES_MAX).await {
        Ok(bytes) => codec::decode(Kind::Hello, &bytes),
        Err(ReadToEndError::TooLong) => Err(CodecError::TooLarge),
        Err(ReadToEndError::Read(error)) => return Err(closed(error)),
    };
    hello.map_err(|error| GreetingError::Invalid(error.into()))
}

fn closed(why: impl std::fmt::Display) -> GreetingError {
    GreetingError::Closed(why.to_string())
}
