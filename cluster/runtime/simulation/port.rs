//! Calls between simulated machines. Each has a connection of its own, as it has a stream in QUIC,
//! so calls can overtake each other.
//!
//! Both sides send frames with a length. An empty frame of the caller ends its tail, and one of the
//! callee shows that it is alive.

use std::collections::BTreeMap;
use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mxfleet_state::HostId;
use mxfleet_state::hosts::NodeAddress;
use mxfleet_util::simulation::{Stream, machine};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, split};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::time::{Instant, timeout};

use crate::transport::wire::{Answer, Call};
use crate::transport::{
    BoxFuture, CallError, Expulsion, Handler, IDLE_TIMEOUT, IncomingPayload, NodeEndpoint,
    OutgoingPayload, PathQuality, Progress, Refusals, Transport,
};

const KEEP_ALIVE: Duration = Duration::from_secs(1);

pub(super) struct SimPort {
    node: HostId,
    bound: SocketAddr,
    advertised: NodeAddress,
    incoming: tokio::sync::Mutex<UnboundedReceiver<Box<dyn Stream>>>,
    answered: Mutex<BTreeMap<HostId, Instant>>,
    /// The time of the fastest call to each host.
    round_trips: Mutex<BTreeMap<HostId, Duration>>,
    refusals: Refusals,
}

impl SimPort {
    pub(super) fn new(
        node: HostId,
        bound: SocketAddr,
        incoming: UnboundedReceiver<Box<dyn Stream>>,
    ) -> Self {
        let (advertised, (answered, round_trips, refusals)) =
            (NodeAddress::Ip(bound), Default::default());
        Self { node, bound, advertised, incoming: incoming.into(), answered, round_trips, refusals }
    }
}

impl Transport for SimPort {
    fn call<'a>(
        &'a self,
        to: HostId,
        address: &'a str,
        call: Vec<u8>,
        tail: OutgoingPayload,
        _: &'a Progress,
    ) -> BoxFuture<'a, Result<Answer, CallError>> {
        Box::pin(async move {
            let stream = connect(address).await;
            let stream = stream.map_err(|error| CallError::Unreachable(error.to_string()))?;
            let sent = Instant::now();
            let (from_callee, to_callee) = split(stream);
            let answer = tokio::select! {
                Err(error) = send_call(to_callee, &call, tail) => Err(error),
                answer = read_answer(from_callee) => answer,
            };
            let answer = answer.map_err(|error| CallError::Broken(error.to_string()))?;
            self.answered.lock().insert(to, Instant::now());
            let took = sent.elapsed();
            self.round_trips.lock().entry(to).and_modify(|it| *it = took.min(*it)).or_insert(took);
            Ok(answer)
        })
    }

    fn round_trip(&self, node: HostId) -> Duration {
        self.round_trips.lock().get(&node).copied().unwrap_or_default()
    }

    fn time_since_answer(&self, node: HostId) -> Option<Duration> {
        self.answered.lock().get(&node).map(Instant::elapsed)
    }
}

/// Greetings, and with them the detection of clones, belong to QUIC.
impl NodeEndpoint for SimPort {
    fn local_address(&self) -> SocketAddr {
        self.bound
    }

    fn advertised(&self) -> &NodeAddress {
        &self.advertised
    }

    fn serve(&self, _: u128, handler: Arc<dyn Handler>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            while let Some(stream) = self.incoming.lock().await.recv().await {
                tokio::spawn(answer(self.node, stream, Arc::clone(&handler)));
            }
        })
    }

    fn refusals(&self) -> &Refusals {
        &self.refusals
    }

    fn greet<'a>(&'a self, _: HostId, _: &'a str) -> BoxFuture<'a, Result<(), CallError>> {
        Box::pin(async { Ok(()) })
    }

    fn connected(&self) -> Vec<HostId> {
        self.answered.lock().keys().copied().collect()
    }

    fn expulsion(&self) -> Option<&Expulsion> {
        None
    }

    fn expelled(&self) -> BoxFuture<'_, &Expulsion> {
        Box::pin(pending())
    }

    fn path_quality(&self, node: HostId) -> Option<PathQuality> {
        let round_trip = *self.round_trips.lock().get(&node)?;
        Some(PathQuality { round_trip, sent_packets: 0, lost_packets: 0 })
    }

    fn received_bytes(&self) -> u64 {
        0
    }

    fn wait_for_silence(&self, _: HostId) -> BoxFuture<'_, ()> {
        Box::pin(pending())
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }
}

async fn connect(address: &str) -> io::Result<Box<dyn Stream>> {
    let machine = machine().ok_or(io::ErrorKind::NetworkDown)?;
    timeout(IDLE_TIMEOUT, machine.connect(address.parse().map_err(io::Error::other)?)).await?
}

async fn send_call(
    mut to: impl AsyncWrite + Unpin,
    call: &[u8],
    tail: OutgoingPayload,
) -> io::Result<()> {
    match tail {
        OutgoingPayload::Nothing => write(&mut to, &[call, &[]]).await,
        OutgoingPayload::File(path) => write(&mut to, &[call, &std::fs::read(path)?, &[]]).await,
        OutgoingPayload::Pieces(mut pieces) => {
            write(&mut to, &[call]).await?;
            while let Some(piece) = pieces.recv().await {
                write(&mut to, &Vec::from_iter(piece.chunks(64 << 10))).await?;
            }
            write(&mut to, &[&[]]).await
        }
    }
}

async fn read_answer(mut from: impl AsyncRead + Unpin) -> io::Result<Answer> {
    loop {
        if let Some(frame) = read(&mut from).await? {
            return Ok(Answer::decode(&frame)?);
        }
    }
}

async fn answer(
    node: HostId,
    stream: Box<dyn Stream>,
    handler: Arc<dyn Handler>,
) -> io::Result<()> {
    let (mut from_caller, mut to_caller) = split(stream);
    let call = Call::decode(&read(&mut from_caller).await?.unwrap_or_default())?;
    if call.to != node {
        return Ok(()); // it is for an earlier host at this address
    }
    let (pieces, rest) = unbounded_channel();
    let receive = async move {
        while let Ok(Some(piece)) = read(&mut from_caller).await {
            let _ = pieces.send(piece); // the handler may not want more
        }
    };
    let work = handler.answer(call.from, call, IncomingPayload::Simulated(rest));
    let mut work = pin!(async { tokio::join!(receive, work).1 });
    loop {
        match timeout(KEEP_ALIVE, &mut work).await {
            Ok(answer) => return write(&mut to_caller, &[&answer.encode()?]).await,
            // The work goes on if the caller has given up.
            Err(_) => drop(write(&mut to_caller, &[&[]]).await),
        }
    }
}

async fn write(to: &mut (impl AsyncWrite + Unpin), frames: &[&[u8]]) -> io::Result<()> {
    let mut bytes = Vec::new();
    for frame in frames {
        bytes.extend(frame.len().to_le_bytes());
        bytes.extend_from_slice(frame);
    }
    to.write_all(&bytes).await
}

/// The next frame; `None` if it is empty.
async fn read(from: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<Bytes>> {
    let mut length = [0; size_of::<usize>()];
    timeout(IDLE_TIMEOUT, from.read_exact(&mut length)).await??;
    let mut frame = vec![0; usize::from_le_bytes(length)];
    from.read_exact(&mut frame).await?;
    Ok((!frame.is_empty()).then(|| frame.into()))
}

/// Save a file that follows a call. It has one piece.
pub(crate) async fn save(mut pieces: UnboundedReceiver<Bytes>, path: &Path) -> io::Result<()> {
    std::fs::write(path, pieces.recv().await.unwrap_or_default())
}
