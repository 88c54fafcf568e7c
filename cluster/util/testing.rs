//! Helpers for the tests of all crates.
#![allow(clippy::unwrap_used, reason = "only tests use this")]

use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::sync::atomic::{AtomicU16, Ordering};

use crate::UnixTime;

/// A short name for the beginning of 1970.
pub const EPOCH: UnixTime = UnixTime::EPOCH;

/// A short way to write a time.
pub const fn at_ms(ms: u64) -> UnixTime {
    UnixTime::from_ms(ms)
}

/// The size of a test that searches for faults: `sample` in the first tier, and `full` if
/// `MXFLEET_TEST_FULL` is set, as by `tests/run release`.
pub fn sample_or_full<T>(sample: T, full: T) -> T {
    if std::env::var_os("MXFLEET_TEST_FULL").is_some() { full } else { sample }
}

/// A UDP port on the loopback interface that no other test uses while this value exists. It is
/// outside of the system's ephemeral range and of that of `tests/support`, and the TCP port with
/// the same number is reserved as a lock.
pub struct Port {
    pub address: SocketAddr,
    _held: TcpListener,
}

impl Port {
    pub fn reserve() -> Self {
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
