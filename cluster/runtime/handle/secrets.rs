//! Secrets in the replicated state: encrypted, so that only members of the fleet can read them.

use mxfleet_state::VaultError;

use crate::handle::{Cluster, Detached};
use crate::identity::vault::{VaultKey, open, seal};
use crate::node::Node;

impl Cluster {
    /// Encrypts a secret for the members of the fleet. `about` is associated data, which must be
    /// the same for decryption.
    ///
    /// # Errors
    ///
    /// Returns [`VaultError::NoKey`] if this host lacks the key of its CA, or cannot generate a
    /// random nonce.
    pub fn seal(&self, about: &[u8], secret: &[u8]) -> Result<Vec<u8>, VaultError> {
        seal(&vault_keys(self)?.0, about, secret)
    }

    /// Decrypts a secret that a member of the fleet has sealed with the same `about`.
    ///
    /// # Errors
    ///
    /// Returns [`VaultError::NoKey`] if this host does not have the key of the fleet's current CA
    /// yet; retry later. Returns [`VaultError::Damaged`] if the data is corrupt, or was sealed for
    /// another fleet or another `about`.
    pub fn open_sealed(&self, about: &[u8], sealed: &[u8]) -> Result<Vec<u8>, VaultError> {
        let (in_use, others) = vault_keys(self)?;
        let mut keys = std::iter::once(&in_use).chain(&others);
        let opened = keys.find_map(|key| open(key, about, sealed).ok());
        let failed = || match self.node() {
            // The key of a new CA has not arrived yet.
            Ok(Node { keyring, .. }) if keyring.current(&self.view()) != keyring.certificate() => {
                VaultError::NoKey
            }
            _ => VaultError::Damaged,
        };
        opened.ok_or_else(failed)
    }
}

/// Returns the current encryption key, and the other keys that secrets may still be sealed with.
fn vault_keys(cluster: &Cluster) -> Result<(VaultKey, Vec<VaultKey>), VaultError> {
    match cluster.node().map(|node| node.keyring.vault_keys()) {
        Ok((Some(in_use), others)) => Ok((in_use, others)),
        Ok((None, _)) => Err(VaultError::NoKey),
        // An all-zero key suffices, because a detached state never leaves the memory of this
        // process.
        Err(Detached) => Ok(([0; 32], Vec::new())),
    }
}
