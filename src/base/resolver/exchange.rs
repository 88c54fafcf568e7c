//! Sends one query to one name server: over UDP, and over TCP if the answer is truncated or
//! missing.

use std::io;
use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::time::Duration;

use hickory_proto::op::{Edns, Message, Query, ResponseCode};
use rustix::net::{RecvFlags, recv};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, Interest};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

use super::name;
use super::wire::{self, Response, ResponseParseError};

/// The time limit for repeating a truncated query over TCP, which some networks block. After a
/// timeout, a larger answer is requested over UDP.
const TCP_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest answer over UDP that we request if TCP does not work.
const UDP_BYTES_MAX: u16 = 4096;
/// The mask of the TC flag in the third byte of a DNS message (RFC 1035 section 4.1.1).
const TRUNCATED: u8 = 0b10;

/// Why a query to one name server produced no usable answer.
#[derive(Debug, thiserror::Error)]
pub(super) enum ExchangeError {
    /// The name server cannot be reached, or does not reply.
    #[error("{0}")]
    Unreachable(#[from] io::Error),
    /// The name server replies with an error, or with something that does not answer the question.
    #[error("{0}")]
    Unusable(String),
    /// The answer is too large, as it would be from any other name server.
    #[error("{}", ResponseParseError::TooLarge)]
    TooLarge,
}

impl From<ResponseParseError> for ExchangeError {
    fn from(flaw: ResponseParseError) -> Self {
        match flaw {
            ResponseParseError::Invalid => Self::Unusable(flaw.to_string()),
            ResponseParseError::TooLarge => Self::TooLarge,
        }
    }
}

/// Queries a name server over TCP, for when it does not answer over UDP. The caller must set the
/// timeout.
pub(super) async fn ask_over_tcp(
    server: SocketAddr,
    query: Query,
) -> Result<Response, ExchangeError> {
    check_response(over_tcp(server, &query).await?)
}

/// Queries a name server over UDP, and over TCP if the answer is truncated. The caller must set the
/// timeout.
pub(super) async fn ask(server: SocketAddr, query: Query) -> Result<Response, ExchangeError> {
    if let Some(answer) = over_udp(server, &query, None).await? {
        return check_response(answer);
    }
    let late = |_| Err(io::Error::from(io::ErrorKind::TimedOut).into());
    match timeout(TCP_TIMEOUT, over_tcp(server, &query)).await.unwrap_or_else(late) {
        Ok(answer) => check_response(answer),
        Err(ExchangeError::TooLarge) => Err(ExchangeError::TooLarge),
        Err(fault) => {
            let answer = over_udp(server, &query, Some(UDP_BYTES_MAX)).await?;
            answer.map_or(Err(fault), check_response)
        }
    }
}

/// Returns the response if it is final, or an error if the next name server must be tried. The
/// rules are those of glibc.
fn check_response(answer: Response) -> Result<Response, ExchangeError> {
    match answer.code {
        // This response is a referral from a server that does not resolve names for us.
        ResponseCode::NoError if answer.answers.is_empty() && !answer.is_competent => {
            Err(ExchangeError::Unusable("it does not answer recursive queries".to_owned()))
        }
        ResponseCode::NoError | ResponseCode::NXDomain => Ok(answer),
        ResponseCode::ServFail => {
            Err(ExchangeError::Unusable("server failure (SERVFAIL)".to_owned()))
        }
        ResponseCode::Refused => Err(ExchangeError::Unusable("query refused (REFUSED)".to_owned())),
        other => Err(ExchangeError::Unusable(other.to_string())),
    }
}

fn encode_query(
    query: &Query,
    udp_bytes_max: Option<u16>,
) -> Result<(Message, Vec<u8>), ExchangeError> {
    let mut message = Message::query();
    message.metadata.recursion_desired = true;
    message.add_query(query.clone());
    if let Some(bytes) = udp_bytes_max {
        let mut edns = Edns::new();
        edns.set_max_payload(bytes);
        message.set_edns(edns);
    }
    let bytes = message.to_vec().map_err(|error| ExchangeError::Unusable(error.to_string()))?;
    Ok((message, bytes))
}

/// Sends a query over UDP. Returns `None` if the answer is truncated.
async fn over_udp(
    server: SocketAddr,
    query: &Query,
    udp_bytes_max: Option<u16>,
) -> Result<Option<Response>, ExchangeError> {
    let (asked, bytes) = encode_query(query, udp_bytes_max)?;
    let any = if server.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
    // A new port for each question makes forged answers unlikely.
    let socket = UdpSocket::bind(any).await?;
    socket.connect(server).await?;
    socket.send(&bytes).await?;
    loop {
        // A closed port is reported as an error of the socket.
        let events = Interest::READABLE | Interest::ERROR;
        let bytes = socket.async_io(events, || receive(&socket)).await?;
        // Late answers to other questions, and forged ones, have another ID.
        if bytes.starts_with(&asked.id.to_be_bytes()) {
            // A truncated answer may end in the middle of a record, so it is not parsed.
            let is_truncated = bytes.len() > wire::BYTES_MAX
                || bytes.get(2).is_some_and(|flags| flags & TRUNCATED != 0);
            return if is_truncated { Ok(None) } else { parse(&bytes, query).map(Some) };
        }
    }
}

/// Receives a datagram on the stack, so that a query holds no large buffer while it waits.
fn receive(socket: &UdpSocket) -> io::Result<Vec<u8>> {
    // Some servers send more than was requested. The extra byte reveals a datagram that did not fit.
    #[expect(clippy::large_stack_arrays, reason = "it is not initialized, and not in a future")]
    let mut room = [MaybeUninit::uninit(); wire::BYTES_MAX + 1];
    let ((received, _), _) = recv(socket, &mut room, RecvFlags::empty())?;
    Ok(received.to_vec())
}

async fn over_tcp(server: SocketAddr, query: &Query) -> Result<Response, ExchangeError> {
    let (_, bytes) = encode_query(query, None)?;
    let mut stream = TcpStream::connect(server).await?;
    let length = u16::try_from(bytes.len()).unwrap_or(u16::MAX);
    stream.write_all(&[&length.to_be_bytes(), &bytes[..]].concat()).await?;
    let length = usize::from(stream.read_u16().await?);
    if length > wire::BYTES_MAX {
        return Err(ExchangeError::TooLarge);
    }
    let mut answer = vec![0; length];
    stream.read_exact(&mut answer).await?;
    parse(&answer, query)
}

fn parse(bytes: &[u8], query: &Query) -> Result<Response, ExchangeError> {
    let answer = wire::parse(bytes)?;
    let asked = (name::to_text(query.name()), query.query_type());
    let is_ours = answer.question.as_ref().is_none_or(|question| *question == asked);
    if is_ours { Ok(answer) } else { Err(ResponseParseError::Invalid.into()) }
}
