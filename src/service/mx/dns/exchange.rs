//! Sends queries and updates to one name server. They use TCP, so that answers are neither
//! truncated nor forged.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use hickory_proto::op::{Message, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::tsig::TsigError;
use hickory_proto::rr::{Name, RecordType, TSigner};
use mxfleet_base::system::random::random_u64;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::sets::{Data, RecordSet, RecordSets, SetName};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The time limit for a whole exchange with a name server: many queries, or one update.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(20);
/// The most queries in flight on one connection.
const PIPELINE_DEPTH: usize = 50;

/// Why a query or an update to a name server failed.
#[derive(Debug, thiserror::Error)]
pub(in crate::mx) enum ExchangeError {
    #[error("{0} cannot be reached: {1}")]
    Unreachable(SocketAddr, io::Error),
    #[error("{0} did not answer in time")]
    Late(SocketAddr),
    #[error("{0} sent an invalid answer: {1}")]
    Invalid(SocketAddr, String),
    #[error("{0} does not serve the zone (it is {1} for {2})")]
    NotServed(SocketAddr, &'static str, String),
    /// The server rejects this update, but may accept others.
    #[error("{server} refuses the update: {why}")]
    Refused { server: SocketAddr, why: String },
    /// The server rejects all our updates, for example because of the TSIG key.
    #[error("{server} refuses the update: {why}")]
    NotAuthorized { server: SocketAddr, why: String },
    #[error(
        "{server} has records of {name} that are not the fleet's: {what}; delete them there, or \
         remove the name here, which keeps them"
    )]
    Taken { server: SocketAddr, name: String, what: String },
    #[error("the records at {0} changed during the update; it is repeated")]
    Changed(SocketAddr),
    #[error("{0} cannot be in DNS: {1}")]
    Unusable(String, String),
    #[error("this host is no longer the leader")]
    NotLeader,
}

impl ExchangeError {
    /// Returns whether the error may go away without action by an operator.
    pub(super) fn is_temporary(&self) -> bool {
        matches!(self, Self::Unreachable(..) | Self::Late(_) | Self::Changed(_) | Self::NotLeader)
    }

    /// Returns whether the error may be specific to one name, so that updates of other names may
    /// succeed.
    pub(super) fn may_concern_one_name(&self) -> bool {
        matches!(self, Self::Refused { .. } | Self::Changed(_) | Self::Unusable(..))
    }
}

/// The record sets that were read from one name server.
#[derive(Debug, Default)]
pub(super) struct ServerRecords {
    pub(super) sets: RecordSets,
    /// The error for each record set that could not be read.
    pub(super) errors: BTreeMap<SetName, ExchangeError>,
}

/// Returns a random ID for a DNS message.
pub(super) fn message_id() -> u16 {
    let [low, high, ..] = random_u64().to_le_bytes();
    u16::from_le_bytes([low, high])
}

pub(super) async fn read_sets(
    server: SocketAddr,
    sets: impl Iterator<Item = &SetName>,
) -> Result<ServerRecords, ExchangeError> {
    let mut found = ServerRecords::default();
    let mut left: BTreeSet<&SetName> = sets.collect();
    let work = async {
        while !left.is_empty() {
            let before = left.len();
            match query_sets(server, &mut left, &mut found).await {
                // A server may close at any time (RFC 7766 section 6.2.3); ask for the rest.
                Err(ExchangeError::Unreachable(..)) if left.len() < before => {}
                asked => asked?,
            }
        }
        Ok(found)
    };
    timeout(EXCHANGE_TIMEOUT, work).await.map_err(|_| ExchangeError::Late(server))?
}

/// Queries the record sets in `left` over one connection, and moves each answered set from `left`
/// to `found`.
async fn query_sets(
    server: SocketAddr,
    left: &mut BTreeSet<&SetName>,
    found: &mut ServerRecords,
) -> Result<(), ExchangeError> {
    let mut stream = connect(server).await?;
    while !left.is_empty() {
        let asked: Vec<&SetName> = left.iter().copied().take(PIPELINE_DEPTH).collect();
        let first = message_id();
        let mut queries = Vec::new();
        for (at, set) in (0..).zip(&asked) {
            let mut query = Message::query();
            query.metadata.id = first.wrapping_add(at);
            query.add_query(Query::query(parse_name(&set.name)?, set.kind));
            frame(server, &query, &mut queries)?;
        }
        let sent = stream.write_all(&queries).await;
        sent.map_err(|error| ExchangeError::Unreachable(server, error))?;
        for _ in &asked {
            let answer = parse(server, &receive(server, &mut stream).await?)?;
            let at = usize::from(answer.id.wrapping_sub(first));
            let Some(set) = asked.get(at) else {
                return Err(invalid(server, "it belongs to another query"));
            };
            if !left.remove(set) {
                return Err(invalid(server, "it answers one query twice"));
            }
            match parse_record_set(server, &answer, set) {
                Ok(data) => drop(found.sets.insert((*set).clone(), data)),
                Err(error) => drop(found.errors.insert((*set).clone(), error)),
            }
        }
    }
    Ok(())
}

fn parse_record_set(
    server: SocketAddr,
    answer: &Message,
    asked: &SetName,
) -> Result<RecordSet, ExchangeError> {
    let not_served = |what| ExchangeError::NotServed(server, what, asked.name.clone());
    match answer.response_code {
        ResponseCode::NoError | ResponseCode::NXDomain => {}
        ResponseCode::Refused => return Err(not_served("refusing to answer")),
        ResponseCode::ServFail => return Err(not_served("failing")),
        other => return Err(invalid(server, &other.to_string())),
    }
    if !answer.authoritative {
        return Err(not_served("no authority"));
    }
    if answer.truncation {
        return Err(invalid(server, "it is cut short"));
    }
    let owner = parse_name(&asked.name)?;
    let mut set = RecordSet::default();
    for record in &answer.answers {
        // An alias counts as data of the name; its target's records do not.
        let is_asked = record.record_type() == asked.kind;
        if record.name == owner && (is_asked || record.record_type() == RecordType::CNAME) {
            set.ttl_s = record.ttl;
            set.data.insert(Data::of(&record.data));
        }
    }
    Ok(set)
}

/// Sends a dynamic update, signed at `now_s` (seconds since 1970), and verifies the answer.
pub(super) async fn send_update(
    server: SocketAddr,
    mut update: Message,
    key: Option<&TSigner>,
    now_s: u64,
) -> Result<(), ExchangeError> {
    let mut verifier = None;
    if let Some(key) = key {
        let signed = update.finalize(key, now_s);
        verifier = signed.map_err(|error| invalid(server, &error.to_string()))?;
    }
    let work = async {
        let mut stream = connect(server).await?;
        let mut bytes = Vec::new();
        frame(server, &update, &mut bytes)?;
        stream.write_all(&bytes).await.map_err(|e| ExchangeError::Unreachable(server, e))?;
        receive(server, &mut stream).await
    };
    let bytes =
        timeout(EXCHANGE_TIMEOUT, work).await.map_err(|_| ExchangeError::Late(server))??;
    let answer = parse(server, &bytes)?;
    if answer.id != update.id || answer.op_code != OpCode::Update {
        return Err(invalid(server, "it belongs to another update"));
    }
    let refused = |why: String| ExchangeError::Refused { server, why };
    let not_authorized = |why: String| ExchangeError::NotAuthorized { server, why };
    let tsig_error = answer.signature().and_then(|record| record.data.error.as_ref());
    if let Some(tsig_error) = tsig_error {
        return Err(not_authorized(describe_tsig_error(tsig_error, key)));
    }
    match answer.response_code {
        ResponseCode::NoError => {}
        ResponseCode::YXRRSet | ResponseCode::NXRRSet | ResponseCode::YXDomain => {
            return Err(ExchangeError::Changed(server));
        }
        ResponseCode::Refused if key.is_none() => {
            return Err(not_authorized("it was not signed; set dns.tsig_key_file".to_owned()));
        }
        ResponseCode::Refused => {
            return Err(refused(format!("the key {} has no permission", key_name(key))));
        }
        ResponseCode::NotAuth => {
            return Err(not_authorized(format!(
                "it is not the zone's primary, or does not have the key {}",
                key_name(key)
            )));
        }
        other => return Err(refused(other.to_string())),
    }
    match verifier {
        Some(mut verifier) => verifier
            .verify(&bytes)
            .map(drop)
            .map_err(|error| invalid(server, &format!("its signature: {error}"))),
        None => Ok(()),
    }
}

fn describe_tsig_error(tsig_error: &TsigError, key: Option<&TSigner>) -> String {
    let name = key_name(key);
    match tsig_error {
        TsigError::BadKey => format!("it does not have the key {name} (BADKEY)"),
        TsigError::BadSig => format!("it has another secret for the key {name} (BADSIG)"),
        TsigError::BadTime => "its clock and ours differ too much (BADTIME)".to_owned(),
        other => format!("the key {name}: {other:?}"),
    }
}

fn key_name(key: Option<&TSigner>) -> String {
    key.map_or_else(|| "(none)".to_owned(), |key| key.signer_name().to_string())
}

async fn connect(server: SocketAddr) -> Result<TcpStream, ExchangeError> {
    let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect(server)).await;
    let connected = connected.map_err(|_| ExchangeError::Late(server))?;
    connected.map_err(|error| ExchangeError::Unreachable(server, error))
}

/// Appends `message` to `out` with the two-byte length prefix of DNS over TCP (RFC 1035 section
/// 4.2.2).
fn frame(server: SocketAddr, message: &Message, out: &mut Vec<u8>) -> Result<(), ExchangeError> {
    let bytes = message.to_vec().map_err(|error| invalid(server, &error.to_string()))?;
    let length = u16::try_from(bytes.len());
    let length = length.map_err(|_| invalid(server, "ours is longer than 64 KiB"))?;
    out.extend_from_slice(&length.to_be_bytes());
    out.extend_from_slice(&bytes);
    Ok(())
}

async fn receive(server: SocketAddr, stream: &mut TcpStream) -> Result<Vec<u8>, ExchangeError> {
    let failed = |error| ExchangeError::Unreachable(server, error);
    let length = stream.read_u16().await.map_err(failed)?;
    let mut bytes = vec![0; usize::from(length)];
    stream.read_exact(&mut bytes).await.map_err(failed)?;
    Ok(bytes)
}

fn parse(server: SocketAddr, bytes: &[u8]) -> Result<Message, ExchangeError> {
    Message::from_vec(bytes).map_err(|error| invalid(server, &error.to_string()))
}

fn invalid(server: SocketAddr, why: &str) -> ExchangeError {
    ExchangeError::Invalid(server, why.to_owned())
}

pub(super) fn parse_name(text: &str) -> Result<Name, ExchangeError> {
    let mut name = Name::from_ascii(text)
        .map_err(|error| ExchangeError::Unusable(text.to_owned(), error.to_string()))?;
    name.set_fqdn(true);
    Ok(name)
}

#[cfg(test)]
mod tests;
