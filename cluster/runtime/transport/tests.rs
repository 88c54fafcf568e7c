//! Peers that violate the protocol, over real sockets.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use mxfleet_state::HostId;
use mxfleet_util::codec::{BODY_BYTES_MAX, HEAD_BYTES, Kind};
use mxfleet_util::{UnixTime, codec};
use quinn::{ClientConfig, Connection, ConnectionError, Endpoint};
use rustls::pki_types::PrivateKeyDer;
use tokio::net::UdpSocket;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::serve::{HANDSHAKES_MAX, PENDING_JOINS_MAX};
use super::tls::{self, Credentials};
use super::wire::{Ask, Hello, Topic};
use super::*;
use crate::identity::authority::{self, Authority, node_name};
use crate::raft::Vote;
use crate::raft::formats::VoteRequest;

const FLEET: u128 = 7;
const TIMEOUT: Duration = Duration::from_secs(30);

/// Certificates are checked against the system's clock.
fn now() -> UnixTime {
    #[expect(clippy::disallowed_methods, reason = "rustls asks the system, too")]
    let now = std::time::SystemTime::now();
    UnixTime::EPOCH + now.duration_since(std::time::UNIX_EPOCH).unwrap()
}

/// Answers `Done`, but hangs at `Differs`. Node 9 was removed, node 8 has another key, node 7 is
/// unknown; 127.0.0.2 is a host; one token is good.
#[derive(Debug)]
struct Stub;

const GOOD_TOKEN: [u8; 32] = [3; 32];

impl Roster for Stub {
    fn peer_membership(&self, node: HostId, _key: &Hash) -> PeerMembership {
        match node {
            9 => PeerMembership::Removed,
            8 => PeerMembership::OtherKey,
            7 => PeerMembership::Unknown,
            _ => PeerMembership::Member,
        }
    }
}

impl Handler for Stub {
    fn confirm_membership(&self, _node: HostId, _key: Hash) -> BoxFuture<'_, PeerMembership> {
        Box::pin(async { PeerMembership::Unknown })
    }

    fn is_host_address(&self, address: IpAddr) -> bool {
        address == IpAddr::from([127, 0, 0, 2])
    }

    fn answer(&self, _from: HostId, call: Call, _rest: IncomingPayload) -> BoxFuture<'_, Answer> {
        match call.ask {
            Ask::Differs => Box::pin(std::future::pending()),
            _ => Box::pin(async { Answer::Done }),
        }
    }

    fn token_is_good(&self, hash: &Hash) -> bool {
        *hash == authority::hash(&GOOD_TOKEN)
    }

    fn join(&self, _joining: JoinRequest) -> BoxFuture<'_, Answer> {
        Box::pin(async { Answer::Refused("this is a test".to_owned()) })
    }
}

/// Reports whether it could read the data after a call to its end.
#[derive(Debug)]
struct Reader(mpsc::UnboundedSender<bool>);

impl Handler for Reader {
    fn confirm_membership(&self, node: HostId, key: Hash) -> BoxFuture<'_, PeerMembership> {
        Stub.confirm_membership(node, key)
    }

    fn is_host_address(&self, address: IpAddr) -> bool {
        Stub.is_host_address(address)
    }

    fn answer(
        &self,
        _from: HostId,
        _call: Call,
        mut rest: IncomingPayload,
    ) -> BoxFuture<'_, Answer> {
        Box::pin(async move {
            let end = loop {
                match rest.next().await {
                    Ok(Some(_)) => {}
                    end => break end,
                }
            };
            self.0.send(end.is_ok()).unwrap();
            Answer::Done
        })
    }

    fn token_is_good(&self, hash: &Hash) -> bool {
        Stub.token_is_good(hash)
    }

    fn join(&self, joining: JoinRequest) -> BoxFuture<'_, Answer> {
        Stub.join(joining)
    }
}

fn credentials(authority: &Authority, node: HostId) -> Arc<Credentials> {
    let key = authority::new_key().unwrap();
    let certificate =
        authority.sign(&authority::signing_request(&key).unwrap(), node, now()).unwrap();
    let key = PrivateKeyDer::from(key);
    Credentials::new(authority.certificate().clone(), certificate, key).unwrap()
}

fn endpoint(authority: &Authority, node: HostId) -> QuicEndpoint {
    let config = EndpointConfig {
        node,
        listen: (Ipv4Addr::LOCALHOST, 0).into(),
        advertise: None,
        resolver: no_resolver(),
        segmentation_offload: true,
    };
    QuicEndpoint::bind(config, &credentials(authority, node), Arc::new(Stub)).unwrap()
}

impl QuicEndpoint {
    async fn ask(
        &self,
        to: HostId,
        at: &str,
        call: Vec<u8>,
        tail: OutgoingPayload,
    ) -> Result<Answer, CallError> {
        self.call(to, at, call, tail, &Progress::default()).await
    }
}

/// Node 1 of a fleet, serving.
struct Served {
    authority: Authority,
    endpoint: Arc<QuicEndpoint>,
    address: SocketAddr,
}

impl Served {
    fn begin() -> Self {
        let authority = Authority::create(FLEET, now()).unwrap();
        let endpoint = Arc::new(endpoint(&authority, 1));
        let address = endpoint.local_address();
        let serving = Arc::clone(&endpoint);
        tokio::spawn(async move { serving.serve(FLEET, Arc::new(Stub)).await });
        Self { authority, endpoint, address }
    }

    fn counts(&self) -> BTreeMap<&'static str, u64> {
        self.endpoint.refusals().counts().filter(|(_, count)| *count > 0).collect()
    }

    /// Wait until exactly these refusals were counted.
    async fn refused(&self, expected: &[(&'static str, u64)]) {
        let expected = expected.iter().copied().collect();
        let arrived = async {
            while self.counts() != expected {
                sleep(Duration::from_millis(10)).await;
            }
        };
        let in_time = timeout(TIMEOUT, arrived).await.is_ok();
        assert!(in_time, "{:?}, not {expected:?}", self.counts());
    }

    async fn connect(&self, node: HostId) -> Connection {
        let client = credentials(&self.authority, node).client_config(Arc::new(Stub)).unwrap();
        connect(self.address, Ipv4Addr::LOCALHOST, ClientConfig::new(Arc::new(client)))
            .await
            .unwrap()
    }
}

async fn connect(
    to: SocketAddr,
    from: Ipv4Addr,
    config: ClientConfig,
) -> Result<Connection, ConnectionError> {
    let endpoint = Endpoint::client((from, 0).into()).unwrap();
    endpoint.connect_with(config, to, &node_name(1)).unwrap().await
}

fn call(ask: Ask) -> Call {
    Call { fleet: FLEET, from: 2, to: 1, ask }
}

/// Send `bytes` as a call of node 2, and return the answer, if any.
async fn send(served: &Served, bytes: &[u8]) -> Option<Answer> {
    let connection = served.connect(2).await;
    let hello = Hello { process: 1, uptime_ms: 0, advertised: String::new(), peers: Vec::new() };
    let (mut send, mut receive) = connection.open_bi().await.unwrap();
    send.write_all(&codec::encode(Kind::Hello, &hello).unwrap()).await.unwrap();
    send.finish().unwrap();
    receive.read_to_end(1000).await.unwrap();
    let (mut send, receive) = connection.open_bi().await.unwrap();
    send.write_all(bytes).await.unwrap();
    send.finish().unwrap();
    let answer = Progress::default().read_answer(receive).await.ok()?;
    Some(Answer::decode(&answer).unwrap())
}

#[tokio::test]
async fn invalid_calls_are_refused_and_counted_by_reason() {
    let served = Served::begin();
    let good = call(Ask::Members).encode().unwrap();
    assert!(matches!(send(&served, &good).await, Some(Answer::Done)));
    let with = |at: usize, size: &[u8]| {
        let mut bytes = good.clone();
        bytes[at..at + size.len()].copy_from_slice(size);
        bytes
    };
    let too_large = u32::try_from(BODY_BYTES_MAX + 1).unwrap().to_be_bytes();
    let other = |fleet, from, to| Call { fleet, from, to, ask: Ask::Members }.encode().unwrap();
    let vote = |of| Ask::Vote(VoteRequest { vote: Vote::new(4, of), last_log_id: None });
    assert!(matches!(send(&served, &call(vote(2)).encode().unwrap()).await, Some(Answer::Done)));
    let bad = [
        (with(8, &[0, 0, 200, 0]), "length"),
        (with(8, &too_large), "length"),
        (good[..good.len() - 1].to_vec(), "length"),
        (Vec::new(), "length"),
        (with(4, &[9]), "version"),
        ([good.as_slice(), b"x"].concat(), "trailing"),
        (b"GET / HTTP/1.1\r\nHost: x\r\n\r\n".to_vec(), "malformed"),
        (with(HEAD_BYTES, &[77]), "malformed"),
        (other(8, 2, 1), "fleet"),
        (other(FLEET, 3, 1), "identity"),
        (other(FLEET, 2, 3), "identity"),
        (call(vote(3)).encode().unwrap(), "identity"),
    ];
    let mut expected = BTreeMap::new();
    for (bytes, reason) in bad {
        assert!(send(&served, &bytes).await.is_none(), "{reason} was answered");
        *expected.entry(reason).or_insert(0) += 1;
    }
    served.refused(&expected.into_iter().collect::<Vec<_>>()).await;
}

fn new_host() -> mxfleet_state::hosts::NewHost {
    mxfleet_state::hosts::NewHost {
        name: "mx2".to_owned(),
        address: "192.0.2.1:1".to_owned(),
        version: String::new(),
        key: [0; 32],
        protocol_version: 1,
    }
}

#[tokio::test]
async fn peers_that_are_not_hosts_are_refused_and_removed_hosts_are_notified() {
    let served = Served::begin();
    for (node, code) in [(9, 2_u32), (8, 1), (7, 1)] {
        let peer = served.connect(node).await;
        let ConnectionError::ApplicationClosed(close) = peer.closed().await else {
            panic!("node {node} was not refused");
        };
        assert_eq!(close.error_code, quinn::VarInt::from_u32(code), "node {node}");
    }

    let fingerprint = authority::hash(served.authority.certificate());
    let anonymous = tls::anonymous_client_config(fingerprint, tls::NODE_PROTOCOL).unwrap();
    let anonymous = ClientConfig::new(Arc::new(anonymous));
    let anonymous = connect(served.address, Ipv4Addr::LOCALHOST, anonymous).await.unwrap();
    anonymous.closed().await;

    let joined =
        join(served.address.into(), no_resolver(), fingerprint, &[1; 32], &new_host(), &[]).await;
    assert!(matches!(joined, Err(JoinError::Refused(_))), "{joined:?}");
    let expected =
        [("certificate", 1), ("identity", 1), ("removed", 1), ("token", 1), ("unknown", 1)];
    served.refused(&expected).await;
}

#[tokio::test]
async fn a_server_must_be_the_host_that_was_called() {
    let served = Served::begin();
    for (called, shown, is_host) in
        [(9, 9, false), (8, 8, false), (7, 7, false), (2, 3, false), (2, 2, true)]
    {
        // Each server has a valid certificate of the CA, but only its key counts.
        let server = endpoint(&served.authority, shown);
        let address = server.local_address().to_string();
        let serving = tokio::spawn(async move { server.serve(FLEET, Arc::new(Stub)).await });
        let ask = Call { fleet: FLEET, from: 1, to: called, ask: Ask::Members }.encode().unwrap();
        let answer = served.endpoint.ask(called, &address, ask, OutgoingPayload::Nothing).await;
        match answer {
            Ok(Answer::Done) => assert!(is_host, "node {called} was accepted"),
            Err(CallError::Unreachable(_)) => assert!(!is_host, "node {called} was refused"),
            other => panic!("node {called}: {other:?}"),
        }
        serving.abort();
    }
}

#[tokio::test]
async fn data_of_a_cancelled_call_does_not_look_complete() {
    let served = Served::begin();
    let server = endpoint(&served.authority, 2);
    let address = server.local_address().to_string();
    let (ends, mut ended) = mpsc::unbounded_channel();
    tokio::spawn(async move { server.serve(FLEET, Arc::new(Reader(ends))).await });
    let call = || {
        let ask = Ask::Peer { topic: Topic::COPIES, body: Vec::new() };
        Call { fleet: FLEET, from: 1, to: 2, ask }.encode().unwrap()
    };
    for is_complete in [true, false] {
        let (pieces, tail) = mpsc::channel(1);
        pieces.send(Bytes::from_static(b"the first part")).await.unwrap();
        let pieces = (!is_complete).then_some(pieces);
        let call = served.endpoint.ask(2, &address, call(), OutgoingPayload::Pieces(tail));
        let answer = timeout(Duration::from_secs(1), call).await;
        assert_eq!(answer.is_ok(), is_complete);
        drop(pieces);
        assert_eq!(timeout(TIMEOUT, ended.recv()).await.unwrap(), Some(is_complete));
    }
    // The caller may pause for longer than a call may take, because it waits for a client.
    let (pieces, tail) = mpsc::channel(1);
    let pause = async move {
        sleep(Duration::from_secs(6)).await;
        drop(pieces);
    };
    let call = served.endpoint.ask(2, &address, call(), OutgoingPayload::Pieces(tail));
    assert!(tokio::join!(call, pause).0.is_ok());
    assert_eq!(timeout(TIMEOUT, ended.recv()).await.unwrap(), Some(true));
}

#[tokio::test]
async fn idle_connections_of_strangers_do_not_prevent_joins() {
    let served = Served::begin();
    let fingerprint = authority::hash(served.authority.certificate());
    let mut held = Vec::new();
    for _ in 0..PENDING_JOINS_MAX + 5 {
        let config = ClientConfig::new(Arc::new(tls::join_client_config(fingerprint).unwrap()));
        let endpoint = Endpoint::client((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let connecting = endpoint.connect_with(config, served.address, authority::FLEET_NAME);
        let connection = connecting.unwrap().await.unwrap();
        let (mut send, receive) = connection.open_bi().await.unwrap();
        send.write_all(b"x").await.unwrap();
        held.push((connection, send, receive));
    }
    // This is the handler's answer, so the token was accepted.
    let joined =
        join(served.address.into(), no_resolver(), fingerprint, &GOOD_TOKEN, &new_host(), &[])
            .await;
    assert!(
        matches!(&joined, Err(JoinError::Refused(why)) if why == "this is a test"),
        "{joined:?}"
    );
    assert!(held[0].0.close_reason().is_some(), "the oldest connection was displaced");
}

/// A proxy that forwards packets to `to`, but from there only those that `passes` accepts.
async fn proxy(to: SocketAddr, passes: impl Fn(&[u8]) -> bool + Send + 'static) -> SocketAddr {
    let outside = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let address = outside.local_addr().unwrap();
    tokio::spawn(async move {
        let inside = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let (mut request, mut reply) = ([0; 2048], [0; 2048]);
        let mut client = address;
        loop {
            tokio::select! {
                got = outside.recv_from(&mut request) => {
                    let (size, from) = got.unwrap();
                    client = from;
                    inside.send_to(&request[..size], to).await.unwrap();
                }
                got = inside.recv_from(&mut reply) => {
                    let size = got.unwrap().0;
                    if passes(&reply[..size]) {
                        outside.send_to(&reply[..size], client).await.unwrap();
                    }
                }
            }
        }
    });
    address
}

#[tokio::test]
async fn a_second_process_of_a_host_is_refused_while_the_first_one_answers() {
    let served = Served::begin();
    let is_down = Arc::new(AtomicBool::new(false));
    let passes = Arc::clone(&is_down);
    let relayed = proxy(served.address, move |_| !passes.load(Ordering::Relaxed)).await.to_string();
    let direct = served.address.to_string();
    let original = endpoint(&served.authority, 2);
    original.greet(1, &relayed).await.unwrap();
    sleep(Duration::from_secs(1)).await; // the clones are clearly younger

    let clone = endpoint(&served.authority, 2);
    let ask = || call(Ask::Members).encode().unwrap();
    clone.ask(1, &direct, ask(), OutgoingPayload::Nothing).await.unwrap_err();
    assert!(matches!(clone.expulsion(), Some(Expulsion::CloneOf(_))));
    original.ask(1, &relayed, ask(), OutgoingPayload::Nothing).await.unwrap();
    served.refused(&[("clone", 1)]).await;

    // While the original is cut off, another process looks like a restart.
    is_down.store(true, Ordering::Relaxed);
    let clone = endpoint(&served.authority, 2);
    clone.ask(1, &direct, ask(), OutgoingPayload::Nothing).await.unwrap();
    served.refused(&[("clone", 1)]).await;

    let returns =
        async { while original.ask(1, &direct, ask(), OutgoingPayload::Nothing).await.is_err() {} };
    timeout(TIMEOUT, returns).await.unwrap();
    assert!(matches!(timeout(TIMEOUT, clone.expelled()).await, Ok(Expulsion::CloneOf(_))));
    assert_eq!(original.expulsion(), None);
    served.refused(&[("clone", 2)]).await;
}

#[tokio::test]
async fn of_two_processes_that_take_turns_the_younger_one_is_refused() {
    let served = Served::begin();
    let turn = Arc::new(AtomicUsize::new(0));
    let mut processes = Vec::new();
    for own in 0..2 {
        let turn = Arc::clone(&turn);
        let line = proxy(served.address, move |_| turn.load(Ordering::Relaxed) == own).await;
        processes.push((endpoint(&served.authority, 2), line.to_string()));
        sleep(Duration::from_secs(1)).await; // the next one is clearly younger
    }
    for next in [1, 0, 1] {
        turn.store(next, Ordering::Relaxed);
        let (process, line) = &processes[next];
        let ask =
            || process.ask(1, line, call(Ask::Members).encode().unwrap(), OutgoingPayload::Nothing);
        let ends = async { while ask().await.is_err() && process.expulsion().is_none() {} };
        timeout(TIMEOUT, ends).await.unwrap();
    }
    assert_eq!(processes[0].0.expulsion(), None);
    assert!(matches!(processes[1].0.expulsion(), Some(Expulsion::CloneOf(_))));
}

#[tokio::test]
async fn a_silent_peer_is_noticed_before_its_connection_times_out() {
    let served = Served::begin();
    let client = endpoint(&served.authority, 2);
    let is_down = Arc::new(AtomicBool::new(false));
    let passes = Arc::clone(&is_down);
    let address = proxy(served.address, move |_| !passes.load(Ordering::Relaxed)).await;
    let (address, progress) = (address.to_string(), Progress::default());
    client.greet(1, &address).await.unwrap();
    let hangs = client.call(
        1,
        &address,
        call(Ask::Differs).encode().unwrap(),
        OutgoingPayload::Nothing,
        &progress,
    );
    tokio::select! {
        answer = progress.unless_stalled(|| Duration::from_secs(4), hangs) => assert!(answer.is_none()),
        () = client.wait_for_silence(1) => panic!("a peer that works on a call is not silent"),
    }
    is_down.store(true, Ordering::Relaxed);
    timeout(TIMEOUT, client.wait_for_silence(1)).await.unwrap();
    assert!(client.path_quality(1).is_some(), "the connection is still open");
}

#[tokio::test]
async fn incomplete_handshakes_are_bounded_and_do_not_keep_hosts_out() {
    let served = Served::begin();
    let is_retry = |packet: &[u8]| packet[0] & 0xf0 == 0xf0; // RFC 9000, 17.2.5
    let tarpit = proxy(served.address, is_retry).await; // no handshake completes
    let client = || {
        let client = credentials(&served.authority, 2).client_config(Arc::new(Stub)).unwrap();
        ClientConfig::new(Arc::new(client))
    };
    let endpoint = Endpoint::client((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    let flood = (0..2 * HANDSHAKES_MAX)
        .map(|_| endpoint.connect_with(client(), tarpit, &node_name(1)).unwrap());
    let flood: Vec<_> = flood.collect();
    let busy = async {
        while served.counts().get("busy").is_none_or(|count| *count < 10) {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(TIMEOUT, busy).await.unwrap();
    let host = connect(served.address, [127, 0, 0, 2].into(), client());
    let host = timeout(TIMEOUT, host).await.unwrap().unwrap();
    assert!(host.close_reason().is_none());
    let stranger = connect(served.address, Ipv4Addr::LOCALHOST, client());
    timeout(TIMEOUT, stranger).await.unwrap().unwrap();
    drop(flood);
}
