//! Gets certificates for MX names from an ACME server (RFC 8555) while this node leads.
//!
//! DNS-01 challenges need no host, so that a new name has its certificate before it is published
//! (`State::awaits_certificate`). A renewed certificate keeps its key, so that the TLSA records
//! stay valid.

mod account;
mod challenge;
mod client;
mod order;
mod pauses;

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use instant_acme::{
    AuthorizationStatus, ChallengeType, Identifier, NewOrder, Order, OrderStatus, RetryPolicy,
};
use mxfleet_base::system::clock::wall_time;
use mxfleet_cluster::Cluster;
use mxfleet_delivery::client::{ClientError, Roots, verifying_tls_config};
use mxfleet_state::certificates::{Certificate, CertificateCommand};
use mxfleet_state::{Command, State, VaultError, settings};
use mxfleet_util::tick;
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use tokio::time::Instant;

use self::challenge::{Challenge, Progress};
use self::client::Client;
use self::order::{NewCertificate, names_due};
use self::pauses::Pauses;
use super::certificates::{CertificateError, seal_certificate};
use super::dns::{DnsAccess, SyncError};

const CHECK_EVERY: Duration = Duration::from_secs(5);
/// The longest wait for a rejected challenge record to expire from DNS caches. Few resolvers cache
/// for longer.
const CACHE_WAIT_MAX: Duration = Duration::from_hours(24);
/// How long the ACME server may take to validate a challenge, or to sign a certificate.
const TIMEOUT: RetryPolicy = RetryPolicy::new().timeout(Duration::from_mins(5));
/// The actor name of this task's commands, for the audit log.
const ACTOR: &str = "acme";

/// This host's configuration for requesting certificates from an ACME server.
#[derive(Debug, Clone)]
pub(super) struct AcmeOptions {
    /// The file with the trusted roots for the ACME server's TLS certificate. `None` means the
    /// system's roots.
    pub(super) ca_file: Option<PathBuf>,
    /// The file that stores this host's ACME account.
    pub(super) account_file: PathBuf,
}

/// The task that obtains and renews certificates while this node is the leader.
#[derive(Clone)]
pub(super) struct CertificateIssuer {
    pub(super) cluster: Cluster,
    pub(super) dns: DnsAccess,
    pub(super) acme: AcmeOptions,
}

/// Why a certificate was not issued.
#[derive(Debug, thiserror::Error)]
enum IssueError {
    #[error("the ACME server: {0}")]
    Acme(#[from] instant_acme::Error),
    #[error("the ACME server does not offer DNS-01 for the name")]
    NoChallenge,
    /// The ACME server rejected the challenge. The duration is the TTL of the challenge record.
    #[error("the ACME server rejected the challenge: {0}")]
    Denied(String, Duration),
    #[error(transparent)]
    Roots(#[from] ClientError),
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
    /// Returns how long the ACME server's resolver may still answer with a rejected challenge.
    fn cache_wait(&self) -> Duration {
        if let Self::Denied(_, ttl) = self { CACHE_WAIT_MAX.min(*ttl) } else { Duration::ZERO }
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
    /// Orders certificates as they become due. Never returns.
    pub(super) async fn run(self) {
        let (mut pauses, mut used) = (Pauses::default(), None);
        loop {
            tick(CHECK_EVERY).await;
            let state = self.cluster.view();
            let directory = state.settings().get(settings::mx::ACME_DIRECTORY);
            let Some(directory) = directory.filter(|_| self.cluster.acts_for_fleet()) else {
                continue;
            };
            let uses = Some((directory.to_owned(), self.dns.target(&state)));
            if uses != used {
                (pauses, used) = (Pauses::default(), uses); // the new settings may work
            }
            let is_ready = |name: &&str| !pauses.is_paused(name, Instant::now());
            let Some(name) = names_due(&state, wall_time()).find(is_ready) else { continue };
            let order = NewCertificate::for_name(&state, name);
            let (issued, retry_after) = match self.client() {
                Ok(client) => {
                    (self.issue(&client, &state, directory, &order).await, client.retry_after())
                }
                Err(error) => (Err(error), None),
            };
            match issued {
                Ok(()) => {
                    tracing::info!(name, "issued a certificate");
                    order.names.iter().for_each(|name| pauses.succeed(name));
                }
                Err(error) => {
                    self.report_error(directory, &order, &error).await;
                    let asked = error.cache_wait().max(retry_after.unwrap_or_default());
                    for name in order.names {
                        pauses.fail(name, asked, Instant::now());
                    }
                }
            }
        }
    }

    fn client(&self) -> Result<Client, IssueError> {
        let roots = self.acme.ca_file.clone().map_or(Roots::System, Roots::File);
        Ok(Client::new(verifying_tls_config(&roots)?))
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
        client: &Client,
        state: &State,
        directory: &str,
        new: &NewCertificate,
    ) -> Result<(), IssueError> {
        if let Some(name) = &new.would_lose {
            return Err(IssueError::CoversOthers(name.clone()));
        }
        let mut order = match self.order(client, state, directory, new).await {
            Err(error) if error.is_any_of(account::REJECTED_ACCOUNT_ERRORS) => {
                tracing::info!("creating another ACME account: {error}");
                account::forget(&self.acme)?;
                self.order(client, state, directory, new).await?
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
        client: &Client,
        state: &State,
        directory: &str,
        new: &NewCertificate,
    ) -> Result<Order, IssueError> {
        let account = account::open(&self.acme, client, state, directory).await?;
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
        let polled = order.poll_ready(&TIMEOUT).await;
        if order.state().status != OrderStatus::Invalid {
            return Ok(polled.map(drop)?);
        }
        let ttl = challenges.iter().map(|record| record.ttl).max();
        Err(IssueError::Denied(why_invalid(order).await?, ttl.unwrap_or_default()))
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

/// Returns why an order is invalid. Let's Encrypt states that only in the challenge that has failed
/// (RFC 8555 section 8.2).
async fn why_invalid(order: &mut Order) -> Result<String, IssueError> {
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        let challenges = &authorization.refresh().await?.challenges;
        if let Some(problem) = challenges.iter().find_map(|challenge| challenge.error.as_ref()) {
            return Ok(problem.to_string());
        }
    }
    Ok(order.state().error.as_ref().map_or_else(|| "no reason".to_owned(), ToString::to_string))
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
