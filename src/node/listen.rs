//! Opens all listeners before anything is started.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use anyhow::Context as _;
use mxfleet_admin::http::public::Networks;
use mxfleet_base::config::Config;
use mxfleet_base::system::supervisor::InheritedSockets;
use mxfleet_inbound::connection;
use rustix::io::Errno;
use tokio::net::{TcpListener, UnixListener};
use tokio::runtime::Handle;

use super::PermanentError;

/// All listening sockets of a node, which are bound before its tasks start.
pub(super) struct Listeners {
    pub(super) smtp: Vec<TcpListener>,
    /// The runtime that the SMTP listeners are registered with.
    pub(super) inbound: Handle,
    pub(super) admin: UnixListener,
    pub(super) http: Option<TcpListener>,
    pub(super) http_networks: Networks,
    pub(super) console: Option<TcpListener>,
    pub(super) metrics: Option<TcpListener>,
}

/// Opens the configured listeners. A socket from the supervisor is used if its address is
/// configured, and is an error otherwise.
pub(super) fn listen(
    config: &Config,
    mut inherited: InheritedSockets,
    inbound: &Handle,
) -> anyhow::Result<Listeners> {
    let console = config.console.as_ref().map(|console| console.listen);
    let others = [config.http, console, config.metrics].into_iter().flatten();
    let all: Vec<SocketAddr> = config.smtp.listen.iter().copied().chain(others).collect();
    if let Some(address) = inherited.addresses().find(|address| !all.contains(address)) {
        anyhow::bail!(PermanentError(format!(
            "the supervisor has passed a socket for {address}, but the configuration has no \
             listener with this address"
        )));
    }
    let mut bind = |address: Option<SocketAddr>, purpose: &str| {
        let Some(address) = address else { return Ok(None) };
        let listener = match inherited.remove(address) {
            Some(passed) => connection::inherit(passed).map(Some),
            None => open(address, &all),
        };
        listener.with_context(|| format!("cannot listen for {purpose} on {address}"))
    };
    let entered = inbound.enter();
    let mut smtp = Vec::new();
    for address in &config.smtp.listen {
        smtp.extend(bind(Some(*address), "SMTP")?);
    }
    drop(entered);
    let socket = &config.admin_socket;
    let admin = mxfleet_admin::bind(socket)
        .with_context(|| format!("cannot listen for admin calls on {}", socket.display()))?;
    let http = bind(config.http, "HTTP")?;
    let console = bind(console, "the web console")?;
    let metrics = bind(config.metrics, "metrics")?;
    let http_networks = Networks {
        proxies: config.http_proxies.clone(),
        exempt: config.smtp.exempt_networks.clone(),
    };
    Ok(Listeners { smtp, inbound: inbound.clone(), admin, http, http_networks, console, metrics })
}

/// Listens on `address`. On a host without IPv6, `[::]` falls back to `0.0.0.0`, or to `None` if
/// `all` already has that address.
fn open(address: SocketAddr, all: &[SocketAddr]) -> io::Result<Option<TcpListener>> {
    let any = SocketAddr::from((Ipv4Addr::UNSPECIFIED, address.port()));
    match connection::listen(address) {
        Err(error)
            if error.raw_os_error() == Some(Errno::AFNOSUPPORT.raw_os_error())
                && address.ip() == Ipv6Addr::UNSPECIFIED =>
        {
            tracing::warn!("this host has no IPv6: {any} replaces {address}");
            if all.contains(&any) { Ok(None) } else { connection::listen(any).map(Some) }
        }
        listener => listener.map(Some),
    }
}
