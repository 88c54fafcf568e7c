//! Reads the client's address from a load balancer: the PROXY protocol, versions 1 and 2.
//!
//! **Invariant:** only a connection from `smtp.proxies` can name another client, and it must begin
//! with a PROXY header. A missing or untrusted header gets a temporary reply, so a misconfiguration
//! loses no mail.

use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use mxfleet_base::config::Limits;
use proxy_header::{Error, ParseConfig, Protocol, ProxyHeader};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::filter::ConnectionInfo;

/// The maximum size of a PROXY header. Load balancers add at most a few hundred bytes about TLS or
/// their networks.
const HEADER_BYTES_MAX: u64 = 4096;
/// The initial size of the read buffer, which holds any PROXY header of version 1, and most of
/// version 2.
const BUFFER_BYTES: usize = 128;
/// The bytes with which PROXY headers of versions 1 and 2 begin.
const SIGNATURES: [&[u8]; 2] = [b"PROXY ", b"\r\n\r\n\0\r\nQUIT\n"];

/// The trusted load balancers.
pub(super) struct Proxies {
    networks: Vec<IpNet>,
    /// Limits the connections that are still waiting for their PROXY header, and so have no session
    /// yet.
    pending: Arc<Semaphore>,
}

/// What a connection from a load balancer begins with.
#[derive(Debug, Clone, Copy)]
pub(super) enum Preamble {
    /// A valid PROXY header arrived. `has_more` means that the client talked before our greeting.
    Header { link: ConnectionInfo, has_more: bool },
    /// The input is not a valid PROXY header for a TCP connection.
    Invalid,
    /// The connection was closed without sending a byte, as a port check does.
    Closed,
}

impl Proxies {
    pub(super) fn new(networks: Vec<IpNet>, limits: &Limits) -> Self {
        Self { networks, pending: Arc::new(Semaphore::new(limits.proxy_connections_max)) }
    }

    pub(super) fn contains(&self, ip: IpAddr) -> bool {
        self.networks.iter().any(|network| network.contains(&ip))
    }

    /// Reserves a slot for a connection that waits for its PROXY header. Returns `None` if all
    /// slots are in use.
    pub(super) fn try_reserve(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.pending).try_acquire_owned().ok()
    }
}

/// Returns whether the first input of a connection is a PROXY header.
pub(super) fn is_header(input: &[u8]) -> bool {
    SIGNATURES.iter().any(|signature| input.starts_with(signature))
}

/// Reads the PROXY header. `own` holds the addresses of the TCP connection itself, which apply if
/// the header names no client (LOCAL or UNKNOWN), as in a health check.
pub(super) async fn read(stream: impl AsyncRead + Unpin, own: ConnectionInfo) -> Preamble {
    let (mut stream, mut input) = (stream.take(HEADER_BYTES_MAX), Vec::with_capacity(BUFFER_BYTES));
    while let Ok(1..) = stream.read_buf(&mut input).await {
        let config = ParseConfig { include_tlvs: false, ..ParseConfig::default() };
        let (header, bytes) = match ProxyHeader::parse(&input, config) {
            Ok(parsed) => parsed,
            Err(Error::BufferTooShort) => continue,
            Err(_) => return Preamble::Invalid,
        };
        let link = match header.proxied_address() {
            None => own,
            Some(ends) if ends.protocol == Protocol::Stream => {
                ConnectionInfo { client: ends.source, server: ends.destination, ..own }
            }
            Some(_) => return Preamble::Invalid,
        };
        return Preamble::Header { link, has_more: input.len() > bytes };
    }
    if input.is_empty() { Preamble::Closed } else { Preamble::Invalid }
}
