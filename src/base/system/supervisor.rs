//! The interface to the process that started the node, usually systemd: sockets that it has opened
//! (`sd_listen_fds(3)`), and notifications about the state of the node (`sd_notify(3)`).

use std::collections::BTreeMap;
use std::io;
use std::net::TcpListener;
use std::sync::LazyLock;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

use listenfd::ListenFd;
use mxfleet_util::workers::{blocking_idle, blocking_worker};
use sd_notify::NotifyState;

/// The most notifications that wait for a supervisor. One that works reads each of them at once.
const NOTIFICATIONS_MAX: usize = 16;

/// The listening sockets that the supervisor has passed to this process, by local address.
#[derive(Debug, Default)]
pub struct InheritedSockets(BTreeMap<std::net::SocketAddr, TcpListener>);

impl InheritedSockets {
    /// Takes ownership of the sockets that the supervisor has passed. Call this once, before other
    /// threads exist.
    ///
    /// # Errors
    ///
    /// Fails if a passed file descriptor is not a TCP socket, or its address cannot be read.
    pub fn take() -> io::Result<Self> {
        let (mut fds, mut sockets) = (ListenFd::from_env(), BTreeMap::new());
        for at in 0..fds.len() {
            if let Some(listener) = fds.take_tcp_listener(at)? {
                sockets.insert(listener.local_addr()?, listener);
            }
        }
        Ok(Self(sockets))
    }

    /// Removes and returns the inherited socket that listens on `address`.
    pub fn remove(&mut self, address: std::net::SocketAddr) -> Option<TcpListener> {
        self.0.remove(&address)
    }

    /// Returns the addresses of the inherited sockets that have not been removed.
    pub fn addresses(&self) -> impl Iterator<Item = std::net::SocketAddr> {
        self.0.keys().copied()
    }
}

/// Returns how often to call [`notify_alive`], if the supervisor has a watchdog.
pub fn watchdog_interval() -> Option<Duration> {
    sd_notify::watchdog_enabled().map(|timeout| timeout / 3)
}

/// Reports the progress of a node that does not accept mail yet.
pub fn notify_starting(status: &str) {
    notify(&[NotifyState::Status(status)]);
}

/// Reports that the node has started, or has completed a reload.
pub fn notify_ready() {
    notify(&[NotifyState::Ready, NotifyState::Status("accepting mail")]);
}

/// Reports that the node is reloading its configuration.
pub fn notify_reloading() {
    let mut states = vec![NotifyState::Reloading];
    states.extend(NotifyState::monotonic_usec_now());
    notify(&states);
}

/// Reports that the node is stopping.
pub fn notify_stopping() {
    notify(&[NotifyState::Stopping, NotifyState::Status("running transactions finish")]);
}

/// Resets the watchdog of the supervisor.
pub fn notify_alive() {
    notify(&[NotifyState::Watchdog]);
}

/// Notifies the supervisor, if there is one. A failure is only logged, since mail is not affected.
fn notify(states: &[NotifyState<'_>]) {
    // Sending blocks while the supervisor does not read, which must not keep a node from stopping.
    static QUEUE: LazyLock<SyncSender<String>> = LazyLock::new(|| {
        let (queue, texts) = sync_channel::<String>(NOTIFICATIONS_MAX);
        let send = move || {
            while let Ok(text) = blocking_idle(|| texts.recv()) {
                if let Err(error) = sd_notify::notify(&[NotifyState::Custom(&text)]) {
                    tracing::warn!(%error, text, "cannot notify the supervisor");
                }
            }
        };
        std::thread::spawn(|| blocking_worker("systemd-notifications", send));
        queue
    });
    let lines: Vec<String> = states.iter().map(ToString::to_string).collect();
    if QUEUE.try_send(lines.join("\n")).is_err() {
        tracing::warn!(?states, "the supervisor does not read its notifications");
    }
}
