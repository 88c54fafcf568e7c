//! Gets certificates for MX names from an ACME server (RFC 8555) while this node leads.
//!
//! DNS-01 challenges need no host, so that a new name has its certificate before it is published
//! (`State::awaits_certificate`). A renewed certificate keeps its key, so that the TLSA records
//! stay valid.

mod account;
mod order;

use std::collections::HashMap;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use instant_acme::{
    AuthorizationStatus, ChallengeType, Identifier, NewOrder, Order, OrderStatus, RetryPolicy,
};
use mxfleet_cluster::{
    Certificate, CertificateCommand, Cluster, Command, State, VaultError, settings,
};
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use tokio::time::{Instant, sleep};

use self::order::{NewCertificate, due};
use super::certificates::{CertificateError, seal};
use super::dns::{self, DnsController};
use crate::base::system::clock::wall_ms;

const CHECK_EVERY: Duration = Duration::from_secs(5);
/// The pause after a failure: servers allow few failures an hour.
const PAUSE: Duration = Duration::from_mins(15);
/// The pause after the server's rate limit is exceeded.
const LONG_PAUSE: Duration = Duration::from_hours(1);
/// How long the server may take to validate a challenge, and to sign.
const TIMEOUT: RetryPolicy = RetryPolicy::new().timeout(Duration::from_mins(5));
/// For the audit log.
const ACTOR: &str = "acme";

/// How to use an ACME server.
#[derive(Debug, Clone)]
pub struct Acme {
    /// Trusted roots for its own certificate; `None` means those of the system.
    pub ca_file: Option<PathBuf>,
    /// The file with this host's account.
    pub account_file: PathBuf,
}

/// Gets and renews certificates while this node leads.
#[derive(Clone)]
pub(super) struct CertificateIssuer {
    cluster: Cluster,
    dns: DnsController,
    acme: Acme,
}

/// Why a certificate was not issued.
#[derive(Debug, thiserror::Error)]
enum IssueError {
    #[error("the ACME server: {0}")]
    Acme(#[from] instant_acme::Error),
    #[error("the ACME server does not offer DNS-01 for the name")]
    NoChallenge,
    #[error("the ACME server rejected the challenge: {0}")]
    Denied(String),
    #[error("cannot publish the challenge in DNS: {0}")]
    Dns(#[from] dns::SyncError),
    #[error("invalid key: {0}")]
    Key(#[from] rcgen::Error),
    #[error("the account file {}: {source}", path.display())]
    Account { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    #[error(transparent)]
    Vault(#[from] VaultError),
    #[error("cannot store the certificate: {0}")]
    NotStored(String),
    #[error(
        "the current certificate also covers {0}, which is not an MX name: renew it with `mxfleet \
         name cert add`, or remove it with `mxfleet name cert remove`"
    )]
    CoversOthers(String),
}

impl IssueError {
    /// Whether it is one of these errors of RFC 8555 section 6.7.
    fn is_any_of(&self, kinds: &[&str]) -> bool {
        let Self::Acme(instant_acme::Error::Api(problem)) = self else { return false };
        let kind = problem.r#type.as_deref().and_then(|kind| kind.rsplit(':').next());
        kind.is_some_and(|kind| kinds.contains(&kind))
    }
}

impl CertificateIssuer {
    pub(super) fn new(cluster: Cluster, dns: DnsController, acme: Acme) -> Self {
        Self { cluster, dns, acme }
    }

    /// Never ends.
    pub(super) async fn run(self) {
        let mut paused: HashMap<String, Instant> = HashMap::new();
        let mut used = String::new();
        loop {
            sleep(CHECK_EVERY).await;
            let state = self.cluster.view();
            let directory = state.settings().get(settings::mx::ACME_DIRECTORY);
            let Some(directory) = directory.filter(|_| self.cluster.is_leader()) else { continue };
            let primary = state.settings().get(settings::mx::DNS_PRIMARY);
            let uses = format!("{directory} {primary:?}");
            if uses != used {
                (paused, used) = (HashMap::new(), uses); // the new settings may work
            }
            paused.retain(|_, until| *until > Instant::now());
            let now_ms = wall_ms();
            let due = due(&state, now_ms).find(|name| !paused.contains_key(*name));
            let Some(name) = due else { continue };
            let order = NewCertificate::of(&state, name);
            match self.issue(&state, directory, &order).await {
                Ok(()) => tracing::info!(name, "issued a certificate"),
                Err(error) => {
                    tracing::warn!(name, "cannot issue a certificate: {error}");
                    let is_limited = error.is_any_of(&["rateLimited"]);
                    let pause = if is_limited { LONG_PAUSE } else { PAUSE };
                    for name in order.names {
                        self.record_error(&name, &error).await;
                        paused.insert(name, Instant::now() + pause);
                    }
                }
            }
        }
    }

    /// Record an error in the replicated state, so that an operator sees it on any node.
    async fn record_error(&self, name: &str, error: &IssueError) {
        let (name, text) = (name.to_owned(), Some(error.to_string()));
        let command = Command::Certificate(CertificateCommand::Fault { name, text });
        match self.cluster.change(ACTOR, wall_ms(), command).await {
            Ok(Ok(_)) => {}
            Ok(Err(refusal)) => {
                tracing::debug!(%refusal, "a name without a certificate was removed");
            }
            Err(error) => tracing::debug!(%error, "cannot record a certificate error"),
        }
    }

    async fn issue(
        &self,
        state: &State,
        directory: &str,
        new: &NewCertificate,
    ) -> Result<(), IssueError> {
        if let Some(name) = &new.would_lose {
            return Err(IssueError::CoversOthers(name.clone()));
        }
        let mut order = match self.order(state, directory, new).await {
            Err(error) if error.is_any_of(account::REJECTED) => {
                tracing::info!("creating another ACME account: {error}");
                account::forget(&self.acme)?;
                self.order(state, directory, new).await?
            }
            ordered => ordered?,
        };
        let mut owners = Vec::new();
        let proven = self.prove(&mut order, &mut owners).await;
        for owner in owners {
            if let Err(error) = self.dns.publish_text(owner.clone(), None).await {
                tracing::warn!(owner, "cannot remove the challenge from DNS: {error}");
            }
        }
        proven?;
        let mut key = self.key(state, new)?;
        match finalize(&mut order, new, &key).await {
            Err(error) if error.is_any_of(&["badPublicKey", "badCSR"]) => {
                key = KeyPair::generate()?;
                finalize(&mut order, new, &key).await?;
            }
            finalized => finalized?,
        }
        let chain_pem = order.poll_certificate(&TIMEOUT).await?;
        let key_pem = key.serialize_pem();
        let primary = new.names.first().map(String::as_str);
        let row = seal(&self.cluster, &chain_pem, key_pem.as_bytes(), primary)?;
        let command = Command::Certificate(CertificateCommand::Put(row));
        match self.cluster.change(ACTOR, wall_ms(), command).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(refusal)) => Err(IssueError::NotStored(refusal.to_string())),
            Err(error) => Err(IssueError::NotStored(error.to_string())),
        }
    }

    async fn order(
        &self,
        state: &State,
        directory: &str,
        new: &NewCertificate,
    ) -> Result<Order, IssueError> {
        let account = account::open(&self.acme, state, directory).await?;
        let identifiers: Vec<_> = new.names.iter().cloned().map(Identifier::Dns).collect();
        Ok(account.new_order(&NewOrder::new(&identifiers)).await?)
    }

    /// Complete the challenges. `owners` gets the records that were published for that.
    async fn prove(&self, order: &mut Order, owners: &mut Vec<String>) -> Result<(), IssueError> {
        let mut authorizations = order.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization?;
            if authorization.status == AuthorizationStatus::Valid {
                continue;
            }
            let owner = format!("_acme-challenge.{}", authorization.identifier());
            owners.push(owner.clone());
            let challenge = authorization.challenge(ChallengeType::Dns01);
            let mut challenge = challenge.ok_or(IssueError::NoChallenge)?;
            let text = challenge.key_authorization().dns_value();
            self.dns.publish_text(owner, Some(text)).await?;
            challenge.set_ready().await?;
        }
        match order.poll_ready(&TIMEOUT).await? {
            OrderStatus::Ready | OrderStatus::Valid => Ok(()),
            other => Err(IssueError::Denied(format!("the order is {other:?}"))),
        }
    }

    /// The current key of the names, or a new one.
    fn key(&self, state: &State, new: &NewCertificate) -> Result<KeyPair, IssueError> {
        let is_current = |row: &&Certificate| Some(row.id()) == new.key_of;
        let Some(row) = state.certificates().iter().find(is_current) else {
            return Ok(KeyPair::generate()?);
        };
        let pem = self.cluster.open_sealed(row.about(), &row.sealed_key)?;
        Ok(KeyPair::from_pem(&String::from_utf8_lossy(&pem))?)
    }
}

/// Request the certificate for this key.
async fn finalize(
    order: &mut Order,
    new: &NewCertificate,
    key: &KeyPair,
) -> Result<(), IssueError> {
    let mut params = CertificateParams::new(new.names.clone())?;
    params.distinguished_name = DistinguishedName::new();
    Ok(order.finalize_csr(params.serialize_request(key)?.der()).await?)
}
