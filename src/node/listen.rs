//! Opens all listeners before anything is started.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use anyhow::Context as _;
use mxfleet_admin::http::public::Networks;
use mxfleet_base::config::Config;
use mxfleet_base::system::supervisor::Inherited;
use mxfleet_inbound::connection;
use rustix::io::Errno;
use tokio::net::{TcpListener, UnixListener};
use tokio::runtime::Handle;

/// The open listeners.
pub(super) struct Listeners {
    pub(super) smtp: Vec<TcpListener>,
    /// The runtime that those for SMTP belong to.
    pub(super) inbound: Handle,
    pub(super) admin: UnixListener,
    pub(super) http: Option<TcpListener>,
    pub(super) http_networks: Networks,
    pub(super) console: Option<TcpListener>,
    pub(super) metrics: Option<TcpListener>,
}

/// Open the listeners of the configuration. Sockets that a supervisor passes under the names
/// `smtp`, `http`, `console` and `metrics` replace the configured addresses.
pub(super) fn listen(
    config: &Config,
    mut inherited: Inherited,
    inbound: &Handle,
) -> anyhow::Result<Listeners> {
    let entered = inbound.enter();
    let mut smtp = Vec::new();
    for listener in inherited.named("smtp") {
        smtp.push(connection::inherit(listener).context("cannot use the passed socket for SMTP")?);
    }
    let to_bind = if smtp.is_empty() { config.smtp.listen.as_slice() } else { &[] };
    for address in to_bind {
        let listener = open(*address, to_bind);
        let listener = listener.with_context(|| format!("cannot listen for SMTP on {address}"))?;
        smtp.extend(listener);
    }
    drop(entered);
    let socket = &config.admin_socket;
    let admin = mxfleet_admin::bind(socket)
        .with_context(|| format!("cannot listen for admin calls on {}", socket.display()))?;
    let http = bind(inherited.named("http"), config.http, "HTTP")?;
    let console = config.console.as_ref().map(|console| console.listen);
    let console = bind(inherited.named("console"), console, "the web console")?;
    let metrics = bind(inherited.named("metrics"), config.metrics, "metrics")?;
    if let Some(name) = inherited.left().first() {
        anyhow::bail!(
            "a socket has the name {name:?}; valid names are smtp, http, console and metrics"
        );
    }
    let http_networks = Networks {
        proxies: config.http_proxies.clone(),
        exempt: config.smtp.exempt_networks.clone(),
    };
    Ok(Listeners { smtp, inbound: inbound.clone(), admin, http, http_networks, console, metrics })
}

fn bind(
    inherited: Vec<std::net::TcpListener>,
    address: Option<SocketAddr>,
    purpose: &str,
) -> anyhow::Result<Option<TcpListener>> {
    if let Some(listener) = inherited.into_iter().next() {
        let listener = connection::inherit(listener)
            .with_context(|| format!("cannot use the passed socket for {purpose}"))?;
        return Ok(Some(listener));
    }
    let Some(address) = address else { return Ok(None) };
    let listener = open(address, &[address]);
    listener.with_context(|| format!("cannot listen for {purpose} on {address}"))
}

/// Listen on an address. On a host without IPv6, `0.0.0.0` replaces `[::]`; there is no listener if
/// `0.0.0.0` is among all configured addresses.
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
