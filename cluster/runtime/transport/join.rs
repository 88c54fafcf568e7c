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
    let dialer = Dialer { endpoint, config, resolver };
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
