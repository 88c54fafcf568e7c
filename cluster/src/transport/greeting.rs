//! The first stream of each connection: both nodes state which process they are, and where.
//!
//! **Invariant:** no call is sent or answered on a connection before both sides have admitted the
//! other's process ([`Processes`]).

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quinn::{Connection, ConnectionError, ReadToEndError, RecvStream, SendStream};
use tokio::sync::SetOnce;
use tokio::time::{Instant, timeout};

use super::addresses::Addresses;
use super::parameters::HOST_WINDOW;
use super::processes::{Admitted, Process, Processes};
use super::refusals::{Reason, Refusals, Violation};
use super::wire::{CLONE, Hello, REMOVED};
use crate::codec::{self, CodecError, Kind};
use crate::random::random_id;
use crate::state::{HostId, NodeAddress};
use crate::timers;

/// The other node may first ask for the host list, and wait for a process that has ended.
const TIMEOUT: Duration = timers::round_trips(15);
/// Enough for two long names of each host.
const BYTES_MAX: usize = 256 << 10;

/// Why other hosts refuse this process for good.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Expulsion {
    /// Its host was removed from the fleet.
    Removed,
    /// Another process of its host runs at this address.
    CloneOf(String),
}

/// Why a connection cannot be used.
#[derive(Debug)]
pub(super) enum GreetingError {
    /// The other node violated the protocol.
    Invalid(Violation),
    /// It gave up, or one of the two refused the other.
    Closed(String),
}

/// This process, and what it knows about those of other hosts.
pub(super) struct Greeter {
    pub(super) node: HostId,
    process: u128,
    started: Instant,
    advertised: String,
    pub(super) processes: Processes,
    addresses: Mutex<Addresses>,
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

    /// Greet the host `node`, to which this one has connected.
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

    /// Answer the greeting of the host `node`, which has connected to this one.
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

    /// Where to call a host whose address in the hosts table is `listed`.
    pub(super) fn addresses_of(&self, node: HostId, listed: &str) -> Vec<NodeAddress> {
        self.addresses.lock().of(node, listed)
    }

    /// Whether a host has greeted from this address.
    pub(super) fn knows(&self, ip: IpAddr) -> bool {
        self.addresses.lock().has(ip)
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
                // Such streams only ask for an acknowledgment, as proof that this process runs.
                if let Err(error) = connection.accept_uni().await {
                    return greeter.note_close(&error);
                }
            }
        });
        Ok(())
    }

    /// The peer is authenticated as a host, so its close code can be trusted.
    fn note_close(&self, error: &ConnectionError) {
        let ConnectionError::ApplicationClosed(close) = error else { return };
        let expulsion = match close.error_code {
            code if code == REMOVED => Expulsion::Removed,
            code if code == CLONE => Expulsion::CloneOf(close.reason.escape_ascii().to_string()),
            _ => return,
        };
        let _ = self.expulsion.set(expulsion); // keeps the first reason
    }

    async fn send(&self, mut stream: SendStream) -> Result<(), GreetingError> {
        let own = |node| (node, self.addresses.lock().own(node));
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
            // A starting process calls the address of its own host. An older one refuses this one.
            let is_clone = new.id != self.process && new.started_ms > 0;
            return if is_clone { Err(self.refuse(node, &new, &self.advertised)) } else { Ok(()) };
        }
        match self.processes.admit(node, &new).await {
            Admitted::Yes => {}
            Admitted::InPlaceOf(clone) => drop(self.refuse(node, &clone, &new.address.to_string())),
            Admitted::CloneOf(at) => return Err(self.refuse(node, &new, &at.to_string())),
            Admitted::Ended => return Err(closed("its process has ended")),
        }
        let mut addresses = self.addresses.lock();
        addresses.saw(node, &hello.advertised, new.address);
        for (peer, seen) in
            hello.peers.iter().filter(|(peer, _)| *peer != node && *peer != self.node)
        {
            addresses.report(*peer, seen);
        }
        Ok(())
    }

    /// Close the connections with a clone of the process at `original`, which makes it stop.
    fn refuse(&self, node: HostId, clone: &Process, original: &str) -> GreetingError {
        self.refusals.count(Reason::Clone);
        tracing::error!(
            host_id = node,
            clone = %clone.address,
            %original,
            "a clone of a host was refused: two processes run with the same identity"
        );
        clone.close(CLONE, original);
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
