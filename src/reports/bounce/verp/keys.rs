//! The keys that sign return paths. They are replicated, so that every host can verify all return
//! paths; encrypted in the replicated state; and replaced regularly.

use std::time::Duration;

use mxfleet_base::system::clock::wall_time;
use mxfleet_base::system::random;
use mxfleet_cluster::{Cluster, ProposeError};
use mxfleet_state::return_paths::{ReturnKey, ReturnPathCommand};
use mxfleet_state::{Command, StateView, VaultError};
use mxfleet_util::Ticks;
use mxfleet_util::duration::days;
use ring::hmac;

/// How long a key is used for new signatures.
const KEY_LIFE: Duration = days(30);
/// How often a node checks whether a new key is due. The first node to notice proposes the key.
const ROTATION_CHECK_INTERVAL: Duration = Duration::from_hours(1);
/// The actor that the audit log shows for key changes.
const ACTOR: &str = "node";

/// A key that is ready to sign and verify return paths.
#[derive(Debug, Clone)]
pub struct SigningKey {
    pub(super) number: u32,
    pub(super) hmac: hmac::Key,
}

/// The reason why a new signing key could not be created.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// Proposing the key to the fleet failed.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// The key could not be encrypted for the replicated state.
    #[error(transparent)]
    Vault(#[from] VaultError),
    /// The operating system provides no random bytes.
    #[error("the system provides no random bytes for a key")]
    Entropy,
}

impl SigningKey {
    /// Creates an HMAC-SHA256 key from `secret`. `number` identifies the key in return paths.
    pub fn new(number: u32, secret: &[u8]) -> Self {
        Self { number, hmac: hmac::Key::new(hmac::HMAC_SHA256, secret) }
    }
}

/// Decrypts and returns the keys that sign return paths, newest first.
///
/// # Errors
///
/// Fails if this host cannot decrypt one of the keys.
pub fn signing_keys(view: &dyn StateView) -> Result<Vec<SigningKey>, VaultError> {
    let open = |key: &ReturnKey| {
        let secret = view.open_sealed(&ReturnKey::seal_context(key.number), &key.sealed)?;
        Ok(SigningKey::new(key.number, &secret))
    };
    view.state().return_paths().keys().iter().map(open).collect()
}

/// Creates the first signing key, if the fleet has none.
///
/// # Errors
///
/// Fails if a key is needed and cannot be generated, encrypted or proposed, as without a quorum.
/// The call can be retried.
pub async fn ensure_key(cluster: &Cluster) -> Result<(), KeyError> {
    match cluster.view().return_paths().keys() {
        [] => propose_next_key(cluster).await,
        _ => Ok(()),
    }
}

/// Switches to a new signing key, unless the fleet has no key yet. Return paths signed with the
/// previous key remain valid.
///
/// # Errors
///
/// Fails if the new key cannot be generated, encrypted or proposed, as without a quorum.
pub async fn replace_key(cluster: &Cluster) -> Result<(), KeyError> {
    match cluster.view().return_paths().keys() {
        [] => Ok(()),
        _ => propose_next_key(cluster).await,
    }
}

/// Replaces the signing key whenever it is older than `KEY_LIFE`, until the stop.
pub async fn rotate(cluster: Cluster) {
    let mut ticks = Ticks::new(ROTATION_CHECK_INTERVAL);
    while ticks.tick().await {
        let view = cluster.view();
        let now = wall_time();
        let is_old =
            view.return_paths().keys().first().is_some_and(|key| now - key.since >= KEY_LIFE);
        if is_old
            && view.domains().any_uses_verp()
            && let Err(error) = propose_next_key(&cluster).await
        {
            tracing::warn!(%error, "cannot replace the key that signs return paths");
        }
    }
}

/// Generates and proposes the next signing key. If another node was faster, that node's key is
/// used.
async fn propose_next_key(cluster: &Cluster) -> Result<(), KeyError> {
    let newest = cluster.view().return_paths().keys().first().map_or(0, |key| key.number);
    let number = newest.saturating_add(1);
    let secret = random::secret().ok_or(KeyError::Entropy)?;
    let sealed = cluster.seal(&ReturnKey::seal_context(number), &secret)?;
    let command = Command::ReturnPath(ReturnPathCommand::AddKey { number, sealed });
    match cluster.change(ACTOR, wall_time(), command).await? {
        Ok(_) => tracing::info!(number, "replaced the key that signs return paths"),
        Err(refusal) => tracing::debug!(%refusal, "another node has created the key"),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_replicated_state_does_not_contain_what_signs() {
        let cluster = Cluster::detached();
        ensure_key(&cluster).await.unwrap();
        let view = cluster.view();
        let [row] = view.return_paths().keys() else { panic!("one key") };
        let secret =
            cluster.open_sealed(&ReturnKey::seal_context(row.number), &row.sealed).unwrap();
        assert_eq!(secret.len(), 32);
        assert!(!row.sealed.windows(8).any(|part| secret.windows(8).any(|s| s == part)));
        let signed = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &secret), b"path");
        let keys = signing_keys(&cluster).unwrap();
        assert!(hmac::verify(&keys[0].hmac, b"path", signed.as_ref()).is_ok());
    }
}
