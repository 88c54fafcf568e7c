//! Accepts connections from other nodes and answers their calls.
//!
//! **Invariant:** data of an unauthenticated peer is never decoded. Its first 40 bytes are compared
//! with the valid tokens, and the rest is read only after a match.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mxfleet_state::HostId;
use mxfleet_state::hosts::{Hash, PeerMembership};
use mxfleet_util::codec;
use mxfleet_util::codec::{CodecError, HEAD_BYTES, Kind};
use mxfleet_util::workers::idle;
use quinn::{
    Connection, ConnectionError, Endpoint, Incoming, ReadExactError, ReadToEndError, RecvStream,
    SendStream, TransportErrorCode, VarInt,
};
use rustls::pki_types::CertificateDer;
use tokio::io::AsyncWriteExt as _;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::greeting::{Greeter, GreetingError};
use super::refusals::{LOG_EVERY, RefusalReason, Violation};
use super::slots::{Slot, Slots};
use super::tls::{JOIN_PROTOCOL, NODE_PROTOCOL, peer_identity};
use super::wire::{Answer, Ask, CLOSE_REMOVED, Call, JOIN_BYTES_MAX, JOIN_MAGIC, JoinRequest};
use super::{Handler, Progress, Roster};
use crate::identity::authority;
use crate::raft::snapshot::FILE_BYTES_MAX;
use crate::timers;

const HANDSHAKE_TIMEOUT: Duration = timers::round_trips(10);
/// The maximum number of concurrent handshakes with unknown addresses; more displace older ones.
/// From half of that on, a peer must first prove its address.
pub(super) const HANDSHAKES_MAX: usize = 64;
/// The maximum number of concurrent handshakes with addresses of known hosts. The limit is separate
/// so that strangers cannot lock hosts out.
const HOST_HANDSHAKES_MAX: usize = 64;
const READ_BYTES: usize = 64 << 10;
const FILE_BUFFER_BYTES: usize = 1 << 20;
const JOIN_TIMEOUT: Duration = timers::round_trips(50);
/// The maximum number of joining peers that have not sent a token; more displace older ones.
pub(super) const PENDING_JOINS_MAX: usize = 64;
/// How long to wait for the join token, which a joining host sends at once.
const TOKEN_TIMEOUT: Duration = timers::ANSWER_TIMEOUT;
/// The maximum number of concurrent joins with a valid token.
const JOINS_MAX: usize = 8;
const REFUSED: VarInt = VarInt::from_u32(1);

/// The bulk data that follows a received call in its stream.
pub(crate) enum IncomingPayload {
    /// The data is read from the rest of a QUIC stream.
    Stream(RecvStream, Progress),
    /// The data is already in memory.
    Memory(Option<Bytes>),
    /// The data arrives in pieces from a simulated network.
    #[cfg(any(test, feature = "testing"))]
    Simulated(tokio::sync::mpsc::UnboundedReceiver<Bytes>),
}

impl IncomingPayload {
    /// Saves the data to `path` and syncs it to disk. Fails if the peer stalls or the file is too
    /// large.
    pub(super) async fn save(mut self, path: &Path) -> io::Result<()> {
        match self {
            Self::Stream(..) => {}
            Self::Memory(data) => return std::fs::write(path, data.unwrap_or_default()),
            #[cfg(any(test, feature = "testing"))]
            Self::Simulated(pieces) => return crate::simulation::save(pieces, path).await,
        }
        // The file is buffered, because otherwise writing each packet would need a task on another
        // thread.
        let file = tokio::fs::File::create(path).await?;
        let mut file = tokio::io::BufWriter::with_capacity(FILE_BUFFER_BYTES, file);
        let mut bytes = 0_u64;
        while let Some(piece) = timeout(timers::STALL_TIMEOUT, self.next()).await?? {
            bytes += piece.len() as u64;
            if bytes > FILE_BYTES_MAX {
                return Err(io::Error::other("the snapshot is too large"));
            }
            file.write_all(&piece).await?;
        }
        file.flush().await?;
        file.get_ref().sync_all().await?;
        match path.parent() {
            Some(dir) => tokio::fs::File::open(dir).await?.sync_all().await,
            None => Ok(()),
        }
    }

    /// Returns the next piece of data, of at most 64 KiB, or `None` at the end. Waits as long as
    /// the connection lives, because the sending node may itself be waiting for a client.
    pub(crate) async fn next(&mut self) -> io::Result<Option<Bytes>> {
        match self {
            Self::Stream(stream, progress) => {
                let piece = stream.read_chunk(READ_BYTES, true).await?;
                progress.advance();
                Ok(piece.map(|piece| piece.bytes))
            }
            Self::Memory(data) => Ok(data.take()),
            #[cfg(any(test, feature = "testing"))]
            Self::Simulated(pieces) => Ok(pieces.recv().await),
        }
    }

    /// Returns whether the stream has no more data, or `None` if the calling node gave up.
    async fn is_at_end(&mut self) -> Option<bool> {
        match self {
            Self::Stream(stream, _) => {
                match timeout(timers::STALL_TIMEOUT, stream.read(&mut [0])).await {
                    Ok(Ok(more)) => Some(more.is_none()),
                    Ok(Err(_)) | Err(_) => None,
                }
            }
            Self::Memory(data) => Some(data.is_none()),
            #[cfg(any(test, feature = "testing"))]
            Self::Simulated(pieces) => Some(pieces.recv().await.is_none()),
        }
    }
}

pub(super) struct Server {
    fleet: u128,
    handler: Arc<dyn Handler>,
    roster: Arc<dyn Roster>,
    handshakes: Arc<Slots>,
    host_handshakes: Arc<Slots>,
    tokens: Arc<Slots>,
    joins: Semaphore,
    greeter: Arc<Greeter>,
    /// Ends the calls when the endpoint is closed. One that waits for a Raft that has just stopped
    /// may never end, and would keep the port open.
    closed: CancellationToken,
}

impl Server {
    pub(super) fn new(
        fleet: u128,
        handler: Arc<dyn Handler>,
        roster: Arc<dyn Roster>,
        greeter: Arc<Greeter>,
    ) -> Self {
        Self {
            fleet,
            handler,
            roster,
            handshakes: Slots::new(HANDSHAKES_MAX),
            host_handshakes: Slots::new(HOST_HANDSHAKES_MAX),
            tokens: Slots::new(PENDING_JOINS_MAX),
            joins: Semaphore::new(JOINS_MAX),
            greeter,
            closed: CancellationToken::new(),
        }
    }

    pub(super) async fn run(self, endpoint: Endpoint) {
        let server = Arc::new(self);
        let mut minute = tokio::time::interval(LOG_EVERY);
        loop {
            tokio::select! {
                incoming = idle(endpoint.accept()) => match incoming {
                    Some(incoming) => server.accept(incoming),
                    None => return server.closed.cancel(),
                },
                _ = minute.tick() => server.greeter.refusals.log_summary(),
            }
        }
    }

    fn refuse(
        &self,
        peer: impl std::fmt::Display,
        reason: RefusalReason,
        why: impl std::fmt::Display,
    ) {
        self.greeter.refusals.record(peer, &Violation::new(reason, why));
    }

    /// Starts the handshake of an incoming connection. Under load, the peer must first validate its
    /// address with a QUIC retry.
    fn accept(self: &Arc<Self>, incoming: Incoming) {
        let many = self.handshakes.count() >= HANDSHAKES_MAX / 2;
        if many && !incoming.remote_address_validated() {
            let _ = incoming.retry(); // allowed, because the address is not validated
            return;
        }
        let address = incoming.remote_address().ip();
        let of_hosts =
            self.greeter.is_peer_address(address) || self.handler.is_host_address(address);
        let slots = if of_hosts { &self.host_handshakes } else { &self.handshakes };
        tokio::spawn(Arc::clone(self).connection(incoming, slots.acquire(address)));
    }

    async fn connection(self: Arc<Self>, incoming: Incoming, slot: Slot) {
        let peer = incoming.remote_address();
        let handshake = tokio::select! {
            handshake = timeout(HANDSHAKE_TIMEOUT, incoming) => handshake,
            () = slot.displaced() => {
                return self.refuse(peer, RefusalReason::Busy, "too many handshakes");
            }
        };
        let connection = match handshake {
            Ok(Ok(connection)) => connection,
            // A handshake that the peer abandons is not a refusal: hosts give up and retry while
            // this host is starting.
            Ok(Err(error)) if has_given_up(&error) => return,
            // A local close means that this node is stopping, so it is not a refusal.
            Ok(Err(ConnectionError::LocallyClosed)) => return,
            Ok(Err(error)) => return self.refuse(peer, RefusalReason::Handshake, error),
            Err(_) => return self.refuse(peer, RefusalReason::Handshake, "timeout"),
        };
        drop(slot);
        let protocol = connection
            .handshake_data()
            .and_then(|data| data.downcast::<quinn::crypto::rustls::HandshakeData>().ok())
            .and_then(|data| data.protocol);
        match protocol.as_deref() {
            Some(NODE_PROTOCOL) => match certified_peer(&connection) {
                Some((from, key)) => self.node_connection(&connection, from, key).await,
                None => {
                    self.refuse(peer, RefusalReason::Certificate, "it has no certificate of a node")
                }
            },
            Some(JOIN_PROTOCOL) => self.join_connection(&connection).await,
            _ => self.refuse(peer, RefusalReason::Protocol, "it uses another protocol"),
        }
        connection.close(REFUSED, b"refused");
    }

    async fn node_connection(self: &Arc<Self>, connection: &Connection, from: HostId, key: Hash) {
        // Membership is also checked before the first call, so that a stranger cannot keep an idle
        // connection open.
        let mut refusal = self.refusal(from, &key).await;
        if refusal.is_none() {
            match self.greeter.answer(from, connection).await {
                Ok(()) => {}
                Err(GreetingError::Invalid(violation)) => refusal = Some((REFUSED, violation)),
                Err(GreetingError::Closed(_)) => return,
            }
        }
        while refusal.is_none() {
            let Ok((send, receive)) = connection.accept_bi().await else { return };
            refusal = self.refusal(from, &key).await;
            if refusal.is_none() {
                self.answer(connection, from, send, receive);
            }
        }
        if let Some((code, violation)) = refusal {
            connection.close(code, violation.why.as_bytes());
            self.greeter.refusals.record(format!("node {from}"), &violation);
        }
    }

    /// Returns the close code and the reason for refusing a peer with this ID and key, or `None` if
    /// it is a member.
    async fn refusal(&self, from: HostId, key: &Hash) -> Option<(VarInt, Violation)> {
        let standing = match self.roster.peer_membership(from, key) {
            PeerMembership::Unknown => self.handler.confirm_membership(from, *key).await,
            standing => standing,
        };
        let (code, reason, why) = match standing {
            PeerMembership::Member => return None,
            PeerMembership::Removed => {
                (CLOSE_REMOVED, RefusalReason::Removed, "it was removed from the fleet")
            }
            PeerMembership::OtherKey => {
                (REFUSED, RefusalReason::Identity, "its key is not that of the host")
            }
            PeerMembership::Unknown => (REFUSED, RefusalReason::Unknown, "no host has this ID"),
        };
        Some((code, Violation::new(reason, why)))
    }

    /// Answers one call in a new task, so that further calls can arrive meanwhile.
    fn answer(
        self: &Arc<Self>,
        connection: &Connection,
        from: HostId,
        send: SendStream,
        receive: RecvStream,
    ) {
        let (server, connection) = (Arc::clone(self), connection.clone());
        tokio::spawn(async move {
            let call = server.call(from, send, receive);
            if let Some(Err(violation)) = server.closed.run_until_cancelled(call).await {
                server.greeter.refusals.record(format!("node {from}"), &violation);
                connection.close(REFUSED, b"refused");
            }
        });
    }

    async fn call(
        &self,
        from: HostId,
        mut send: SendStream,
        mut receive: RecvStream,
    ) -> Result<(), Violation> {
        let progress = Progress::default();
        let read = progress.report_during(&mut send, read_envelope(&mut receive, &progress)).await;
        let Some(bytes) = read? else { return Ok(()) };
        let call = Call::decode(&bytes)?;
        if call.fleet != self.fleet {
            return Err(Violation::new(RefusalReason::Fleet, "it belongs to another fleet"));
        }
        if call.from != from || call.to != self.greeter.node || !call.has_own_vote() {
            let why = "the nodes in the call are not those of the certificates";
            return Err(Violation::new(RefusalReason::Identity, why));
        }
        let mut rest = IncomingPayload::Stream(receive, progress.clone());
        if !matches!(call.ask, Ask::Snapshot { .. } | Ask::Peer { .. }) {
            match rest.is_at_end().await {
                Some(true) => {}
                Some(false) => {
                    return Err(Violation::new(
                        RefusalReason::Trailing,
                        "there is data after the call",
                    ));
                }
                None => return Ok(()),
            }
        }
        let answer = progress.report_during(&mut send, self.handler.answer(from, call, rest)).await;
        reply(&mut send, &answer).await;
        Ok(())
    }

    async fn join_connection(&self, connection: &Connection) {
        let peer = connection.remote_address();
        let slot = self.tokens.acquire(peer.ip());
        let busy = "too many hosts are joining at the same time";
        let sent = tokio::select! {
            sent = timeout(TOKEN_TIMEOUT, read_token(connection)) => sent,
            () = slot.displaced() => return self.refuse(peer, RefusalReason::Busy, busy),
        };
        let mut asked = match sent {
            Ok(Ok(Some(asked))) => asked,
            Ok(Ok(None)) => return, // the peer gave up
            Ok(Err(violation)) => return self.greeter.refusals.record(peer, &violation),
            Err(_) => {
                return self.refuse(peer, RefusalReason::Token, "it did not send a token in time");
            }
        };
        if !self.handler.token_is_good(&asked.token) {
            let why = "the token is unknown, used or expired";
            let refused = asked.answer(connection, Answer::Refused(why.to_owned()));
            tokio::select! {
                _ = timeout(timers::STALL_TIMEOUT, refused) => {}
                () = slot.displaced() => {}
            }
            return self.refuse(peer, RefusalReason::Token, why);
        }
        drop(slot);
        let Ok(_permit) = self.joins.try_acquire() else {
            return self.refuse(peer, RefusalReason::Busy, busy);
        };
        match timeout(JOIN_TIMEOUT, self.join(connection, asked)).await {
            Ok(Ok(())) => {}
            Ok(Err(violation)) => self.greeter.refusals.record(peer, &violation),
            Err(_) => self.refuse(peer, RefusalReason::Handshake, "the join timed out"),
        }
    }

    async fn join(&self, connection: &Connection, mut asked: PendingJoin) -> Result<(), Violation> {
        let bytes = match asked.receive.read_to_end(JOIN_BYTES_MAX).await {
            Ok(bytes) => bytes,
            Err(ReadToEndError::TooLong) => return Err(CodecError::TooLarge.into()),
            Err(ReadToEndError::Read(_)) => return Ok(()), // the peer gave up
        };
        let (host, csr) = codec::decode(Kind::Join, &bytes)?;
        let answer = self.handler.join(JoinRequest { token: asked.token, host, csr }).await;
        asked.answer(connection, answer).await;
        Ok(())
    }
}

/// A join request of which only the token has been read so far.
struct PendingJoin {
    token: Hash,
    send: SendStream,
    receive: RecvStream,
}

impl PendingJoin {
    /// Sends `answer`, and waits until the peer has read it and disconnects.
    async fn answer(&mut self, connection: &Connection, answer: Answer) {
        reply(&mut self.send, &answer).await;
        connection.closed().await;
    }
}

/// Reads the token at the start of a join request. Returns `None` if the peer gave up.
async fn read_token(connection: &Connection) -> Result<Option<PendingJoin>, Violation> {
    let Ok((send, mut receive)) = connection.accept_bi().await else { return Ok(None) };
    let mut prefix = [0; 40];
    if !read_exact(&mut receive, &mut prefix).await? {
        return Ok(None);
    }
    let Some(secret) = prefix.strip_prefix(&JOIN_MAGIC) else {
        return Err(Violation::new(RefusalReason::Malformed, "it is not a request to join"));
    };
    Ok(Some(PendingJoin { token: authority::hash(secret), send, receive }))
}

fn certified_peer(connection: &Connection) -> Option<(HostId, Hash)> {
    let identity = connection.peer_identity()?;
    let chain = identity.downcast::<Vec<CertificateDer<'static>>>().ok()?;
    peer_identity(chain.first()?)
}

/// Returns whether a handshake ended because the peer abandoned it.
fn has_given_up(error: &ConnectionError) -> bool {
    matches!(error, ConnectionError::ConnectionClosed(close)
        if close.error_code == TransportErrorCode::APPLICATION_ERROR)
}

async fn reply(send: &mut SendStream, answer: &Answer) {
    let bytes = match answer.encode() {
        Ok(bytes) => bytes,
        Err(error) => return tracing::warn!(%error, "an answer to a peer could not be encoded"),
    };
    if send.write_all(&bytes).await.is_ok() {
        let _ = send.finish(); // the caller may have given up
    }
}

/// Reads the header and encoded body of a call. Returns `None` if the calling node gave up.
async fn read_envelope(
    stream: &mut RecvStream,
    progress: &Progress,
) -> Result<Option<Vec<u8>>, Violation> {
    let mut head = [0; HEAD_BYTES];
    if !timeout(timers::STALL_TIMEOUT, read_exact(stream, &mut head)).await.unwrap_or(Ok(false))? {
        return Ok(None);
    }
    let (kind, length) = codec::read_head(&head)?;
    if kind != Kind::Call {
        return Err(CodecError::Kind(kind as u8).into());
    }
    // Memory for a call grows as it arrives, regardless of the length that it claims.
    let mut bytes = head.to_vec();
    while bytes.len() < HEAD_BYTES + length {
        let piece = stream.read_chunk(HEAD_BYTES + length - bytes.len(), true);
        let Ok(Ok(piece)) = timeout(timers::STALL_TIMEOUT, piece).await else { return Ok(None) };
        bytes.extend_from_slice(&piece.ok_or(CodecError::Short)?.bytes);
        progress.advance();
    }
    Ok(Some(bytes))
}

/// Fills `buffer` from `stream`. Returns `false` if the peer gave up; a stream that ends early is a
/// protocol violation.
async fn read_exact(stream: &mut RecvStream, buffer: &mut [u8]) -> Result<bool, Violation> {
    match stream.read_exact(buffer).await {
        Ok(()) => Ok(true),
        Err(ReadExactError::FinishedEarly(_)) => Err(CodecError::Short.into()),
        Err(ReadExactError::ReadError(_)) => Ok(false),
    }
}

#[cfg(test)]
mod tests {
    use quinn::ConnectionClose;

    use super::*;

    #[test]
    fn a_peer_that_gives_up_a_handshake_is_not_counted_as_refused() {
        let closed = |error_code| {
            let reason = Bytes::new();
            ConnectionError::ConnectionClosed(ConnectionClose {
                error_code,
                frame_type: None,
                reason,
            })
        };
        assert!(has_given_up(&closed(TransportErrorCode::APPLICATION_ERROR)));
        assert!(
            !has_given_up(&closed(TransportErrorCode::crypto(48))),
            "it does not trust this node"
        );
        assert!(!has_given_up(&ConnectionError::TimedOut));
    }
}
