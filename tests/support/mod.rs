//! Real programs and devices around a node: senders, mail servers, name servers, faulty disks.
//!
//! Each module wraps one of them. Dropping its value stops the program, also when a test fails.

pub mod browser;
pub mod ca;
pub mod calendar;
pub mod dane;
pub mod directory;
pub mod disk;
pub mod dkim;
pub mod dns;
pub mod exim;
pub mod fail2ban;
pub mod filters;
pub mod fixtures;
pub mod fleet;
pub mod hosts;
pub mod load;
pub mod maildir;
pub mod message;
pub mod network;
pub mod node;
pub mod opensmtpd;
pub mod pages;
pub mod pebble;
pub mod postfix;
pub mod powerdns;
pub mod process;
pub mod prometheus;
pub mod proxy;
pub mod routers;
pub mod sink;
pub mod smtp;
pub mod writer;

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{self as unix, UnixDatagram};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

/// Timeout for events that normally take less than a second, since other tests use the CPU.
pub const SOON: Duration = Duration::from_secs(30);

/// Whether to run the long version of a test, which also prints measurements: with
/// `MXFLEET_TEST_LONG=1`.
pub fn is_long_run() -> bool {
    std::env::var_os("MXFLEET_TEST_LONG").is_some()
}

/// A lock among all test processes of this machine. It is an abstract socket (unix(7)), so the
/// kernel releases it however a test ends.
#[derive(Debug)]
pub struct Lock {
    _socket: UnixDatagram,
}

impl Lock {
    /// Wait until no other test has the lock with this name.
    pub fn take(name: &str) -> Self {
        loop {
            if let Some(lock) = Self::try_take(name) {
                return lock;
            }
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    fn try_take(name: &str) -> Option<Self> {
        let address = unix::SocketAddr::from_abstract_name(format!("mxfleet-test-{name}")).unwrap();
        match UnixDatagram::bind_addr(&address) {
            Err(error) if error.kind() == std::io::ErrorKind::AddrInUse => None,
            bound => Some(Self { _socket: bound.unwrap() }),
        }
    }
}

/// A free loopback address that no other test gets.
///
/// The port is below the ephemeral ones, so no outgoing connection takes it before the server does,
/// and a killed node finds it free when it restarts. It is reserved until this process ends.
pub fn free_address() -> SocketAddr {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    const PORTS: u32 = 20_000;
    // Each reservation is an open file.
    process::raise_open_files();
    let start = std::process::id().wrapping_mul(2111);
    loop {
        let offset = u32::from(NEXT.fetch_add(1, Ordering::Relaxed)).wrapping_add(start) % PORTS;
        let port = u16::try_from(12_000 + offset).unwrap();
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        if let Some(lock) = Lock::try_take(&format!("port-{port}"))
            && TcpListener::bind(address).is_ok()
        {
            std::mem::forget(lock);
            return address;
        }
    }
}

/// The next year, for dates in the near future.
pub fn next_year() -> i64 {
    let now = jiff::Timestamp::now().to_string();
    now[..4].parse::<i64>().unwrap() + 1
}

/// A new temporary folder.
pub fn scratch() -> tempfile::TempDir {
    tempfile::Builder::new().prefix("mxfleet-test-").tempdir().unwrap()
}

/// The folder of a package that `tests/install` unpacked, because it conflicts with another one.
pub fn unpacked(package: &str) -> PathBuf {
    let cache = std::env::var_os("MXFLEET_TEST_CACHE").map_or_else(
        || PathBuf::from(std::env::var_os("HOME").unwrap()).join(".cache/mxfleet-test"),
        PathBuf::from,
    );
    let folder = cache.join(package);
    assert!(folder.is_dir(), "{} is missing: run `tests/run tools release`", folder.display());
    folder
}

/// Wait until a condition holds, and fail with `what` after `patience`.
///
/// Many conditions start a program. The pauses are in proportion to its time, because tests that
/// wait must not slow down the others.
pub fn eventually(what: &str, patience: Duration, mut happened: impl FnMut() -> bool) {
    let start = Instant::now();
    loop {
        let asked = Instant::now();
        if happened() {
            return;
        }
        assert!(start.elapsed() < patience, "not within {patience:?}: {what}");
        let pause = asked.elapsed() * 8;
        std::thread::sleep(pause.clamp(Duration::from_millis(10), Duration::from_secs(1)));
    }
}

/// Wait until a server accepts connections.
pub fn await_listening(address: SocketAddr) {
    eventually(&format!("a server on {address}"), SOON, || {
        std::net::TcpStream::connect(address).is_ok()
    });
}

/// A small random number generator (xorshift64*) with a seed.
#[derive(Debug, Clone)]
pub struct Rng(u64);

impl Rng {
    pub fn new(seed: u64) -> Self {
        Self(seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1)
    }

    /// The next random number.
    pub fn roll(&mut self) -> u64 {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        self.0.wrapping_mul(0x2545_F491_4F6C_DD1D)
    }

    /// A random number below `bound`.
    pub fn below(&mut self, bound: usize) -> usize {
        usize::try_from(self.roll() % bound as u64).unwrap()
    }
}
