//! The address that connections to mail servers come from (`mxfleet host set --outbound`).
//!
//! The kernel chooses the source address if the operator has set none of the server's address
//! family, or none that belongs to this machine, as behind NAT. The kernel also chooses if replies
//! might not reach the configured address: a public address is not used for a private server, nor a
//! private address for the Internet or on another interface.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use mxfleet_state::StateView;
use nix::ifaddrs::getifaddrs;
use nix::sys::socket::{SockaddrStorage, setsockopt, sockopt};
use tokio::net::{TcpSocket, TcpStream};

/// The part of the network in which an IP address is routable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Scope {
    Machine,
    Site,
    Internet,
}

/// Returns the configured source address for a connection to `to`, or `None` to let the kernel
/// choose.
pub fn source_for(view: &dyn StateView, to: SocketAddr) -> Option<IpAddr> {
    let state = view.state();
    let configured = state.hosts().get(view.node_id()?)?.outbound.configured();
    let fits = |from: &IpAddr| {
        from.is_ipv4() == to.is_ipv4()
            && scope(*from) == scope(to.ip())
            && effective_source(Some(*from), to).is_some()
            && (scope(*from) != Scope::Site || is_on_outgoing_interface(*from, to))
    };
    configured.iter().copied().find(fits)
}

/// Returns the source address that a connection to `to` would have, without sending a packet.
/// Returns `None` if `from` is not an address of this machine, or there is no route.
pub fn effective_source(from: Option<IpAddr>, to: SocketAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind((from.unwrap_or(unspecified_like(to.ip())), 0)).ok()?;
    socket.connect(to).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Returns the unspecified address (`0.0.0.0` or `::`) of the same family as `like`.
pub fn unspecified_like(like: IpAddr) -> IpAddr {
    if like.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() }
}

/// Opens a TCP connection with the source address `from`; with `None`, the kernel chooses.
///
/// # Errors
///
/// Fails if a socket cannot be created or bound to `from`, or if the server is unreachable or
/// refuses the connection.
pub async fn connect(from: Option<IpAddr>, to: SocketAddr) -> io::Result<TcpStream> {
    let Some(from) = from else { return TcpStream::connect(to).await };
    let socket = if to.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    // Without this option, `bind` would pick the port, and the connections to all servers would
    // share one range of ports.
    setsockopt(&socket, sockopt::IpBindAddressNoPort, &true)?;
    socket.bind((from, 0).into())?;
    socket.connect(to).await
}

fn scope(ip: IpAddr) -> Scope {
    match ip {
        _ if ip.is_loopback() => Scope::Machine,
        // VPNs use the range of carrier-grade NAT (RFC 6598).
        IpAddr::V4(v4) if v4.is_private() || matches!(v4.octets(), [100, 64..=127, ..]) => {
            Scope::Site
        }
        IpAddr::V6(v6) if v6.is_unique_local() => Scope::Site,
        IpAddr::V4(_) | IpAddr::V6(_) => Scope::Internet,
    }
}

/// Returns whether `from` belongs to the same interface as the source address that the kernel would
/// choose for `to`.
fn is_on_outgoing_interface(from: IpAddr, to: SocketAddr) -> bool {
    let ip_of = |address: &SockaddrStorage| {
        let v4 = address.as_sockaddr_in().map(|v4| IpAddr::from(v4.ip()));
        v4.or_else(|| address.as_sockaddr_in6().map(|v6| v6.ip().into()))
    };
    // If a sandbox hides the interfaces, nothing speaks against the operator's choice.
    let Ok(all) = getifaddrs().map(Vec::from_iter) else { return true };
    let interface = |ip: IpAddr| {
        let found = all.iter().find(|one| one.address.as_ref().and_then(ip_of) == Some(ip))?;
        // A secondary address of an interface may have a label such as `eth0:1`.
        found.interface_name.split(':').next()
    };
    interface(from).is_some_and(|own| effective_source(None, to).and_then(interface) == Some(own))
}
