//! Calls other nodes: one cached connection for each peer, one stream for each call.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use mxfleet_state::HostId;
use mxfleet_util::next_tick;
use parking_lot::Mutex;
use quinn::{Connection, PathStats, SendStream, VarInt};
use tokio::io::BufReader;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::dial::Dialer;
use super::greeting::{Greeter, GreetingError};
use super::path::{PathCounters, PathMeter, PathQuality};
use super::progress::{Progress, REPORT_EVERY};
use super::wire::Answer;
use super::{CallError, OutgoingPayload};
use crate::identity::authority::node_name;
use crate::timers;

const PIECE_BYTES: usize = 256 << 10;
/// The QUIC error code with which the stream of a canceled call is reset.
const CANCELLED: VarInt = VarInt::from_u32(1);
/// Calls up to this size without bulk data, such as heartbeats, are sent first. All other calls
/// take turns packet by packet, so that each of them advances.
const URGENT_BYTES_MAX: usize = 16 << 10;
/// How often the round-trip time and packet loss of a connection are sampled.
const SAMPLE_EVERY: Duration = Duration::from_secs(1);

type ConnectResult = Option<Result<Connection, String>>;

/// The state of the connection to one peer.
enum LinkState {
    Down,
    Connecting(watch::Receiver<ConnectResult>),
    Up(Connection),
}

struct Link {
    slot: Mutex<(String, LinkState)>,
    /// When the peer last answered, in milliseconds since the creation of [`Links`], plus 1; 0
    /// means never.
    answered: AtomicU64,
    meter: Mutex<PathMeter>,
}

/// The outgoing connections to all peers.
pub(super) struct Links {
    dialer: Dialer,
    greeter: Arc<Greeter>,
    start: Instant,
    /// The runtime that drives all connections. A caller's own runtime may be flooded with other
    /// work.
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
            let slot = Mutex::new((String::new(), LinkState::Down));
            Arc::new(Link { slot, answered: AtomicU64::new(0), meter: Mutex::default() })
        }))
    }

    /// Connects to a host and exchanges greetings, unless a connection already exists.
    pub(super) async fn greet(&self, to: HostId, address: &str) -> Result<(), CallError> {
        let connection = self.connection(&self.link(to), to, address).await?;
        if to == self.greeter.node {
            connection.close(CANCELLED, b"a node does not call itself");
        }
        Ok(())
    }

    pub(super) fn time_since_answer(&self, node: HostId) -> Option<Duration> {
        let links = self.links.lock();
        let answered = links.get(&node)?.answered.load(Ordering::Relaxed).checked_sub(1)?;
        Some(Duration::from_millis(self.now_ms().saturating_sub(answered)))
    }

    pub(super) fn round_trip(&self, node: HostId) -> Duration {
        self.established(node).map_or(Duration::ZERO, |connection| connection.rtt())
    }

    pub(super) fn path_quality(&self, node: HostId) -> Option<PathQuality> {
        let connection = self.established(node)?;
        let new = || PathQuality { round_trip: connection.rtt(), sent_packets: 0, lost_packets: 0 };
        Some(self.link(node).meter.lock().quality().unwrap_or_else(new))
    }

    /// Waits until no packet has arrived from a peer for several round trips. A peer that works on
    /// a call keeps sending progress reports.
    pub(super) async fn wait_for_silence(&self, node: HostId) {
        let (mut last, mut received) = (Instant::now(), None);
        while last.elapsed() < timers::round_trips(4) + 2 * self.round_trip(node) {
            sleep(REPORT_EVERY / 4).await;
            let now = self.established(node).map(|peer| peer.stats().udp_rx.datagrams);
            if now != received {
                (last, received) = (Instant::now(), now);
            }
        }
    }

    fn established(&self, node: HostId) -> Option<Connection> {
        let links = self.links.lock();
        let link = Arc::clone(links.get(&node)?);
        drop(links);
        match &link.slot.lock().1 {
            LinkState::Up(connection) if connection.close_reason().is_none() => {
                Some(connection.clone())
            }
            _ => None,
        }
    }

    pub(super) async fn call(
        &self,
        to: HostId,
        address: &str,
        call: Vec<u8>,
        tail: OutgoingPayload,
        progress: &Progress,
    ) -> Result<Answer, CallError> {
        let link = self.link(to);
        let connection = self.connection(&link, to, address).await?;
        let opened = timeout(timers::ANSWER_TIMEOUT, connection.open_bi()).await;
        let (send, receive) = match opened {
            Ok(Ok((stream, receive))) => (CallWriter { stream, is_finished: false }, receive),
            Ok(Err(error)) => return Err(CallError::Unreachable(error.to_string())),
            Err(_) => return Err(CallError::Unreachable("too many calls are open".to_owned())),
        };
        let broken = |error: &dyn std::fmt::Display| CallError::Broken(error.to_string());
        let bytes = tokio::select! {
            Err(error) = send.call(&call, tail, progress) => return Err(broken(&error)),
            answer = progress.read_answer(receive) => answer.map_err(|e| broken(&e))?,
        };
        let answer = Answer::decode(&bytes).map_err(|e| broken(&e))?;
        link.answered.store(self.now_ms() + 1, Ordering::Relaxed);
        Ok(answer)
    }

    /// Returns the connection to a peer, and connects if needed. A separate task connects, because
    /// callers may give up before a handshake over a slow line is complete. The next call then uses
    /// the connection.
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
                LinkState::Up(connection) if connection.close_reason().is_none() => {
                    return Ok(connection.clone());
                }
                LinkState::Connecting(connecting) if known == address => connecting.clone(),
                _ => {
                    let (done, connecting) = watch::channel(None);
                    address.clone_into(known);
                    *slot = LinkState::Connecting(connecting.clone());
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
        done: watch::Sender<ConnectResult>,
    ) -> impl Future<Output = ()> + use<> {
        let (dialer, greeter) = (self.dialer.clone(), Arc::clone(&self.greeter));
        async move {
            let result = open(&dialer, &greeter, to, &address).await;
            let is_wanted = {
                let (wanted, slot) = &mut *link.slot.lock();
                if *wanted == address {
                    *slot = result.clone().map_or(LinkState::Down, LinkState::Up);
                }
                *wanted == address
            };
            done.send_replace(Some(result.clone()));
            if let (Ok(connection), true) = (result, is_wanted) {
                *link.meter.lock() = PathMeter::default();
                let received = move || greeter.processes.received_bytes(|host| host == to);
                tokio::spawn(measure(Arc::downgrade(&link), connection, received));
            }
        }
    }
}

/// Samples the round-trip time and packet loss of a connection until it is closed.
async fn measure(link: Weak<Link>, connection: Connection, received: impl Fn() -> u64) {
    while timeout_at(next_tick(SAMPLE_EVERY), connection.closed()).await.is_err()
        && let Some(link) = link.upgrade()
    {
        let PathStats { rtt, sent_packets, lost_packets, .. } = connection.stats().path;
        let totals = PathCounters { sent_packets, lost_packets, received_bytes: received() };
        link.meter.lock().sample(rtt, totals);
    }
    // A closed connection keeps its buffers, and nothing replaces that of a removed host.
    if let Some(link) = link.upgrade()
        && let (_, slot) = &mut *link.slot.lock()
        && matches!(slot, LinkState::Up(last) if last.close_reason().is_some())
    {
        *slot = LinkState::Down;
    }
}

/// Connects to a host whose address in the hosts table is `listed`, and greets it.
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
struct CallWriter {
    stream: SendStream,
    is_finished: bool,
}

impl CallWriter {
    async fn call(
        mut self,
        call: &[u8],
        tail: OutgoingPayload,
        progress: &Progress,
    ) -> io::Result<()> {
        let stream = &mut self.stream;
        if matches!(tail, OutgoingPayload::Nothing) && call.len() <= URGENT_BYTES_MAX {
            stream.set_priority(1)?;
        }
        stream.write_all(call).await?;
        match tail {
            OutgoingPayload::Nothing => {}
            OutgoingPayload::File(path) => {
                let file = tokio::fs::File::open(path).await?;
                tokio::io::copy_buf(&mut BufReader::with_capacity(PIECE_BYTES, file), stream)
                    .await?;
            }
            OutgoingPayload::Pieces(mut pieces) => loop {
                match timeout(REPORT_EVERY, pieces.recv()).await {
                    Ok(Some(piece)) => stream.write_chunk(piece).await?,
                    Ok(None) => break,
                    Err(_) => progress.advance(), // the call waits for this host, or its client
                }
            },
        }
        self.is_finished = true;
        Ok(stream.finish()?)
    }
}

impl Drop for CallWriter {
    fn drop(&mut self) {
        if !self.is_finished {
            let _ = self.stream.reset(CANCELLED); // the connection may be closed
        }
    }
}
