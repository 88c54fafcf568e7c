//! Measures ICMP echoes, and the time to connect to the SMTP port.
//!
//! The echoes use ICMP datagram sockets, which need no privileges if the system allows them for the
//! process's group. The kernel sets the identifier and the checksum.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use mxfleet_base::system::source_address::connect;
use mxfleet_delivery::client::Grade;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::UdpSocket;
use tokio::time::timeout_at;

use super::report::{Details, Finding, format_ms};

/// The number of ICMP echo requests in one test.
const ECHOES: u16 = 5;
/// The interval between two echo requests.
const INTERVAL: Duration = Duration::from_millis(200);
/// How long to wait for replies after the last echo request.
const LAST_WAIT: Duration = Duration::from_secs(1);
/// The time limit for connecting to the SMTP port.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
/// The ICMP type of an echo request (RFC 792; RFC 4443 for IPv6).
const REQUEST_V4: u8 = 8;
const REQUEST_V6: u8 = 128;
/// The size of an ICMP echo header: type, code, checksum, identifier and sequence number.
const HEADER_BYTES: usize = 8;
const PAYLOAD_BYTES: usize = 24;

/// Measures ICMP echoes and the time to connect to `address`, concurrently. `from` is the source
/// address that deliveries use.
pub(super) async fn ping(from: Option<IpAddr>, address: SocketAddr) -> Vec<Finding> {
    let (echoes, port) = tokio::join!(echo(from, address.ip()), measure_connect(from, address));
    vec![echoes, port]
}

/// Measures the time to open a TCP connection to `address`.
pub(super) async fn measure_connect(from: Option<IpAddr>, address: SocketAddr) -> Finding {
    let begun = Instant::now();
    let connected = tokio::time::timeout(CONNECT_TIMEOUT, connect(from, address)).await;
    let took = begun.elapsed();
    match connected {
        Ok(Ok(_)) => {
            let text = format!("connected in {}", format_ms(took));
            Finding::new(Details::Port { time: Some(took) }, Some(Grade::Good), &text)
        }
        Ok(Err(error)) => {
            Finding::new(Details::Port { time: None }, Some(Grade::Bad), &error.to_string())
        }
        Err(_) => {
            let text = format!("timed out after {} seconds", CONNECT_TIMEOUT.as_secs());
            Finding::new(Details::Port { time: None }, Some(Grade::Bad), &text)
        }
    }
}

async fn echo(from: Option<IpAddr>, ip: IpAddr) -> Finding {
    let ip = ip.to_canonical();
    let times = match open(from, ip) {
        Ok(socket) => send_echoes(&socket, ip).await,
        Err(error) => {
            let nothing = Details::Echo { sent: 0, received: 0, min: None, avg: None, max: None };
            let text = match error.kind() {
                io::ErrorKind::PermissionDenied => {
                    "not tested: our server is not permitted to send pings".to_owned()
                }
                _ => format!("cannot send an ICMP echo: {error}"),
            };
            return Finding::new(nothing, None, &text);
        }
    };
    summarize_echoes(&times)
}

fn summarize_echoes(times: &[Duration]) -> Finding {
    let received = u32::try_from(times.len()).unwrap_or(u32::MAX);
    let sum: Duration = times.iter().sum();
    let (min, max) = (times.iter().min().copied(), times.iter().max().copied());
    let avg = sum.checked_div(received);
    let details = Details::Echo { sent: u32::from(ECHOES), received, min, avg, max };
    let (Some(min), Some(avg), Some(max)) = (min, avg, max) else {
        let text = format!("no reply to {ECHOES} echoes; some networks block them");
        return Finding::new(details, Some(Grade::Fair), &text);
    };
    let all = received == u32::from(ECHOES);
    let grade = if all { Grade::Good } else { Grade::Fair };
    let [min, avg, max] = [min, avg, max].map(format_ms);
    let text = format!("{received} of {ECHOES} replies in {min} to {max}, average {avg}");
    Finding::new(details, Some(grade), &text)
}

fn open(from: Option<IpAddr>, ip: IpAddr) -> io::Result<UdpSocket> {
    let (domain, protocol) = match ip {
        IpAddr::V4(_) => (Domain::IPV4, Protocol::ICMPV4),
        IpAddr::V6(_) => (Domain::IPV6, Protocol::ICMPV6),
    };
    let socket = Socket::new(domain, Type::DGRAM.nonblocking(), Some(protocol))?;
    if let Some(from) = from {
        socket.bind(&SocketAddr::new(from, 0).into())?;
    }
    // Connecting the socket makes it receive replies only from `ip`.
    socket.connect(&SocketAddr::new(ip, 0).into())?;
    UdpSocket::from_std(socket.into())
}

/// Send all echo requests. Returns the round-trip times of the replies.
async fn send_echoes(socket: &UdpSocket, ip: IpAddr) -> Vec<Duration> {
    let mut sent: Vec<Instant> = Vec::new();
    let mut times: Vec<Option<Duration>> = vec![None; usize::from(ECHOES)];
    for sequence in 0..ECHOES {
        // A request that cannot be sent counts as lost.
        let _ = socket.send(&request(ip, sequence)).await;
        sent.push(Instant::now());
        let is_last = sequence + 1 == ECHOES;
        let until = Instant::now() + if is_last { LAST_WAIT } else { INTERVAL };
        while times.iter().any(Option::is_none) || !is_last {
            let mut answer = [0; HEADER_BYTES + PAYLOAD_BYTES];
            match timeout_at(until.into(), socket.recv(&mut answer)).await {
                Ok(Ok(bytes)) => {
                    let place = sequence_of(&answer[..bytes]).map(usize::from);
                    if let Some(place) = place
                        && let (Some(at), Some(time)) = (sent.get(place), times.get_mut(place))
                    {
                        time.get_or_insert_with(|| at.elapsed());
                    }
                }
                // A receive error does not end the wait early, because a router may report an error
                // for each request.
                Ok(Err(_)) if Instant::now() >= until => break,
                Ok(Err(_)) => tokio::time::sleep(Duration::from_millis(1)).await,
                Err(_) => break,
            }
        }
    }
    times.into_iter().flatten().collect()
}

fn request(ip: IpAddr, sequence: u16) -> [u8; HEADER_BYTES + PAYLOAD_BYTES] {
    let mut request = [0; HEADER_BYTES + PAYLOAD_BYTES];
    request[0] = if ip.is_ipv4() { REQUEST_V4 } else { REQUEST_V6 };
    request[6..HEADER_BYTES].copy_from_slice(&sequence.to_be_bytes());
    request
}

fn sequence_of(answer: &[u8]) -> Option<u16> {
    let bytes = answer.get(6..HEADER_BYTES)?;
    bytes.try_into().ok().map(u16::from_be_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loss_and_times_are_reported() {
        let all = summarize_echoes(&[100, 200, 300, 400, 1500].map(Duration::from_micros));
        assert_eq!(all.grade, Some(Grade::Good));
        assert_eq!(all.text, "5 of 5 replies in 0.10 ms to 1.50 ms, average 0.50 ms");
        let details = Details::Echo {
            sent: 5,
            received: 5,
            min: Some(Duration::from_micros(100)),
            avg: Some(Duration::from_micros(500)),
            max: Some(Duration::from_micros(1500)),
        };
        assert_eq!(all.details, details);
        assert_eq!(summarize_echoes(&[2_000].map(Duration::from_micros)).grade, Some(Grade::Fair));
        let none = summarize_echoes(&[]);
        assert_eq!((none.grade, none.text.contains("no reply to 5")), (Some(Grade::Fair), true));
    }

    #[test]
    fn an_echo_has_a_sequence_number() {
        for (ip, kind) in [("192.0.2.1", 8), ("2001:db8::1", 128)] {
            let request = request(ip.parse().unwrap(), 0x0102);
            assert_eq!((request[0], &request[6..8]), (kind, [1, 2].as_slice()));
            assert_eq!(sequence_of(&request), Some(0x0102));
        }
        assert_eq!(sequence_of(&[0; 7]), None);
    }
}
