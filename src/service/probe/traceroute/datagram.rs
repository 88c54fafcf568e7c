//! Sends a UDP datagram with a hop limit, and reads the ICMP error that comes back.
//!
//! The kernel stores the replies of routers in the error queue of the socket (ip(7), `IP_RECVERR`),
//! which needs no privileges.

use std::io::{self, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsRawFd as _, RawFd};
use std::time::{Duration, Instant};

use mxfleet_base::system::source_address::unspecified_like;
use nix::cmsg_space;
use nix::libc::{
    SO_EE_ORIGIN_ICMP, SO_EE_ORIGIN_ICMP6, sock_extended_err, sockaddr_in, sockaddr_in6,
};
use nix::sys::socket::{
    ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, setsockopt, sockopt,
};
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::time::timeout;

/// The base of the UDP destination ports, which are usually closed. Each hop has its own port, as
/// in other traceroute programs.
const BASE_PORT: u16 = 33_433;
const PAYLOAD: [u8; 32] = [0; 32];

/// What the ICMP reply to a traceroute datagram means.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HopResult {
    /// A router on the path reports that the hop limit was reached.
    Passed,
    /// The destination reports that the port is closed, so the datagram has arrived.
    Reached,
    /// A router or the destination reports that the datagram cannot be forwarded, for the given
    /// reason.
    Refused(&'static str),
}

/// Sends a datagram to `to` with the hop limit `hops`. Returns the address that replied, the kind
/// of reply and the round-trip time, or `None` after a timeout.
pub(super) async fn send(
    from: Option<IpAddr>,
    to: IpAddr,
    hops: u8,
    within: Duration,
) -> io::Result<Option<(IpAddr, HopResult, Duration)>> {
    let socket = open(from, to, hops)?;
    let sent = Instant::now();
    socket.send(&PAYLOAD).await?;
    let answer = async {
        loop {
            socket.ready(Interest::ERROR).await?;
            match socket.try_io(Interest::ERROR, || read_error_queue(socket.as_raw_fd())) {
                Ok(Some((from, answer))) => return Ok((from, answer, sent.elapsed())),
                Ok(None) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
        }
    };
    timeout(within, answer).await.ok().transpose()
}

fn open(from: Option<IpAddr>, to: IpAddr, hops: u8) -> io::Result<UdpSocket> {
    let socket = std::net::UdpSocket::bind((from.unwrap_or(unspecified_like(to)), 0))?;
    socket.set_nonblocking(true)?;
    match to {
        IpAddr::V4(_) => {
            setsockopt(&socket, sockopt::Ipv4RecvErr, &true)?;
            setsockopt(&socket, sockopt::Ipv4Ttl, &i32::from(hops))?;
        }
        IpAddr::V6(_) => {
            setsockopt(&socket, sockopt::Ipv6RecvErr, &true)?;
            setsockopt(&socket, sockopt::Ipv6Ttl, &i32::from(hops))?;
        }
    }
    socket.connect(SocketAddr::new(to, BASE_PORT + u16::from(hops)))?;
    UdpSocket::from_std(socket)
}

/// Reads the next entry of the socket's error queue. Returns `None` unless it is an ICMP reply from
/// a router or the destination.
fn read_error_queue(socket: RawFd) -> io::Result<Option<(IpAddr, HopResult)>> {
    let (mut returned, mut control) =
        ([0; PAYLOAD.len()], cmsg_space!(sock_extended_err, sockaddr_in6));
    let mut place = [IoSliceMut::new(&mut returned)];
    let flags = MsgFlags::MSG_ERRQUEUE | MsgFlags::MSG_DONTWAIT;
    let message = recvmsg::<SockaddrStorage>(socket, &mut place, Some(&mut control), flags)?;
    for entry in message.cmsgs()? {
        let reply = match entry {
            ControlMessageOwned::Ipv4RecvErr(error, from) => {
                from.and_then(|from| classify_icmp_v4(&error).map(|answer| (ip_v4(from), answer)))
            }
            ControlMessageOwned::Ipv6RecvErr(error, from) => from.and_then(|from| {
                let ip = Ipv6Addr::from(from.sin6_addr.s6_addr);
                classify_icmp_v6(&error).map(|answer| (ip.into(), answer))
            }),
            _ => None,
        };
        if reply.is_some() {
            return Ok(reply);
        }
    }
    Ok(None)
}

fn ip_v4(from: sockaddr_in) -> IpAddr {
    Ipv4Addr::from(u32::from_be(from.sin_addr.s_addr)).into()
}

/// Interprets the type and code of an ICMP error (RFC 792, RFC 1812 section 5.2.7).
fn classify_icmp_v4(error: &sock_extended_err) -> Option<HopResult> {
    match (error.ee_origin, error.ee_type, error.ee_code) {
        (origin, _, _) if origin != SO_EE_ORIGIN_ICMP => None,
        (_, 11, 0) => Some(HopResult::Passed),
        (_, 3, 3) => Some(HopResult::Reached),
        (_, 3, 0 | 6 | 11) => Some(HopResult::Refused("no route to the network")),
        (_, 3, 1 | 7 | 12) => Some(HopResult::Refused("no route to the host")),
        (_, 3, 9 | 10 | 13) => Some(HopResult::Refused("blocked by a filter")),
        (_, 3, _) => Some(HopResult::Refused("unreachable from here")),
        _ => None,
    }
}

/// Interprets the type and code of an ICMPv6 error (RFC 4443 section 3).
fn classify_icmp_v6(error: &sock_extended_err) -> Option<HopResult> {
    match (error.ee_origin, error.ee_type, error.ee_code) {
        (origin, _, _) if origin != SO_EE_ORIGIN_ICMP6 => None,
        (_, 3, 0) => Some(HopResult::Passed),
        (_, 1, 4) => Some(HopResult::Reached),
        (_, 1, 0) => Some(HopResult::Refused("no route to the network")),
        (_, 1, 3) => Some(HopResult::Refused("no route to the host")),
        (_, 1, 1 | 5 | 6) => Some(HopResult::Refused("blocked by a filter")),
        (_, 1, _) => Some(HopResult::Refused("unreachable from here")),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(ee_origin: u8, ee_type: u8, ee_code: u8) -> sock_extended_err {
        sock_extended_err {
            ee_errno: 0,
            ee_origin,
            ee_type,
            ee_code,
            ee_pad: 0,
            ee_info: 0,
            ee_data: 0,
        }
    }

    #[test]
    fn replies_of_routers_are_interpreted() {
        assert_eq!(classify_icmp_v4(&error(SO_EE_ORIGIN_ICMP, 11, 0)), Some(HopResult::Passed));
        assert_eq!(classify_icmp_v4(&error(SO_EE_ORIGIN_ICMP, 3, 3)), Some(HopResult::Reached));
        assert_eq!(classify_icmp_v4(&error(SO_EE_ORIGIN_ICMP, 4, 0)), None);
        assert_eq!(classify_icmp_v4(&error(SO_EE_ORIGIN_ICMP6, 3, 3)), None);
        assert_eq!(classify_icmp_v6(&error(SO_EE_ORIGIN_ICMP6, 3, 0)), Some(HopResult::Passed));
        assert_eq!(classify_icmp_v6(&error(SO_EE_ORIGIN_ICMP6, 1, 4)), Some(HopResult::Reached));
        let forbidden = Some(HopResult::Refused("blocked by a filter"));
        assert_eq!(classify_icmp_v4(&error(SO_EE_ORIGIN_ICMP, 3, 13)), forbidden);
        assert_eq!(classify_icmp_v6(&error(SO_EE_ORIGIN_ICMP6, 1, 1)), forbidden);
    }

    #[tokio::test]
    async fn this_host_is_its_own_destination() {
        for ip in ["127.0.0.1", "::1"] {
            let ip: IpAddr = ip.parse().unwrap();
            let reply = send(None, ip, 9, Duration::from_secs(5)).await.unwrap().unwrap();
            assert_eq!((reply.0, reply.1), (ip, HopResult::Reached));
        }
    }
}
