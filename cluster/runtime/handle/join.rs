//! Creating a fleet, and joining one.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use mxfleet_state::Command;
use mxfleet_state::hosts::{ClusterCommand, NewHost, NodeAddress, TOKEN_LIFE_MAX};
use mxfleet_util::{random_id, random_secret};
use rcgen::KeyPair;
use rustls::pki_types::CertificateDer;
use tokio::time::timeout;

use crate::handle::token::Token;
use crate::handle::{Cluster, ManageError};
use crate::identity::authority::{self, Authority, AuthorityError};
use crate::identity::{DataDir, Identity};
use crate::node::{ClusterConfig, Node};
use crate::transport;
use crate::transport::wire::JoinResponse;

/// How often a node reports that it is still joining.
const REPORT_EVERY: Duration = Duration::from_secs(3);

/// Why a node cannot create or join a fleet.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The data folder already belongs to a fleet.
    #[error("{0} belongs to a fleet already")]
    AlreadyInFleet(PathBuf),
    /// A file could not be read or written.
    #[error("{path}: {source}")]
    Io {
        /// The data folder that contains the file.
        path: PathBuf,
        source: io::Error,
    },
    /// A key or certificate could not be created.
    #[error("{0}")]
    Key(String),
    /// The address that this node advertises is not one at which other nodes can reach it.
    #[error("other nodes cannot reach {0}; configure the address at which they reach this one")]
    Address(String),
    /// The fleet did not answer. Retry with the same token.
    #[error("the fleet did not answer, try again with the same token: {0}")]
    Unreachable(String),
    /// The fleet refused the new host, or is not the fleet of the token.
    #[error("the fleet refused: {0}")]
    Refused(String),
}

impl From<AuthorityError> for JoinError {
    fn from(error: AuthorityError) -> Self {
        Self::Key(error.to_string())
    }
}

impl ClusterConfig {
    /// Returns whether the data folder belongs to a fleet, so that [`Cluster::start`] can be
    /// called.
    pub fn is_member(&self) -> bool {
        DataDir::new(self.dir.clone()).is_member()
    }
}

impl Cluster {
    /// Creates a fleet with this host, named `name`, as its first member. Call [`Cluster::start`]
    /// next.
    ///
    /// # Errors
    ///
    /// Returns [`JoinError::AlreadyInFleet`] if the data folder has an identity or an unfinished
    /// recovery. Also fails if the keys and certificates cannot be created or written.
    pub fn init(config: &ClusterConfig, name: &str) -> Result<(), JoinError> {
        let data_dir = DataDir::new(config.dir.clone());
        if data_dir.is_member() || data_dir.has_unfinished_recovery() {
            return Err(JoinError::AlreadyInFleet(config.dir.clone()));
        }
        let io = |source| JoinError::Io { path: config.dir.clone(), source };
        let now = (config.clock)();
        let fleet = random_id();
        let authority = Authority::create(fleet, now)?;
        let key = authority::new_key()?;
        let certificate = authority.sign(&authority::signing_request(&key)?, 1, now)?;
        data_dir.save_authority_keys(&[authority.key_pem()]).map_err(io)?;
        let identity = Identity {
            fleet: format!("{fleet:032x}"),
            node: 1,
            name: name.to_owned(),
            founder: true,
            begun: false,
            certified_at: now,
        };
        data_dir
            .save_identity(&identity, authority.certificate(), &certificate, &key.serialize_pem())
            .map_err(io)
    }

    /// Creates a token that lets one host named `name` join within `lifetime`, which is capped at
    /// an hour. The host may use the token again if it missed the answer.
    ///
    /// # Errors
    ///
    /// Returns [`ManageError::Refused`] if the name is invalid or taken, `lifetime` is zero, or too
    /// many tokens are unused. Also fails if the state is detached or the command cannot be
    /// committed.
    pub async fn issue_join_token(
        &self,
        name: &str,
        lifetime: Duration,
        actor: &str,
    ) -> Result<Token, ManageError> {
        let node = self.node()?;
        let fingerprint = authority::hash(&node.keyring.current(&self.view()));
        let token = Token { fingerprint, secret: random_secret() };
        let now = self.view().time().next_time(self.shared.view.time.now());
        let expires_at = now + lifetime.min(TOKEN_LIFE_MAX);
        let hash = authority::hash(&token.secret);
        let command = Command::Cluster(ClusterCommand::IssueToken {
            hash,
            name: name.to_owned(),
            expires_at,
        });
        self.change(actor, now, command).await??;
        Ok(token)
    }

    /// Joins the fleet of `token` through its host at `peer`. This host's private key is never
    /// sent. Call [`Cluster::start`] next.
    ///
    /// # Errors
    ///
    /// Returns [`JoinError::Unreachable`] if the fleet does not answer; retry with the same token.
    /// Returns [`JoinError::Refused`] if the fleet refuses the host or does not match the token.
    /// Also fails if the data folder belongs to a fleet, the advertised address is unusable, or
    /// keys cannot be created or stored.
    pub async fn join(
        config: &ClusterConfig,
        name: &str,
        peer: impl Into<NodeAddress>,
        token: &Token,
    ) -> Result<(), JoinError> {
        let (peer, resolver) = (peer.into(), config.resolver.clone());
        let ask = |host, csr: Vec<u8>| async move {
            transport::join(peer, resolver, token.fingerprint, &token.secret, &host, &csr).await
        };
        Self::join_with(config, name, token, ask).await
    }

    /// Joins a fleet like `join`, but calls `ask` to send the new host and its certificate request
    /// to the fleet.
    pub(crate) async fn join_with<
        F: Future<Output = Result<JoinResponse, transport::JoinError>>,
    >(
        config: &ClusterConfig,
        name: &str,
        token: &Token,
        ask: impl FnOnce(NewHost, Vec<u8>) -> F,
    ) -> Result<(), JoinError> {
        let data_dir = DataDir::new(config.dir.clone());
        if data_dir.is_member() || data_dir.has_unfinished_recovery() {
            return Err(JoinError::AlreadyInFleet(config.dir.clone()));
        }
        let io = |source| JoinError::Io { path: config.dir.clone(), source };
        let address = config.advertised().to_string();
        if address.parse::<NodeAddress>().is_err() {
            return Err(JoinError::Address(address));
        }
        // The key is stored first, so that a retry uses the same key and gets the same host ID.
        let key = match data_dir.pending_key().map_err(io)? {
            Some(pem) => KeyPair::from_pem(&pem).map_err(AuthorityError::from)?,
            None => {
                let key = authority::new_key()?;
                data_dir.save_pending_key(&key.serialize_pem()).map_err(io)?;
                key
            }
        };
        let csr = authority::signing_request(&key)?;
        let host = NewHost {
            name: name.to_owned(),
            address,
            version: config.version.clone(),
            key: authority::key_hash(&csr)?,
            protocol_version: config.protocol_version,
        };
        let joined = ask(host, csr.clone()).await.map_err(|error| match error {
            transport::JoinError::Refused(why) => JoinError::Refused(why),
            error => JoinError::Unreachable(error.to_string()),
        })?;
        if authority::hash(&joined.authority) != token.fingerprint {
            return Err(JoinError::Refused(
                "its certificate authority is not that of the token".into(),
            ));
        }
        let identity = Identity {
            fleet: format!("{:032x}", joined.fleet),
            node: joined.node,
            name: name.to_owned(),
            founder: false,
            begun: false,
            certified_at: (config.clock)(),
        };
        let authority = CertificateDer::from(joined.authority);
        let key_pem = joined.keys.iter().find(|pem| authority::matches_key(&authority, pem));
        let key_pem = key_pem.ok_or_else(|| {
            JoinError::Refused("it sent no key of its certificate authority".into())
        })?;
        let ca = Authority::load(&authority, key_pem)?;
        let certificate = ca.sign(&csr, joined.node, identity.certified_at)?;
        data_dir.save_authority_keys(&joined.keys).map_err(io)?;
        data_dir.save_joined_hosts(&joined.hosts).map_err(io)?;
        data_dir
            .save_identity(&identity, &authority, &certificate, &key.serialize_pem())
            .map_err(io)
    }

    /// Waits until this node's own host is in its applied state. Every few seconds, `report` gets
    /// the progress, or the reason why there is none.
    pub async fn wait_until_joined_with(&self, report: impl Fn(&str)) {
        let Ok(node) = self.node() else { return };
        while timeout(REPORT_EVERY, self.wait_until_joined()).await.is_err() {
            report(&progress(node));
        }
    }

    /// Waits until this node's own host is in its applied state, without reporting progress.
    pub async fn wait_until_joined(&self) {
        let Ok(node) = self.node() else { return };
        let mut applied = self.watch();
        while self.view().hosts().get(node.id()).is_none() && applied.changed().await.is_ok() {}
    }

    /// Removes a retired host, or with `force` a lost host. The other hosts refuse it from then on;
    /// it can only join again as a new host.
    ///
    /// # Errors
    ///
    /// Returns [`ManageError::Refused`] if the host is unknown, is the only host, may still receive
    /// mail through an MX name, or is not retired and `force` is false. Also fails if the state is
    /// detached or the command cannot be committed.
    pub async fn remove(&self, name: &str, force: bool, actor: &str) -> Result<(), ManageError> {
        self.apply_command(
            actor,
            Command::Cluster(ClusterCommand::Remove { name: name.to_owned(), force }),
        )
        .await
    }

    /// Marks the host `name` as preferred when the leader chooses the voters.
    ///
    /// # Errors
    ///
    /// Returns [`ManageError::Refused`] if there is no such host. Also fails if the state is
    /// detached or the command cannot be committed.
    pub async fn prefer_voter(&self, name: &str, actor: &str) -> Result<(), ManageError> {
        self.apply_command(
            actor,
            Command::Cluster(ClusterCommand::PreferVoter {
                name: name.to_owned(),
                preferred: true,
            }),
        )
        .await
    }

    async fn apply_command(&self, actor: &str, command: Command) -> Result<(), ManageError> {
        let now = (self.node()?.config.clock)();
        self.change(actor, now, command).await??;
        Ok(())
    }
}

/// Returns a message that describes what a joining node is waiting for.
fn progress(node: &Node) -> String {
    let (hosts, connected) = (node.forwarder.network.admission.newest(), node.endpoint.connected());
    let missing = hosts.hosts.iter().filter(|it| it.id != node.id() && !connected.contains(&it.id));
    let missing: Vec<&str> = missing.map(|host| host.address.as_str()).collect();
    if node.forwarder.proposer.space.is_log_blocked() {
        "there is no disk space for the replicated state".to_owned()
    } else if node.forwarder.proposer.leader().is_some_and(|leader| connected.contains(&leader)) {
        let megabytes = node.endpoint.received_bytes() as f64 / 1e6;
        format!("receiving the replicated state, {megabytes:.1} MB so far")
    } else if missing.is_empty() {
        format!(
            "no leader has called this host; check that the fleet has a quorum, and that its hosts \
             reach {} by UDP",
            node.endpoint.advertised()
        )
    } else {
        format!(
            "no answer from {}; check that these hosts run, and that UDP is allowed",
            missing.join(", ")
        )
    }
}
