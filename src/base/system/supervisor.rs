//! The interface to the process that started the node, usually systemd: sockets that it has opened
//! (`sd_listen_fds(3)`), and notifications about the state of the node (`sd_notify(3)`).

use std::collections::BTreeMap;
use std::io;
use std::net::TcpListener;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use listenfd::ListenFd;

/// Sockets that the supervisor has opened, by their addresses.
#[derive(Debug, Default)]
pub struct Inherited(BTreeMap<std::net::SocketAddr, TcpListener>);

impl Inherited {
    /// Take the sockets. Must be called once, before there are other threads.
    pub fn take() -> io::Result<Self> {
        let (mut fds, mut sockets) = (ListenFd::from_env(), BTreeMap::new());
        for at in 0..fds.len() {
            if let Some(listener) = fds.take_tcp_listener(at)? {
                sockets.insert(listener.local_addr()?, listener);
            }
        }
        Ok(Self(sockets))
    }

    /// The socket with this address.
    pub fn remove(&mut self, address: std::net::SocketAddr) -> Option<TcpListener> {
        self.0.remove(&address)
    }

    /// The addresses of the remaining sockets.
    pub fn addresses(&self) -> impl Iterator<Item = std::net::SocketAddr> {
        self.0.keys().copied()
    }
}

/// Sends notifications to the supervisor, if there is one.
#[derive(Debug)]
pub struct Supervisor {
    socket: Option<(UnixDatagram, SocketAddr)>,
    watchdog: Option<Duration>,
}

impl Supervisor {
    /// Read the address of the supervisor from the environment.
    pub fn from_environment() -> io::Result<Self> {
        let word = |name| std::env::var(name).ok();
        let for_us = word("WATCHDOG_PID").is_none_or(|pid| pid == std::process::id().to_string());
        let watchdog = word("WATCHDOG_USEC").filter(|_| for_us).and_then(|us| us.parse().ok());
        let socket = word("NOTIFY_SOCKET").map(|place| connect(&place)).transpose()?;
        Ok(Self { socket, watchdog: watchdog.map(Duration::from_micros) })
    }

    /// How often to call [`Supervisor::alive`], if the supervisor has a watchdog.
    pub fn pulse(&self) -> Option<Duration> {
        self.watchdog.filter(|_| self.socket.is_some()).map(|watchdog| watchdog / 3)
    }

    /// The node does not accept mail yet.
    pub fn starting(&self, status: &str) {
        self.notify(&format!("STATUS={status}"));
    }

    /// The node accepts mail, or a reload is complete.
    pub fn ready(&self, status: &str) {
        self.notify(&format!("READY=1\nSTATUS={status}"));
    }

    /// The node is reloading its configuration.
    pub fn reloading(&self) {
        let now = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
        let now_us = now.tv_sec.saturating_mul(1_000_000).saturating_add(now.tv_nsec / 1000);
        self.notify(&format!("RELOADING=1\nMONOTONIC_USEC={now_us}"));
    }

    /// The node is stopping.
    pub fn stopping(&self) {
        self.notify("STOPPING=1\nSTATUS=running transactions finish");
    }

    /// The node is not stuck.
    pub fn alive(&self) {
        self.notify("WATCHDOG=1");
    }

    fn notify(&self, words: &str) {
        let Some((socket, to)) = &self.socket else { return };
        if let Err(error) = socket.send_to_addr(words.as_bytes(), to) {
            tracing::warn!(%error, "cannot notify the supervisor: {}", words.escape_debug());
        }
    }
}

/// A path, or an abstract address if it starts with `@`.
fn connect(place: &str) -> io::Result<(UnixDatagram, SocketAddr)> {
    let address = match place.strip_prefix('@') {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(place)?,
    };
    let socket = UnixDatagram::unbound()?;
    // A failed notification must not affect mail.
    socket.set_nonblocking(true)?;
    Ok((socket, address))
}
