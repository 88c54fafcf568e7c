//! The address that connections to mail servers come from (`mxfleet host set --outbound`).
//!
//! The kernel chooses if the operator has set no address of that family, or none of this machine,
//! as behind NAT. It also does if replies might not reach the address: a public one is not used for
//! a private server, nor a private one for the Internet or on another interface.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use mxfleet_cluster::Cluster;
use nix::ifaddrs::getifaddrs;
use nix::sys::socket::{SockaddrStorage, setsockopt, sockopt};
use tokio::net::{TcpSocket, TcpStream};

/// How far an address is valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Scope {
    Machine,
    Site,
    Internet,
}

/// The address from which this host connects to a server; `None` leaves it to the kernel.
pub fn source_for(cluster: &Cluster, to: SocketAddr) -> Option<IpAddr> {
    let view = cluster.view();
    let configured = view.hosts().get(cluster.node_id()?)?.outbound.configured();
    let fits = |from: &IpAddr| {
        from.is_ipv4() == to.is_ipv4()
            && scope(*from) == scope(to.ip())
            && routed_from(Some(*from), to).is_some()
            && (scope(*from) != Scope::Site || is_on_the_way(*from, to))
    };
    configured.iter().copied().find(fits)
}

/// The source address that a connection would have; `None` if `from` is not an address of this
/// machine, or there is no route. Nothing is sent.
pub fn routed_from(from: Option<IpAddr>, to: SocketAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind((from.unwrap_or(any(to.ip())), 0)).ok()?;
    socket.connect(to).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// The unspecified address of the same family.
pub fn any(like: IpAddr) -> IpAddr {
    if like.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() }
}

/// Open a connection from this address, or from the one that the kernel chooses.
pub async fn connect(from: Option<IpAddr>, to: SocketAddr) -> io::Result<TcpStream> {
    let Some(from) = from else { return TcpStream::connect(to).await };
    let socket = if to.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    // Otherwise the connections to all servers would share one range of ports.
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

/// Whether `from` belongs to the same interface as the address that the kernel would choose.
fn is_on_the_way(from: IpAddr, to: SocketAddr) -> bool {
    let ip_of = |address: &SockaddrStorage| {
        let v4 = address.as_sockaddr_in().map(|v4| IpAddr::from(v4.ip()));
        v4.or_else(|| address.as_sockaddr_in6().map(|v6| v6.ip().into()))
    };
    let all: Vec<_> = getifaddrs().into_iter().flatten().collect();
    let interface = |ip: IpAddr| {
        let found = all.iter().find(|one| one.address.as_ref().and_then(ip_of) == Some(ip))?;
        // A further address may have a label such as `eth0:1`.
        found.interface_name.split(':').next()
    };
    interface(from).is_some_and(|own| routed_from(None, to).and_then(interface) == Some(own))
}
