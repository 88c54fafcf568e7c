//! Replaces the fleet's certificate authority (CA), for example after a host's disk was stolen.
//!
//! The replicated state has the CA's certificate. Its key is only on the disks of the hosts.
//!
//! 1. The host that runs the command creates a new CA, and a majority of the voters stores its key.
//!    Until then nothing has changed.
//! 2. A command puts the new certificate into the replicated state. Each host then signs a new
//!    certificate for itself. If it was down, it gets the key from another host.
//! 3. The leader encrypts all secrets again with the new key.
//!
//! Hosts accept each other by their own keys, so a host that was down meanwhile is not locked out.

use std::collections::BTreeSet;
use std::time::Duration;

use mxfleet_state::hosts::{ClusterCommand, Resealed};
use mxfleet_state::{Command, CommandError, HostId, State};
use openraft::rt::WatchReceiver as _;
use rustls::pki_types::CertificateDer;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::handle::{Cluster, ManageError};
use crate::housekeeping::{ACTOR, renewal};
use crate::identity::authority::Authority;
use crate::identity::vault;
use crate::node::Node;
use crate::timers;
use crate::transport::wire::{Answer, Ask};

/// The timeout for a host to store a key, or to send its keys.
const KEYS_TIMEOUT: Duration = timers::round_trips(12);
/// The maximum size of the secrets in one command: half of the size of a request.
const RESEAL_BYTES_MAX: usize = 256 << 10;

impl Cluster {
    /// Replaces the fleet's CA. Copies of the old key become useless, and unused join tokens become
    /// invalid.
    ///
    /// # Errors
    ///
    /// Returns [`ManageError::Io`] if this host cannot create or store the new key, and
    /// [`ManageError::Refused`] if no majority of the voters stores it; the old CA then stays in
    /// use. Also fails if the state is detached or the command cannot be committed.
    pub async fn rotate_ca(&self, actor: &str) -> Result<(), ManageError> {
        let node = self.node()?;
        let now = (node.config.clock)();
        let fleet = node.identity.fleet_id().unwrap_or_default();
        let ca = Authority::create(fleet, now).map_err(std::io::Error::other)?;
        let pem = ca.key_pem();
        node.keyring.add(std::slice::from_ref(&pem))?;
        distribute_key(node, &self.view(), &pem).await?;
        let command = Command::Cluster(ClusterCommand::ReplaceAuthority {
            certificate: ca.certificate().to_vec(),
        });
        self.change(actor, now, command).await??;
        adopt_current_ca(self.clone()).await;
        Ok(())
    }
}

/// Stores a new CA key on all hosts. A majority of the voters must succeed, so that each quorum has
/// the key.
async fn distribute_key(node: &Node, state: &State, pem: &str) -> Result<(), CommandError> {
    let mut asked = JoinSet::new();
    for id in state.hosts().iter().map(|host| host.id).filter(|id| *id != node.id()) {
        let (forwarder, pem) = (node.forwarder.clone(), pem.to_owned());
        asked.spawn(async move {
            let answer = timeout(KEYS_TIMEOUT, forwarder.ask(id, Ask::KeepKey { pem })).await;
            matches!(answer, Ok(Ok(Answer::Done))).then_some(id)
        });
    }
    let mut stored: BTreeSet<HostId> =
        mxfleet_util::results_of(asked).await.into_iter().flatten().collect();
    stored.insert(node.id());
    let membership = node.raft.metrics().borrow_watched().membership_config.membership().clone();
    let voters: BTreeSet<HostId> = membership.voter_ids().collect();
    if 2 * voters.intersection(&stored).count() > voters.len() {
        return Ok(());
    }
    Err(CommandError::conflict(
        "a majority of the voters must store the new key, but too few answer; nothing was changed",
    ))
}

/// Switches this host to the fleet's current CA, if it still uses an older CA.
pub(crate) async fn adopt_current_ca(cluster: Cluster) {
    let Ok(node) = cluster.node() else { return };
    let state = cluster.view();
    let certificate = node.keyring.current(&state);
    if certificate == node.keyring.certificate() {
        return;
    }
    let ca = match node.keyring.authority(&certificate) {
        Some(ca) => Some(ca),
        None => fetch(node, &state, &certificate).await,
    };
    let Some(ca) = ca else {
        return tracing::warn!(
            "no host sent the key of the fleet's new CA; it will be tried again"
        );
    };
    // The CA's certificate is stored last, so that all steps are repeated after an interruption.
    let followed = renewal::certify(node, &ca, (node.config.clock)());
    match followed.and_then(|()| node.keyring.set_certificate(certificate)) {
        Ok(()) => tracing::info!("using the fleet's new CA"),
        Err(error) => {
            tracing::warn!(%error, "the fleet's new CA could not be used; it will be tried again")
        }
    }
}

/// Fetches the key of the CA with this certificate from another host.
async fn fetch(node: &Node, state: &State, certificate: &CertificateDer<'_>) -> Option<Authority> {
    for host in state.hosts().iter().filter(|host| host.id != node.id()) {
        let answer = timeout(KEYS_TIMEOUT, node.forwarder.ask(host.id, Ask::Keys)).await;
        let Ok(Ok(Answer::Keys(keys))) = answer else { continue };
        if let Err(error) = node.keyring.add(&keys) {
            tracing::warn!(%error, "the keys of the fleet's CA could not be stored");
            return None;
        }
        if let Some(ca) = node.keyring.authority(certificate) {
            return Some(ca);
        }
    }
    None
}

/// Re-encrypts the secrets that are sealed with an old key, if this node is the leader.
pub(crate) async fn reseal(cluster: Cluster) {
    let Ok(node) = cluster.node() else { return };
    let state = cluster.view();
    let follows = node.keyring.current(&state) == node.keyring.certificate();
    // Finding the key in use is slow, and only a rotation brings a second one.
    if !follows || !node.is_leader() || node.keyring.keys().len() < 2 {
        return;
    }
    let (Some(in_use), others) = node.keyring.vault_keys() else { return };
    let (mut secrets, mut bytes) = (Vec::new(), 0);
    for secret in state.sealed_secrets() {
        let (about, before) = (secret.about, secret.sealed);
        if vault::open(&in_use, &about, &before).is_ok() {
            continue;
        }
        // A secret that no key opens is reported by the code that uses it.
        let plain = others.iter().find_map(|key| vault::open(key, &about, &before).ok());
        let Some(after) = plain.and_then(|plain| vault::seal(&in_use, &about, &plain).ok()) else {
            continue;
        };
        bytes += before.len() + after.len();
        secrets.push(Resealed { before, after });
        if bytes >= RESEAL_BYTES_MAX {
            break; // the next round continues
        }
    }
    if secrets.is_empty() {
        return;
    }
    let (count, now) = (secrets.len(), (node.config.clock)());
    // If there is no quorum, the next round tries again.
    if let Ok(Ok(_)) = cluster
        .change(ACTOR, now, Command::Cluster(ClusterCommand::ResealSecrets { secrets }))
        .await
    {
        tracing::info!(count, "encrypted secrets with the key of the fleet's new CA");
    }
}
