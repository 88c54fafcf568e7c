//! Reads the client's address from a load balancer: the PROXY protocol, versions 1 and 2.
//!
//! **Invariant:** only a connection from `smtp.proxies` can name another client, and it must begin
//! with a header. Either mistake of a configuration gets a temporary reply, so no mail is lost.

use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use mxfleet_base::config::Limits;
use proxy_header::{Error, ParseConfig, Protocol, ProxyHeader};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::filter::Link;

/// The longest header. Balancers add a few hundred bytes about TLS or their networks at most.
const HEADER_BYTES_MAX: u64 = 4096;
/// Enough for any header of version 1, and for most of version 2.
const USUAL_BYTES: usize = 128;
/// The beginnings of the headers of both versions.
const SIGNATURES: [&[u8]; 2] = [b"PROXY ", b"\r\n\r\n\0\r\nQUIT\n"];

/// The trusted load balancers.
pub(super) struct Proxies {
    networks: Vec<IpNet>,
    /// A permit for each connection whose header has not arrived, and which has no session yet.
    pending: Arc<Semaphore>,
}

/// What a connection from a load balancer begins with.
#[derive(Debug, Clone, Copy)]
pub(super) enum Start {
    /// A header. `has_more`: the client has not waited for our greeting.
    Header { link: Link, has_more: bool },
    /// Something else, or nothing in time.
    Invalid,
    /// It was closed without a byte, as by a check of the port.
    Closed,
}

impl Proxies {
    pub(super) fn new(networks: Vec<IpNet>, limits: &Limits) -> Self {
        Self { networks, pending: Arc::new(Semaphore::new(limits.proxy_connections_max)) }
    }

    pub(super) fn contains(&self, ip: IpAddr) -> bool {
        self.networks.iter().any(|network| network.contains(&ip))
    }

    /// A place to wait for a header; `None` if all are in use.
    pub(super) fn place(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.pending).try_acquire_owned().ok()
    }
}

/// Whether the first input of a connection is a PROXY header.
pub(super) fn is_header(input: &[u8]) -> bool {
    SIGNATURES.iter().any(|signature| input.starts_with(signature))
}

/// Read the header. `own` has the ends of the connection itself. They count if the header names no
/// client (LOCAL or UNKNOWN), as in a health check.
pub(super) async fn read(stream: impl AsyncRead + Unpin, own: Link) -> Start {
    let (mut stream, mut input) = (stream.take(HEADER_BYTES_MAX), Vec::with_capacity(USUAL_BYTES));
    while let Ok(1..) = stream.read_buf(&mut input).await {
        let config = ParseConfig { include_tlvs: false, ..ParseConfig::default() };
        let (header, bytes) = match ProxyHeader::parse(&input, config) {
            Ok(parsed) => parsed,
            Err(Error::BufferTooShort) => continue,
            Err(_) => return Start::Invalid,
        };
        let link = match header.proxied_address() {
            None => own,
            Some(ends) if ends.protocol == Protocol::Stream => {
                Link { client: ends.source, server: ends.destination, ..own }
            }
            Some(_) => return Start::Invalid,
        };
        return Start::Header { link, has_more: input.len() > bytes };
    }
    if input.is_empty() { Start::Closed } else { Start::Invalid }
}
