//! A node's folder, with the files that identify it.
//!
//! ```text
//! identity.json   fleet, node id, name
//! ca.pem          the certificate of the fleet's CA
//! ca.key          its key, and others during its replacement (`keyring.rs`)
//! node.pem node.key   this node's certificate and key; the key never leaves the host
//! hosts.json      the hosts of the fleet when this node joined
//! version.json    the program that the data folder needs (`raft/version_file.rs`)
//! time            when this node last ran
//! raft/ raft.guard snapshots/
//! ```

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use mxfleet_state::HostId;
use mxfleet_util::{UnixTime, block_in_place, replace_file};
use pem::{EncodeConfig, LineEnding, Pem};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde::{Deserialize, Serialize};

use crate::identity::hosts::HostList;

const IDENTITY: &str = "identity.json";
const AUTHORITY: &str = "ca.pem";
const AUTHORITY_KEY: &str = "ca.key";
/// The line that ends each key in the file `ca.key`.
const KEY_END: &str = "-----END PRIVATE KEY-----\n";
const CERTIFICATE: &str = "node.pem";
const KEY: &str = "node.key";
/// The file that records when this node last ran, in the fleet's agreed time.
const TIME: &str = "time";
/// The file with this node's key during an unfinished join, so that a retry uses the same key.
const PENDING_KEY: &str = "join.key";
const HOSTS: &str = "hosts.json";
/// The folder in which a recovery keeps the new fleet while moving it into place; see
/// `recovery/takeover.rs`.
pub(crate) const NEW_FLEET: &str = "new-fleet";

/// The fleet, ID and name of a node, as stored in `identity.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Identity {
    /// The ID of the fleet, as 32 hexadecimal digits.
    pub(crate) fleet: String,
    pub(crate) node: HostId,
    pub(crate) name: String,
    /// Whether this node created the fleet.
    pub(crate) founder: bool,
    /// Whether this node has ever used its Raft log. If so, the log must exist.
    pub(crate) begun: bool,
    /// When this node's certificate was signed.
    pub(crate) certified_at: UnixTime,
}

impl Identity {
    pub(crate) fn fleet_id(&self) -> Option<u128> {
        u128::from_str_radix(&self.fleet, 16).ok()
    }
}

/// The folder that holds a node's identity, keys, Raft log and snapshots.
#[derive(Debug, Clone)]
pub(crate) struct DataDir {
    dir: PathBuf,
}

/// Returns the paths of the files with private keys in the node's folder `dir`.
pub fn secret_files(dir: &Path) -> Vec<PathBuf> {
    [AUTHORITY_KEY, KEY, PENDING_KEY].map(|name| dir.join(name)).to_vec()
}

/// A node's identity with its key and certificates, as loaded from disk.
pub(crate) struct StoredIdentity {
    pub(crate) identity: Identity,
    pub(crate) fleet: u128,
    pub(crate) authority: CertificateDer<'static>,
    pub(crate) certificate: CertificateDer<'static>,
    pub(crate) key: PrivateKeyDer<'static>,
}

impl DataDir {
    pub(crate) fn new(dir: PathBuf) -> Self {
        Self { dir }
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    pub(crate) fn log(&self) -> PathBuf {
        self.dir.join("raft")
    }

    /// Returns the path of the Raft log's guard file. It is outside the log's folder, so that the
    /// two are not deleted together.
    pub(crate) fn guard_file(&self) -> PathBuf {
        self.dir.join("raft.guard")
    }

    pub(crate) fn snapshots(&self) -> PathBuf {
        self.dir.join("snapshots")
    }

    /// Returns whether this node belongs to a fleet.
    pub(crate) fn is_member(&self) -> bool {
        self.dir.join(IDENTITY).exists()
    }

    /// Returns whether a recovery or restore was interrupted.
    pub(crate) fn has_unfinished_recovery(&self) -> bool {
        self.dir.join(NEW_FLEET).exists()
    }

    /// Returns when this node's certificate was signed, or `None` if `identity.json` cannot be
    /// read.
    pub(crate) fn certified_at(&self) -> Option<UnixTime> {
        let identity: Identity =
            serde_json::from_slice(&fs::read(self.dir.join(IDENTITY)).ok()?).ok()?;
        Some(identity.certified_at)
    }

    /// Writes the node's certificates, key and identity. `identity.json` comes last, because it
    /// makes the node a member.
    pub(crate) fn save_identity(
        &self,
        identity: &Identity,
        authority: &CertificateDer<'_>,
        certificate: &CertificateDer<'_>,
        key_pem: &str,
    ) -> io::Result<()> {
        self.set_authority(authority)?;
        self.write(CERTIFICATE, to_pem(certificate).as_bytes(), 0o644)?;
        self.write(KEY, key_pem.as_bytes(), 0o600)?;
        self.write(IDENTITY, &serde_json::to_vec_pretty(identity)?, 0o644)?;
        match fs::remove_file(self.dir.join(PENDING_KEY)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    pub(crate) fn identity(&self) -> io::Result<Identity> {
        Ok(serde_json::from_slice(&fs::read(self.dir.join(IDENTITY))?)?)
    }

    pub(crate) fn load(&self) -> io::Result<StoredIdentity> {
        let identity = self.identity()?;
        let fleet = identity
            .fleet_id()
            .ok_or_else(|| invalid_data(format!("{IDENTITY}: fleet is not an id")))?;
        let certificate = |name: &str| {
            CertificateDer::from_pem_file(self.dir.join(name))
                .map_err(|error| invalid_data(format!("{name}: {error}")))
        };
        let key = PrivateKeyDer::from_pem_file(self.dir.join(KEY))
            .map_err(|error| invalid_data(format!("{KEY}: {error}")))?;
        let (authority, certificate) = (certificate(AUTHORITY)?, certificate(CERTIFICATE)?);
        Ok(StoredIdentity { identity, fleet, authority, certificate, key })
    }

    /// Returns the hosts that the fleet had when this node joined.
    pub(crate) fn joined_hosts(&self) -> io::Result<HostList> {
        match fs::read(self.dir.join(HOSTS)) {
            Ok(bytes) => Ok(serde_json::from_slice(&bytes)?),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(HostList::default()),
            Err(error) => Err(error),
        }
    }

    pub(crate) fn save_joined_hosts(&self, hosts: &HostList) -> io::Result<()> {
        self.write(HOSTS, &serde_json::to_vec(hosts)?, 0o600)
    }

    /// Replaces `identity.json` atomically.
    pub(crate) fn set_identity(&self, identity: &Identity) -> io::Result<()> {
        self.write(IDENTITY, &serde_json::to_vec_pretty(identity)?, 0o644)
    }

    pub(crate) fn set_certificate(&self, certificate: &CertificateDer<'_>) -> io::Result<()> {
        self.write(CERTIFICATE, to_pem(certificate).as_bytes(), 0o644)
    }

    pub(crate) fn node_key_pem(&self) -> io::Result<String> {
        fs::read_to_string(self.dir.join(KEY))
    }

    /// Returns the CA's keys in PEM, newest first.
    pub(crate) fn authority_keys(&self) -> io::Result<Vec<String>> {
        let text =
            none_if_missing(fs::read_to_string(self.dir.join(AUTHORITY_KEY)))?.unwrap_or_default();
        Ok(text.split_inclusive(KEY_END).map(str::to_owned).collect())
    }

    pub(crate) fn save_authority_keys(&self, keys: &[String]) -> io::Result<()> {
        self.write(AUTHORITY_KEY, keys.concat().as_bytes(), 0o600)
    }

    pub(crate) fn set_authority(&self, certificate: &CertificateDer<'_>) -> io::Result<()> {
        self.write(AUTHORITY, to_pem(certificate).as_bytes(), 0o644)
    }

    /// Returns this node's key from an unfinished join, in PEM, if there is one.
    pub(crate) fn pending_key(&self) -> io::Result<Option<String>> {
        none_if_missing(fs::read_to_string(self.dir.join(PENDING_KEY)))
    }

    pub(crate) fn save_pending_key(&self, pem: &str) -> io::Result<()> {
        self.write(PENDING_KEY, pem.as_bytes(), 0o600)
    }

    /// Returns the agreed time that this node saved when it last ran.
    pub(crate) fn saved_time(&self) -> Option<UnixTime> {
        fs::read_to_string(self.dir.join(TIME)).ok()?.trim().parse().ok().map(UnixTime::from_ms)
    }

    pub(crate) fn save_time(&self, time: UnixTime) -> io::Result<()> {
        self.write(TIME, time.ms().to_string().as_bytes(), 0o644)
    }

    fn write(&self, name: &str, bytes: &[u8], mode: u32) -> io::Result<()> {
        block_in_place(|| {
            fs::create_dir_all(&self.dir)?;
            replace_file(&self.dir.join(name), mode, |file| file.write_all(bytes))
        })
    }
}

fn none_if_missing(read: io::Result<String>) -> io::Result<Option<String>> {
    match read {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

fn invalid_data(what: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

/// Encodes a certificate as PEM (RFC 7468).
fn to_pem(certificate: &CertificateDer<'_>) -> String {
    let config = EncodeConfig::new().set_line_ending(LineEnding::LF);
    pem::encode_config(&Pem::new("CERTIFICATE", certificate.as_ref()), config)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::authority::{self, Authority};

    #[test]
    fn an_identity_is_loaded_again_and_its_secrets_are_private() {
        use std::os::unix::fs::PermissionsExt as _;
        let dir = tempfile::tempdir().unwrap();
        let data_dir = DataDir::new(dir.path().join("cluster"));
        assert!(!data_dir.is_member());
        let fleet = Authority::create(7, UnixTime::EPOCH).unwrap();
        let key = authority::new_key().unwrap();
        let certificate =
            fleet.sign(&authority::signing_request(&key).unwrap(), 1, UnixTime::EPOCH).unwrap();
        let identity = Identity {
            fleet: format!("{:032x}", 7),
            node: 1,
            name: "mx1".to_owned(),
            founder: true,
            begun: false,
            certified_at: UnixTime::EPOCH,
        };
        data_dir
            .save_identity(&identity, fleet.certificate(), &certificate, &key.serialize_pem())
            .unwrap();
        let stored = data_dir.load().unwrap();
        assert_eq!((stored.identity, stored.fleet), (identity, 7));
        assert_eq!(stored.certificate, certificate);
        assert_eq!(&stored.authority, fleet.certificate());
        let mode = fs::metadata(data_dir.dir().join(KEY)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }

    #[test]
    fn pem_of_any_length_is_decoded() {
        for length in 0..100_u8 {
            let der = CertificateDer::from((0..length).collect::<Vec<_>>());
            assert_eq!(CertificateDer::from_pem_slice(to_pem(&der).as_bytes()).unwrap(), der);
        }
    }
}
