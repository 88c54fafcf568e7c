//! Gets certificates for MX names from an ACME server (RFC 8555) while this node leads.
//!
//! DNS-01 challenges need no host, so that a new name has its certificate before it is published
//! (`State::awaits_certificate`). A renewed certificate keeps its key, so that the TLSA records
//! stay valid.

mod account;
mod challenge;
mod order;

use std::collections::HashMap;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use instant_acme::{
    AuthorizationStatus, ChallengeType, Identifier, NewOrder, Order, OrderStatus, RetryPolicy,
};
use mxfleet_base::system::clock::wall_time;
use mxfleet_cluster::Cluster;
use mxfleet_state::certificates::{Certificate, CertificateCommand};
use mxfleet_state::{Command, State, VaultError, settings};
use mxfleet_util::tick;
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use tokio::time::Instant;

use self::challenge::{Challenge, Progress};
use self::order::{NewCertificate, names_due};
use super::certificates::{CertificateError, seal_certificate};
use super::dns::{DnsAccess, SyncError};

const CHECK_EVERY: Duration = Duration::from_secs(5);
/// The pause after a failed order. ACME servers allow only a few failures per hour.
const FAILURE_PAUSE: Duration = Duration::from_mins(15);
/// The pause after the ACME server's rate limit is exceeded.
const RATE_LIMIT_PAUSE: Duration = Duration::from_hours(1);
/// The longest wait for a rejected challenge record to expire from DNS caches. Few resolvers cache
/// for longer.
const CACHE_WAIT_MAX: Duration = Duration::from_hours(24);
/// How long the ACME server may take to validate a challenge, or to sign a certificate.
const TIMEOUT: RetryPolicy = RetryPolicy::new().timeout(Duration::from_mins(5));
/// The actor name of this task's commands, for the audit log.
const ACTOR: &str = "acme";

/// This host's configuration for requesting certificates from an ACME server.
#[derive(Debug, Clone)]
pub struct AcmeOptions {
    /// The file with the trusted roots for the ACME server's TLS certificate. `None` means the
    /// system's roots.
    pub ca_file: Option<PathBuf>,
    /// The file that stores this host's ACME account.
    pub account_file: PathBuf,
}

/// The task that obtains and renews certificates while this node is the leader.
#[derive(Clone)]
pub(super) struct CertificateIssuer {
    cluster: Cluster,
    dns: DnsAccess,
    acme: AcmeOptions,
}

/// Why a certificate was not issued.
#[derive(Debug, thiserror::Error)]
enum IssueError {
    #[error("the ACME server: {0}")]
    Acme(#[from] instant_acme::Error),
    #[error("the ACME server does not offer DNS-01 for the name")]
    NoChallenge,
    /// The ACME server rejected the challenge. The duration is the TTL of the challenge record.
    #[error("the ACME server rejected the challenge: the order is {0:?}")]
    Denied(OrderStatus, Duration),
    #[error("cannot publish the challenge in DNS: {0}")]
    Dns(#[from] SyncError),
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
    /// Returns how long to wait after this error before ordering the same names again.
    fn retry_delay(&self) -> Duration {
        match self {
            // Until the TTL expires, the ACME server's resolver may still answer with the rejected
            // challenge.
            Self::Denied(_, ttl) => (*ttl).clamp(FAILURE_PAUSE, CACHE_WAIT_MAX),
            _ if self.is_any_of(&["rateLimited"]) => RATE_LIMIT_PAUSE,
            _ => FAILURE_PAUSE,
        }
    }

    /// Returns whether the ACME server reported one of the error types `kinds` (RFC 8555 section
    /// 6.7).
    fn is_any_of(&self, kinds: &[&str]) -> bool {
        let Self::Acme(instant_acme::Error::Api(problem)) = self else { return false };
        let kind = problem.r#type.as_deref().and_then(|kind| kind.rsplit(':').next());
        kind.is_some_and(|kind| kinds.contains(&kind))
    }
}

impl CertificateIssuer {
    pub(super) fn new(cluster: Cluster, dns: DnsAccess, acme: AcmeOptions) -> Self {
        Self { cluster, dns, acme }
    }

    /// Orders certificates as they become due. Never returns.
    pub(super) async fn run(self) {
        let mut paused: HashMap<String, Instant> = HashMap::new();
        let mut used = None;
        loop {
            tick(CHECK_EVERY).await;
            let state = self.cluster.view();
            let directory = state.settings().get(settings::mx::ACME_DIRECTORY);
            let Some(directory) = directory.filter(|_| self.cluster.acts_for_fleet()) else {
                continue;
            };
            let uses = Some((directory.to_owned(), self.dns.target(&state)));
            if uses != used {
                (paused, used) = (HashMap::new(), uses); // the new settings may work
            }
            paused.retain(|_, until| *until > Instant::now());
            let now = wall_time();
            let due = names_due(&state, now).find(|name| !paused.contains_key(*name));
            let Some(name) = due else { continue };
            let order = NewCertificate::for_name(&state, name);
            match self.issue(&state, directory, &order).await {
                Ok(()) => tracing::info!(name, "issued a certificate"),
                Err(error) => {
                    self.report_error(directory, &order, &error).await;
                    let until = Instant::now() + error.retry_delay();
                    paused.extend(order.names.into_iter().map(|name| (name, until)));
                }
            }
        }
    }

    /// Returns whether this node should still order `new` from the ACME server at `directory`.
    fn is_wanted(&self, directory: &str, new: &NewCertificate) -> bool {
        let state = self.cluster.view();
        self.cluster.acts_for_fleet()
            && state.settings().get(settings::mx::ACME_DIRECTORY) == Some(directory)
            && names_due(&state, wall_time()).any(|name| new.names.iter().any(|own| own == name))
    }

    /// Logs `error`, and records it for all names of `new` unless the certificate is no longer
    /// wanted.
    async fn report_error(&self, directory: &str, new: &NewCertificate, error: &IssueError) {
        tracing::warn!(name = new.names.first(), "cannot issue a certificate: {error}");
        if self.is_wanted(directory, new) {
            for name in &new.names {
                self.record_error(name, error).await;
            }
        }
    }

    /// Records an error in the replicated state, so that an operator sees it on any node.
    async fn record_error(&self, name: &str, error: &IssueError) {
        let (name, text) = (name.to_owned(), Some(error.to_string()));
        let command = Command::Certificate(CertificateCommand::Fault { name, text });
        match self.cluster.change(ACTOR, wall_time(), command).await {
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
            Err(error) if error.is_any_of(account::REJECTED_ACCOUNT_ERRORS) => {
                tracing::info!("creating another ACME account: {error}");
                account::forget(&self.acme)?;
                self.order(state, directory, new).await?
            }
            ordered => ordered?,
        };
        let mut challenges = Vec::new();
        let proven = self.complete_challenges(directory, new, &mut order, &mut challenges).await;
        for challenge in challenges {
            challenge.delete().await;
        }
        proven?;
        let mut key = self.reuse_or_generate_key(state, new)?;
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
        let row = seal_certificate(&self.cluster, &chain_pem, key_pem.as_bytes(), primary)?;
        let command = Command::Certificate(CertificateCommand::Put(row));
        match self.cluster.change(ACTOR, wall_time(), command).await {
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

    /// Completes the DNS-01 challenges of `order`. Appends the published records to `challenges`,
    /// for the caller to delete.
    async fn complete_challenges(
        &self,
        directory: &str,
        new: &NewCertificate,
        order: &mut Order,
        challenges: &mut Vec<Challenge>,
    ) -> Result<(), IssueError> {
        let mut authorizations = order.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization?;
            if authorization.status == AuthorizationStatus::Valid {
                continue;
            }
            let name = authorization.identifier().to_string();
            let challenge = authorization.challenge(ChallengeType::Dns01);
            let mut challenge = challenge.ok_or(IssueError::NoChallenge)?;
            let text = challenge.key_authorization().dns_value();
            let mut record = Challenge::new(self.dns.clone(), &name, text);
            let published = self.publish(directory, new, &mut record).await;
            challenges.push(record);
            published?;
            challenge.set_ready().await?;
        }
        match order.poll_ready(&TIMEOUT).await? {
            OrderStatus::Ready | OrderStatus::Valid => Ok(()),
            other => {
                let ttl = challenges.iter().map(|record| record.ttl).max();
                Err(IssueError::Denied(other, ttl.unwrap_or_default()))
            }
        }
    }

    /// Publishes a challenge record and waits until all name servers have it, reporting errors in
    /// the meantime.
    async fn publish(
        &self,
        directory: &str,
        new: &NewCertificate,
        record: &mut Challenge,
    ) -> Result<(), IssueError> {
        let mut reported = String::new();
        while let Progress::Waiting(error) = record.publish().await? {
            let Some(error) = error.map(IssueError::Dns) else { continue };
            if !self.is_wanted(directory, new) {
                return Err(error);
            }
            if error.to_string() != reported {
                reported = error.to_string();
                self.report_error(directory, new, &error).await;
            }
        }
        Ok(())
    }

    /// Returns the private key of the certificate that `new` renews, or generates a key if there is
    /// none.
    fn reuse_or_generate_key(
        &self,
        state: &State,
        new: &NewCertificate,
    ) -> Result<KeyPair, IssueError> {
        let is_current = |row: &&Certificate| Some(row.id()) == new.key_of;
        let Some(row) = state.certificates().iter().find(is_current) else {
            return Ok(KeyPair::generate()?);
        };
        let pem = self.cluster.open_sealed(row.seal_context(), &row.sealed_key)?;
        Ok(KeyPair::from_pem(&String::from_utf8_lossy(&pem))?)
    }
}

/// Finalizes the ACME order with a certificate signing request for `key`.
async fn finalize(
    order: &mut Order,
    new: &NewCertificate,
    key: &KeyPair,
) -> Result<(), IssueError> {
    let mut params = CertificateParams::new(new.names.clone())?;
    params.distinguished_name = DistinguishedName::new();
    Ok(order.finalize_csr(params.serialize_request(key)?.der()).await?)
}
