//! Calls other nodes: one cached connection for each peer, one stream for each call.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quinn::congestion::CubicConfig;
use quinn::{ClosedStream, Connection, IdleTimeout, SendStream, TransportConfig, VarInt};
use tokio::io::AsyncReadExt as _;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout};

use super::dial::Dialer;
use super::greeting::{Greeter, GreetingError};
use super::wire::Answer;
use super::{CallError, Tail};
use crate::codec::{BODY_BYTES_MAX, HEAD_BYTES};
use crate::identity::authority::node_name;
use crate::state::HostId;
use crate::timers;

/// The timeout for sending a piece of a file.
const PIECE_TIMEOUT: Duration = Duration::from_secs(10);
const PIECE_BYTES: usize = 256 << 10;
/// The error code of the stream of a call that was cancelled.
const CANCELLED: VarInt = VarInt::from_u32(1);
/// Files have a lower priority than calls.
const FILE_PRIORITY: i32 = -1;
pub(super) const ANSWER_BYTES_MAX: usize = BODY_BYTES_MAX + HEAD_BYTES;

/// Longer than the pause between the routine calls of hosts, so it rarely costs a packet.
const KEEP_ALIVE: Duration = timers::round_trips(7);
/// A connection and its transfers survive an outage that is shorter.
pub(crate) const IDLE: Duration = timers::round_trips(20);
/// A peer that sends nothing for this long is probably down. It acknowledges each packet within
/// milliseconds, and [`KEEP_ALIVE`] causes some.
const SILENCE: Duration = timers::ANSWER;
/// The maximum number of concurrent calls of a peer.
const STREAMS_MAX: u32 = 256;
/// The maximum number of concurrent proofs that a process runs, see `processes`.
const PROOFS_MAX: u32 = 8;
const STREAM_WINDOW: u32 = 2 << 20;
const CONNECTION_WINDOW: u32 = 8 << 20;
/// Bytes that a new connection sends before the first acknowledgment. Copies of mail leave in
/// bursts, and with the default of 12 kB a burst waits for several round trips.
const INITIAL_CONGESTION_WINDOW: u64 = 1 << 20;

type Connected = Option<Result<Connection, String>>;

/// The state of the connection to one peer.
enum Slot {
    Down,
    Connecting(watch::Receiver<Connected>),
    Up(Connection),
}

struct Link {
    slot: Mutex<(String, Slot)>,
    /// When it last answered: milliseconds after the start of [`Links`], plus 1; 0 means never.
    answered: AtomicU64,
}

/// Connections to all peers.
pub(super) struct Links {
    dialer: Dialer,
    greeter: Arc<Greeter>,
    start: Instant,
    /// Drives all connections. The runtime of a caller may be flooded with other work.
    runtime: Handle,
    links: Mutex<BTreeMap<HostId, Arc<Link>>>,
}

impl Links {
    pub(super) fn new(dialer: Dialer, greeter: Arc<Greeter>) -> Self {
        Self {
            dialer,
            greeter,
            start: Instant::now(),
            runtime: Handle::current(),
            links: Mutex::default(),
        }
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    fn link(&self, to: HostId) -> Arc<Link> {
        let mut links = self.links.lock();
        Arc::clone(links.entry(to).or_insert_with(|| {
            let slot = Mutex::new((String::new(), Slot::Down));
            Arc::new(Link { slot, answered: AtomicU64::new(0) })
        }))
    }

    /// Connect to a host, unless there is a connection.
    pub(super) async fn greet(&self, to: HostId, address: &str) -> Result<(), CallError> {
        let connection = self.connection(&self.link(to), to, address).await?;
        if to == self.greeter.node {
            connection.close(CANCELLED, b"a node does not call itself");
        }
        Ok(())
    }

    pub(super) fn silence(&self, node: HostId) -> Option<Duration> {
        let links = self.links.lock();
        let answered = links.get(&node)?.answered.load(Ordering::Relaxed).checked_sub(1)?;
        Some(Duration::from_millis(self.now_ms().saturating_sub(answered)))
    }

    pub(super) fn round_trip(&self, node: HostId) -> Option<Duration> {
        Some(self.established(node)?.rtt())
    }

    /// Waits until nothing has arrived from a connected peer for [`SILENCE`].
    pub(super) async fn wait_for_silence(&self, node: HostId) {
        let (mut last, mut received) = (Instant::now(), None);
        while last.elapsed() < SILENCE {
            sleep(SILENCE / 15).await;
            let now = self.established(node).map(|peer| peer.stats().udp_rx.datagrams);
            if now.is_none() || now != received {
                (last, received) = (Instant::now(), now);
            }
        }
    }

    fn established(&self, node: HostId) -> Option<Connection> {
        let links = self.links.lock();
        let link = Arc::clone(links.get(&node)?);
        drop(links);
        match &link.slot.lock().1 {
            Slot::Up(connection) if connection.close_reason().is_none() => Some(connection.clone()),
            _ => None,
        }
    }

    pub(super) async fn call(
        &self,
        to: HostId,
        address: &str,
        call: Vec<u8>,
        tail: Tail,
    ) -> Result<Answer, CallError> {
        let link = self.link(to);
        let connection = self.connection(&link, to, address).await?;
        let opened = timeout(timers::ANSWER, connection.open_bi()).await;
        let (mut send, mut receive) = match opened {
            Ok(Ok((stream, receive))) => (Sending { stream, is_finished: false }, receive),
            Ok(Err(error)) => return Err(CallError::Unreachable(error.to_string())),
            Err(_) => return Err(CallError::Unreachable("too many calls are open".to_owned())),
        };
        let broken = |error: &dyn std::fmt::Display| CallError::Broken(error.to_string());
        send.stream.write_all(&call).await.map_err(|e| broken(&e))?;
        match tail {
            Tail::Nothing => {}
            Tail::File(file) => {
                send_file(&mut send.stream, file).await.map_err(|e| broken(&e))?;
            }
            Tail::Pieces(pieces) => {
                send_pieces(&mut send.stream, pieces).await.map_err(|e| broken(&e))?;
            }
        }
        send.finish().map_err(|e| broken(&e))?;
        let bytes = receive.read_to_end(ANSWER_BYTES_MAX).await.map_err(|e| broken(&e))?;
        let answer = Answer::decode(&bytes).map_err(|e| broken(&e))?;
        link.answered.store(self.now_ms() + 1, Ordering::Relaxed);
        Ok(answer)
    }

    /// The connection to a peer. A separate task connects, because callers may give up before a
    /// handshake over a slow line is complete. The next call then uses the connection.
    async fn connection(
        &self,
        link: &Arc<Link>,
        to: HostId,
        address: &str,
    ) -> Result<Connection, CallError> {
        if self.greeter.expulsion.initialized() {
            return Err(CallError::Unreachable("the fleet refuses this process".to_owned()));
        }
        let mut connecting = {
            let mut guard = link.slot.lock();
            let (known, slot) = &mut *guard;
            match slot {
                Slot::Up(connection) if connection.close_reason().is_none() => {
                    return Ok(connection.clone());
                }
                Slot::Connecting(connecting) if known == address => connecting.clone(),
                _ => {
                    let (done, connecting) = watch::channel(None);
                    address.clone_into(known);
                    *slot = Slot::Connecting(connecting.clone());
                    self.runtime.spawn(self.connect(
                        Arc::clone(link),
                        to,
                        address.to_owned(),
                        done,
                    ));
                    connecting
                }
            }
        };
        let gone = || CallError::Unreachable("the attempt was canceled".to_owned());
        let result = connecting.wait_for(Option::is_some).await.map_err(|_| gone())?.clone();
        result.ok_or_else(gone)?.map_err(CallError::Unreachable)
    }

    fn connect(
        &self,
        link: Arc<Link>,
        to: HostId,
        address: String,
        done: watch::Sender<Connected>,
    ) -> impl Future<Output = ()> + use<> {
        let (dialer, greeter) = (self.dialer.clone(), Arc::clone(&self.greeter));
        async move {
            let result = open(&dialer, &greeter, to, &address).await;
            let mut guard = link.slot.lock();
            if guard.0 == address {
                guard.1 = result.clone().map_or(Slot::Down, Slot::Up);
            }
            drop(guard);
            done.send_replace(Some(result));
        }
    }
}

/// Connect to a host whose address in the hosts table is `listed`, and greet it.
async fn open(
    dialer: &Dialer,
    greeter: &Arc<Greeter>,
    to: HostId,
    listed: &str,
) -> Result<Connection, String> {
    let connection = dialer.dial(&node_name(to), greeter.addresses_of(to, listed)).await?;
    let Err(error) = greeter.greet(to, &connection).await else { return Ok(connection) };
    connection.close(CANCELLED, b"the greeting failed");
    Err(match error {
        GreetingError::Invalid(violation) => violation.why,
        GreetingError::Closed(why) => why,
    })
}

/// The stream of a call. If the call fails or is cancelled before everything is sent, the stream is
/// reset, because quinn finishes streams that are dropped: the peer would take the first part of a
/// file for all of it.
struct Sending {
    stream: SendStream,
    is_finished: bool,
}

impl Sending {
    fn finish(&mut self) -> Result<(), ClosedStream> {
        self.is_finished = true;
        self.stream.finish()
    }
}

impl Drop for Sending {
    fn drop(&mut self) {
        if !self.is_finished {
            let _ = self.stream.reset(CANCELLED); // the connection may be closed
        }
    }
}

/// QUIC parameters of all connections.
pub(super) fn transport_config(segmentation_offload: bool) -> Arc<TransportConfig> {
    let mut congestion = CubicConfig::default();
    congestion.initial_window(INITIAL_CONGESTION_WINDOW);
    let mut config = TransportConfig::default();
    config
        .congestion_controller_factory(Arc::new(congestion))
        .max_concurrent_uni_streams(VarInt::from_u32(PROOFS_MAX))
        .max_concurrent_bidi_streams(VarInt::from_u32(STREAMS_MAX))
        .stream_receive_window(VarInt::from_u32(STREAM_WINDOW))
        .receive_window(VarInt::from_u32(CONNECTION_WINDOW))
        .datagram_receive_buffer_size(None)
        .keep_alive_interval(Some(KEEP_ALIVE))
        .max_idle_timeout(IdleTimeout::try_from(IDLE).ok())
        .enable_segmentation_offload(segmentation_offload);
    Arc::new(config)
}

async fn send_file(send: &mut SendStream, path: PathBuf) -> std::io::Result<()> {
    let _ = send.set_priority(FILE_PRIORITY); // if the stream is closed, the next write fails
    let mut file = tokio::fs::File::open(path).await?;
    let mut piece = vec![0; PIECE_BYTES];
    loop {
        let length = file.read(&mut piece).await?;
        if length == 0 {
            return Ok(());
        }
        match timeout(PIECE_TIMEOUT, send.write_all(&piece[..length])).await {
            Ok(written) => written?,
            Err(late) => return Err(late.into()),
        }
    }
}

async fn send_pieces(
    send: &mut SendStream,
    mut pieces: mpsc::Receiver<Bytes>,
) -> std::io::Result<()> {
    let _ = send.set_priority(FILE_PRIORITY); // as above
    while let Some(piece) = pieces.recv().await {
        match timeout(PIECE_TIMEOUT, send.write_chunk(piece)).await {
            Ok(written) => written?,
            Err(late) => return Err(late.into()),
        }
    }
    Ok(())
}
