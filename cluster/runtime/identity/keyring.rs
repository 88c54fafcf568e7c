//! The keys of the fleet's certificate authority (CA) on this host.
//!
//! Every host has the CA's key, to sign its own certificate and to derive the key for replicated
//! secrets. There are several keys during a replacement of the CA; see
//! `housekeeping/ca_rotation.rs`.

use std::io;

use mxfleet_state::State;
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;

use crate::identity::DataDir;
use crate::identity::authority::{self, Authority};
use crate::identity::vault::{self, VaultKey};

/// The maximum number of CA keys on a host: the key in use, its replacement, and two older keys
/// that secrets may still be sealed with.
const KEYS_MAX: usize = 4;

/// The CA certificate that this host uses, and all its CA keys.
pub(crate) struct Keyring {
    data_dir: DataDir,
    ring: Mutex<Ring>,
}

struct Ring {
    certificate: CertificateDer<'static>,
    /// The private keys of the CAs in PEM, newest first.
    keys: Vec<String>,
}

impl Ring {
    fn key_of(&self, certificate: &CertificateDer<'_>) -> Option<&String> {
        self.keys.iter().find(|key| authority::matches_key(certificate, key))
    }
}

impl Keyring {
    /// Creates the keyring from the CA certificate and keys that were read from `data_dir`.
    pub(crate) fn new(
        data_dir: DataDir,
        certificate: CertificateDer<'static>,
        keys: Vec<String>,
    ) -> Self {
        Self { data_dir, ring: Mutex::new(Ring { certificate, keys }) }
    }

    pub(crate) fn certificate(&self) -> CertificateDer<'static> {
        self.ring.lock().certificate.clone()
    }

    /// Returns the certificate of the fleet's current CA. This host may still use an older CA.
    pub(crate) fn current(&self, state: &State) -> CertificateDer<'static> {
        let decided = state.hosts().ca_certificate().map(|der| CertificateDer::from(der.to_vec()));
        decided.unwrap_or_else(|| self.certificate())
    }

    pub(crate) fn keys(&self) -> Vec<String> {
        self.ring.lock().keys.clone()
    }

    /// Returns the CA with this certificate, or `None` if this host does not have its key.
    pub(crate) fn authority(&self, certificate: &CertificateDer<'_>) -> Option<Authority> {
        let ring = self.ring.lock();
        Authority::load(certificate, ring.key_of(certificate)?).ok()
    }

    /// Stores the keys in `new`, which are ordered newest first. Beyond `KEYS_MAX`, the oldest keys
    /// that are not in use are dropped.
    pub(crate) fn add(&self, new: &[String]) -> io::Result<()> {
        let mut ring = self.ring.lock();
        let mut keys = new.to_vec();
        keys.extend(ring.keys.iter().filter(|key| !new.contains(key)).cloned());
        let in_use = keys.iter().position(|key| authority::matches_key(&ring.certificate, key));
        if let Some(in_use) = in_use.filter(|at| *at >= KEYS_MAX) {
            keys.swap(in_use, KEYS_MAX - 1);
        }
        keys.truncate(KEYS_MAX);
        self.data_dir.save_authority_keys(&keys)?;
        ring.keys = keys;
        Ok(())
    }

    /// Stores `certificate` as the CA certificate that this host uses.
    pub(crate) fn set_certificate(&self, certificate: CertificateDer<'static>) -> io::Result<()> {
        let mut ring = self.ring.lock();
        self.data_dir.set_authority(&certificate)?;
        ring.certificate = certificate;
        Ok(())
    }

    /// Derives the encryption keys for replicated secrets: one from the CA key in use, and one from
    /// each other CA key.
    pub(crate) fn vault_keys(&self) -> (Option<VaultKey>, Vec<VaultKey>) {
        let ring = self.ring.lock();
        let in_use = ring.key_of(&ring.certificate);
        let others = ring.keys.iter().filter(|key| Some(*key) != in_use);
        let derive = |key: &String| vault::derive(key);
        (in_use.and_then(derive), others.filter_map(derive).collect())
    }
}

#[cfg(test)]
mod tests {
    use mxfleet_util::UnixTime;

    use super::*;

    #[test]
    fn the_key_in_use_is_never_removed() {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = DataDir::new(dir.path().join("cluster"));
        let ca = Authority::create(7, UnixTime::EPOCH).unwrap();
        let ring = Keyring::new(data_dir.clone(), ca.certificate().clone(), vec![ca.key_pem()]);
        let mut newest = String::new();
        for _ in 0..KEYS_MAX + 2 {
            newest = authority::new_key().unwrap().serialize_pem();
            ring.add(std::slice::from_ref(&newest)).unwrap();
            assert!(ring.authority(ca.certificate()).is_some());
        }
        assert_eq!(ring.keys().len(), KEYS_MAX);
        assert_eq!(ring.keys()[0], newest);
        assert_eq!(data_dir.authority_keys().unwrap(), ring.keys(), "also on disk");
        let (in_use, others) = ring.vault_keys();
        assert_eq!(in_use, vault::derive(&ca.key_pem()));
        assert_eq!(others.len(), KEYS_MAX - 1);
    }
}
