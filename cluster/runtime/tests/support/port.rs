//! Ports that concurrent tests do not share.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::sync::atomic::{AtomicU16, Ordering};

/// A UDP port on the loopback interface that no other test uses while this value exists. It is
/// outside of the system's ephemeral range and of that of `tests/support`, and the TCP port with
/// the same number is reserved as a lock.
pub(crate) struct Port {
    pub(crate) address: SocketAddr,
    _held: TcpListener,
}

impl Port {
    pub(crate) fn reserve() -> Self {
        static NEXT: AtomicU16 = AtomicU16::new(0);
        let first = u16::try_from(std::process::id() % 2000).unwrap();
        let reserved = std::iter::repeat_with(|| NEXT.fetch_add(1, Ordering::Relaxed))
            .take(2000)
            .map(|next| 10_000 + (first + next % 2000) % 2000)
            .find_map(|port| {
                let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
                let held = TcpListener::bind(address).ok()?;
                UdpSocket::bind(address).ok().map(|_free| Self { address, _held: held })
            });
        reserved.unwrap()
    }
}
