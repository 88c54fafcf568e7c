//! The client side of joining: a new host asks a host of the fleet to admit it.

use std::net::Ipv6Addr;
use std::sync::Arc;
use std::time::Duration;

use mxfleet_state::hosts::{Hash, NewHost, NodeAddress};
use mxfleet_util::codec;
use mxfleet_util::codec::{CodecError, Kind};
use quinn::{ClientConfig, Endpoint, EndpointConfig, TokioRuntime};
use tokio::time::timeout;

use super::dial::{Dialer, Resolver};
use super::endpoint::bind;
use super::parameters::transport_config;
use super::progress::ANSWER_BYTES_MAX;
use super::tls::{self, TlsError};
use super::wire::{Answer, JOIN_MAGIC, JoinResponse};
use crate::identity::authority::FLEET_NAME;
use crate::timers;

/// The timeout for the whole join request, including the fleet's decision.
const JOIN_TIMEOUT: Duration = timers::round_trips(50);
/// How often the handshake is tried. Nothing else repeats a join, and a host that is busy for a few
/// seconds should not fail an installation. Together they leave time for the fleet's decision.
const HANDSHAKES: u32 = 4;

/// Why a join failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum JoinError {
    #[error("{0}")]
    Unreachable(String),
    #[error("the fleet refused: {0}")]
    Refused(String),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("the request to join: {0}")]
    Codec(#[from] CodecError),
    #[error("cannot open a socket: {0}")]
    Io(#[from] std::io::Error),
}

/// Asks the host at `address` to admit this host to the fleet whose CA has this fingerprint.
pub(crate) async fn join(
    address: NodeAddress,
    resolver: Resolver,
    fingerprint: Hash,
    secret: &[u8; 32],
    host: &NewHost,
    csr: &[u8],
) -> Result<JoinResponse, JoinError> {
    let mut config = ClientConfig::new(Arc::new(tls::join_client_config(fingerprint)?));
    config.transport_config(transport_config(true));
    let socket = bind((Ipv6Addr::UNSPECIFIED, 0).into())?;
    let runtime = Arc::new(TokioRuntime);
    let endpoint = Endpoint::new(EndpointConfig::default(), None, socket, runtime)?;
    let dialer = Dialer { endpoint, config, resolver, handshakes: HANDSHAKES };
    let mut ask = [JOIN_MAGIC.as_slice(), secret].concat();
    ask.extend(codec::encode(Kind::Join, &(host, csr))?);
    let work = async {
        let unreachable = |error: &dyn std::fmt::Display| JoinError::Unreachable(error.to_string());
        let connection =
            dialer.dial(FLEET_NAME, vec![address.clone()]).await.map_err(JoinError::Unreachable)?;
        let (mut send, mut receive) = connection.open_bi().await.map_err(|e| unreachable(&e))?;
        send.write_all(&ask).await.map_err(|e| unreachable(&e))?;
        send.finish().map_err(|e| unreachable(&e))?;
        let bytes = receive.read_to_end(ANSWER_BYTES_MAX).await.map_err(|e| unreachable(&e))?;
        match Answer::decode(&bytes)? {
            Answer::Joined(joined) => Ok(joined),
            Answer::Refused(why) => Err(JoinError::Refused(why)),
            _ => Err(JoinError::Unreachable("the fleet has no leader now".to_owned())),
        }
    };
    let late = |_| JoinError::Unreachable(format!("{address} did not answer in time"));
    timeout(JOIN_TIMEOUT, work).await.map_err(late)?
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::net::UdpSocket;

    use super::super::dial::no_resolver;
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_handshake_without_an_answer_is_repeated() {
        let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
        let address = silent.local_addr().unwrap();
        let host = NewHost {
            name: "mx2".to_owned(),
            address: "127.0.0.2:4190".to_owned(),
            version: String::new(),
            key: [0; 32],
            protocol_version: 1,
        };
        let joined = join(address.into(), no_resolver(), [0; 32], &[0; 32], &host, &[]).await;
        assert_eq!(joined.err().unwrap().to_string(), format!("{address} does not answer on UDP"));

        // Each handshake has its own destination connection ID (RFC 9000 section 17.2).
        silent.set_nonblocking(true).unwrap();
        let (mut packet, mut handshakes) = ([0; 1500], BTreeSet::new());
        while silent.recv(&mut packet).is_ok() {
            handshakes.insert(packet[6..][..usize::from(packet[5])].to_vec());
        }
        assert_eq!(handshakes.len(), HANDSHAKES as usize);
    }
}
