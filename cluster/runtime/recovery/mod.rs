//! Backup, restore, and recovery from the loss of a quorum.
//!
//! A backup is one private file: a line of JSON with the certificate and keys of the CA, then a
//! snapshot. `restore` creates a fleet of one host from a backup, `recover` from a surviving host.
//! The new fleet has a new ID, so that hosts of the old one are refused. They can join again as new
//! hosts.

mod takeover;

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use data_encoding::HEXLOWER;
use mxfleet_state::hosts::NewHost;
use mxfleet_state::{HostId, State, rc2};
use mxfleet_util::duration::render_duration;
use mxfleet_util::{random_id, replace_file, spawn_blocking};
use openraft::RaftLogReader as _;
use openraft::storage::{RaftLogStorage as _, RaftStateMachine as _};
use openraft::vote::leader_id_adv::CommittedLeaderId;
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use serde::{Deserialize, Serialize};

use crate::handle::{Cluster, ManageError};
use crate::identity::authority::{self, Authority};
use crate::identity::{DataDir, Identity};
use crate::node::ClusterConfig;
use crate::raft::apply::OnFailure;
use crate::raft::log::{self, FileDisk, LogDisk, LogStore};
use crate::raft::machine::StateMachine;
use crate::raft::snapshot::{self, SnapshotDir};
use crate::raft::version_file::VersionFile;
use crate::raft::{LogId, Membership, Peer, SnapshotMeta, Vote};
use crate::timers;

const FORMAT: u32 = 1;
/// The maximum size of the first line of a backup.
const HEAD_BYTES_MAX: u64 = 64 << 10;

#[derive(Debug, Serialize, Deserialize)]
struct Head {
    mxfleet_backup: u32,
    applied_index: u64,
    authority_hex: String,
    authority_keys: Vec<String>,
    needs: VersionFile,
}

/// A backup that has been read, and that this program can restore.
#[derive(Debug)]
pub struct Backup {
    head: Head,
    /// The state in the backup, whose hosts a restored fleet lacks.
    pub state: State,
    /// The templates in a backup of 1.0.0-rc.2. The caller must save them before the restore.
    pub templates: rc2::Templates,
}

/// Why a restore or recovery failed.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    /// A file could not be read or written, or is invalid.
    #[error("{path}: {source}")]
    Io {
        /// The file or folder that caused the error.
        path: PathBuf,
        source: io::Error,
    },
    /// The data folder already belongs to a fleet.
    #[error(
        "{0} belongs to a fleet already; to leave that fleet, stop the node and move this \
         folder away"
    )]
    AlreadyInFleet(PathBuf),
    /// The key of the CA is missing, as on a host that was down during a replacement.
    #[error("the key of the fleet's certificate authority is missing; use another host or backup")]
    NoKey,
    /// The state cannot be used, for example because it needs a newer program.
    #[error("{0}")]
    Other(String),
}

/// The result of [`Cluster::recover`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovered {
    /// The log index of the recovered state.
    pub applied_index: u64,
    /// The number of applied log entries that may never have been committed.
    pub uncertain_entries: u64,
    /// Hosts that are no longer part of the fleet.
    pub lost: Vec<String>,
    /// The MX names that still point to the lost hosts.
    pub orphaned: Vec<String>,
}

/// Rewords an error in writing a backup, adding the path and any remedy.
fn cannot_write(path: &Path, error: &io::Error) -> io::Error {
    let why = match error.kind() {
        io::ErrorKind::AlreadyExists => "exists already; choose another file name".to_owned(),
        _ => format!("cannot be written: {error}"),
    };
    io::Error::new(error.kind(), format!("{} {why}", path.display()))
}

impl Cluster {
    /// Writes the replicated state, with all secrets of the fleet, to a new private file. Returns
    /// the age of the state, rounded up to seconds, or zero if it is current.
    ///
    /// # Errors
    ///
    /// Returns [`ManageError::Stale`] if the state may not be current and `allow_stale` is false.
    /// Returns [`ManageError::Io`] if `path` exists or cannot be written, or if the key of a new CA
    /// has not arrived yet. Also fails if the state is detached.
    pub async fn backup(&self, path: &Path, allow_stale: bool) -> Result<Duration, ManageError> {
        let node = self.node()?;
        let is_current = self.catch_up(timers::quorum_timeout()).await;
        let (state, path) = (self.view(), path.to_owned());
        let age = match is_current {
            true => Duration::ZERO,
            // The state's own clock shows its age, because that clock advances at least once a
            // minute.
            false => {
                Duration::from_secs(state.time().age(self.shared.view.time.now()).as_secs() + 1)
            }
        };
        if !is_current && !allow_stale {
            return Err(ManageError::Stale(render_duration(age)));
        }
        let fleet = node.identity.fleet_id().unwrap_or_default();
        let authority = node.keyring.current(&state);
        if node.keyring.authority(&authority).is_none() {
            let why = "the key of the fleet's new CA has not arrived yet; try again";
            return Err(io::Error::other(why).into());
        }
        let (keys, needs) = (node.keyring.keys(), node.config.program().for_state(&state));
        let work = move || {
            // Backups run one at a time, because two operators may choose the same path.
            static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
            let _turn = ONE_AT_A_TIME.lock();
            if path.symlink_metadata().is_ok() {
                return Err(cannot_write(&path, &io::ErrorKind::AlreadyExists.into()));
            }
            let head = Head {
                mxfleet_backup: FORMAT,
                applied_index: state.applied_index(),
                authority_hex: HEXLOWER.encode(&authority),
                authority_keys: keys,
                needs,
            };
            replace_file(&path, 0o600, |file| {
                serde_json::to_writer(&mut *file, &head)?;
                file.write_all(b"\n")?;
                snapshot::write_to(file, fleet, &SnapshotMeta::default(), &state)
            })
            .map_err(|error| cannot_write(&path, &error))
        };
        spawn_blocking(work).await.map_err(io::Error::other)??;
        Ok(age)
    }

    /// Creates a new fleet from this stopped node, after the permanent loss of a quorum. Commands
    /// that only the lost hosts had are lost, and this node's uncommitted log entries are applied.
    /// The old files are kept. This function blocks.
    ///
    /// # Errors
    ///
    /// Returns [`RecoveryError::NoKey`] if this host lacks the key of the current CA. Also fails if
    /// the node still runs or is no longer a host, if its data is damaged or needs another program
    /// version, or if the new files cannot be written. Call it again to finish an interrupted
    /// recovery.
    pub fn recover(config: &ClusterConfig) -> Result<Recovered, RecoveryError> {
        let data_dir = DataDir::new(config.dir.clone());
        let io = |source| RecoveryError::Io { path: config.dir.clone(), source };
        let other = |error: &dyn std::fmt::Display| RecoveryError::Other(error.to_string());
        let report = |bytes: Vec<u8>| serde_json::from_slice(&bytes).map_err(|e| io(e.into()));
        check_version_file(&VersionFile::read(&config.dir).map_err(io)?, &config.dir, config)?;
        if let Some(bytes) = takeover::finish(&data_dir).map_err(io)? {
            return report(bytes);
        }
        let stored = data_dir.load().map_err(io)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let known =
            runtime.map_err(io)?.block_on(replay(&data_dir, stored.fleet, config.on_failure));
        let ReplayedState { mut state, last, uncertain } = known.map_err(|error| other(&error))?;
        check_program_version(config, &state)?;
        let ca = CertificateDer::from(
            state.hosts().ca_certificate().unwrap_or(stored.authority.as_ref()).to_vec(),
        );
        let keys = data_dir.authority_keys().map_err(io)?;
        if !keys.iter().any(|pem| authority::matches_key(&ca, pem)) {
            return Err(RecoveryError::NoKey);
        }
        let me = stored.identity.node;
        let Some(host) = state.hosts().get(me).cloned() else {
            let name = &stored.identity.name;
            return Err(RecoveryError::Other(format!("{name} is not a host of its fleet")));
        };
        let gone = state.hosts().iter().filter(|host| host.id != me);
        let lost = gone.map(|host| host.name.clone()).collect();
        state.keep_only(me);
        let identity = Identity { fleet: format!("{:032x}", random_id()), ..stored.identity };
        let peer = Peer { name: host.name, address: host.address, key: host.key };
        let applied_index = state.applied_index();
        let orphaned =
            state.names().orphaned((config.clock)()).map(|row| row.name.clone()).collect();
        let recovered = Recovered { applied_index, uncertain_entries: uncertain, lost, orphaned };
        let install = || {
            let new = takeover::begin(&data_dir)?;
            write_fleet(&new, &identity, peer, last, &state)?;
            new.set_identity(&identity)?;
            takeover::commit(&data_dir, &serde_json::to_vec(&recovered)?)?;
            takeover::finish(&data_dir).map(|_| ())
        };
        install().map_err(io)?;
        Ok(recovered)
    }
}

impl Backup {
    /// Reads the backup at `path` for a restore on the host of `config`. This function blocks.
    ///
    /// # Errors
    ///
    /// Fails if the data folder already belongs to a fleet, or if the backup is unreadable or needs
    /// another program version.
    pub fn read(config: &ClusterConfig, path: &Path) -> Result<Self, RecoveryError> {
        let data_dir = DataDir::new(config.dir.clone());
        if data_dir.is_member() && !takeover::lacks_only_cleanup(&data_dir) {
            return Err(RecoveryError::AlreadyInFleet(config.dir.clone()));
        }
        let io = |source| RecoveryError::Io { path: path.to_owned(), source };
        let mut file = BufReader::new(File::open(path).map_err(io)?);
        let mut line = Vec::new();
        file.by_ref().take(HEAD_BYTES_MAX).read_until(b'\n', &mut line).map_err(io)?;
        let head: Head = serde_json::from_slice(&line).map_err(|why| {
            io(io::Error::other(format!("it is no backup, or is cut short: {why}")))
        })?;
        let read = if head.needs.cluster_version == rc2::VERSION {
            snapshot::scan(file, None, rc2::load)
        } else {
            check_version_file(&head.needs, path, config)?;
            snapshot::read_from(file, None).map(|(meta, state)| (meta, (state, Default::default())))
        };
        let (_, (state, templates)) = read.map_err(io)?;
        check_program_version(config, &state)?;
        Ok(Self { head, state, templates })
    }

    /// Creates a fleet from this backup, with the host of `config`, named `name`, as its only member.
    /// This function blocks. Call [`Cluster::start`] next.
    ///
    /// # Errors
    ///
    /// Fails if the backup lacks the CA's key, if the state refuses the new host, or if the new
    /// files cannot be written.
    pub fn restore(&self, config: &ClusterConfig, name: &str) -> Result<(), RecoveryError> {
        let (data_dir, mut state) = (DataDir::new(config.dir.clone()), self.state.clone());
        let other = |error: &dyn std::fmt::Display| RecoveryError::Other(error.to_string());
        let certificate = CertificateDer::from(
            HEXLOWER.decode(self.head.authority_hex.as_bytes()).unwrap_or_default(),
        );
        let keys = &self.head.authority_keys;
        let key_pem = keys.iter().find(|pem| authority::matches_key(&certificate, pem));
        let key_pem = key_pem.ok_or(RecoveryError::NoKey)?;
        let authority = Authority::load(&certificate, key_pem).map_err(|e| other(&e))?;

        let now = (config.clock)();
        let key = authority::new_key().map_err(|e| other(&e))?;
        let csr = authority::signing_request(&key).map_err(|e| other(&e))?;
        let host = NewHost {
            name: name.to_owned(),
            address: config.advertised().to_string(),
            version: config.version.clone(),
            key: authority::key_hash(&csr).map_err(|e| other(&e))?,
            protocol_version: config.protocol_version,
        };
        let node = state.restore_with(&host).map_err(|e| other(&e))?;
        let signed = authority.sign(&csr, node, now).map_err(|e| other(&e))?;
        let identity = Identity {
            fleet: format!("{:032x}", random_id()),
            node,
            name: name.to_owned(),
            founder: true,
            begun: true,
            certified_at: now,
        };
        let io = |source| RecoveryError::Io { path: config.dir.clone(), source };
        let index = state.applied_index().max(1);
        let last = LogId { leader_id: CommittedLeaderId { term: 1, node_id: node }, index };
        let peer = Peer { name: host.name, address: host.address, key: host.key };
        let install = || {
            takeover::discard(&data_dir)?;
            let new = takeover::begin(&data_dir)?;
            write_fleet(&new, &identity, peer, last, &state)?;
            new.save_authority_keys(keys)?;
            new.save_identity(&identity, &certificate, &signed, &key.serialize_pem())?;
            takeover::commit(&data_dir, &[])?;
            takeover::finish(&data_dir).map(|_| ())
        };
        install().map_err(io)
    }
}

fn check_version_file(
    version_file: &VersionFile,
    place: &Path,
    config: &ClusterConfig,
) -> Result<(), RecoveryError> {
    version_file
        .incompatibility(place, &config.program())
        .map_or(Ok(()), |why| Err(RecoveryError::Other(why)))
}

fn check_program_version(config: &ClusterConfig, state: &State) -> Result<(), RecoveryError> {
    let too_old = state.hosts().too_old_reason(&config.version, config.protocol_version);
    too_old.map_or(Ok(()), |why| Err(RecoveryError::Other(why)))
}

struct ReplayedState {
    state: State,
    last: LogId,
    uncertain: u64,
}

/// Loads the newest snapshot, and applies all later log entries, committed or not.
async fn replay(data_dir: &DataDir, fleet: u128, rule: OnFailure) -> io::Result<ReplayedState> {
    let disk: Arc<dyn LogDisk> =
        Arc::new(FileDisk::open(&data_dir.log()).map_err(io::Error::other)?);
    let mut log = LogStore::open(disk, None)?;
    let snapshots = SnapshotDir::open(data_dir.snapshots(), fleet, log.last_purged()?)?;
    let mut machine = StateMachine::open(snapshots)?.on_failure(rule);
    let from = machine.next_index();
    if log.first_kept() > from {
        let why = "its newest snapshot is missing, and its log starts after it";
        return Err(io::Error::new(io::ErrorKind::InvalidData, why));
    }
    let committed = log.read_committed().await?;
    let entries = log.try_get_log_entries(from..).await?;
    let confirmed = committed.map_or(0, |id| id.index + 1);
    let uncertain = entries.iter().filter(|entry| entry.log_id.index >= confirmed).count() as u64;
    machine.apply_entries(&entries);
    if let Some(reason) = machine.view().halt.reason() {
        return Err(io::Error::other(reason.clone()));
    }
    let (last, _) = machine.applied_state().await?;
    let last = last.ok_or_else(|| io::Error::other("this node never started in its fleet"))?;
    Ok(ReplayedState { state: State::clone(&machine.view().state()), last, uncertain })
}

/// Writes the log and the snapshot of a fleet whose only voter is `identity`.
fn write_fleet(
    data_dir: &DataDir,
    identity: &Identity,
    peer: Peer,
    last: LogId,
    state: &State,
) -> io::Result<()> {
    let fleet = identity.fleet_id().unwrap_or_default();
    let voters = vec![std::collections::BTreeSet::from([identity.node])];
    let nodes = std::collections::BTreeMap::from([(identity.node, peer)]);
    let membership = openraft::Membership::new(voters, nodes).map_err(io::Error::other)?;
    let meta = SnapshotMeta {
        last_log_id: Some(last),
        last_membership: Membership::new(Some(last), membership),
        snapshot_id: format!("recovered-{}", last.index),
    };
    SnapshotDir::open(data_dir.snapshots(), fleet, None)?.write(&meta, state)?;
    let disk: Arc<dyn LogDisk> =
        Arc::new(FileDisk::open(&data_dir.log()).map_err(io::Error::other)?);
    log::claim(&*disk, fleet, identity.node)?;
    begin_log(disk, last, identity.node)
}

/// Writes an empty log that continues after `last`, with a matching vote.
fn begin_log(disk: Arc<dyn LogDisk>, last: LogId, node: HostId) -> io::Result<()> {
    let mut log = LogStore::open(disk, None)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        log.purge(last).await?;
        log.save_committed(Some(last)).await?;
        let vote = Vote::new(last.leader_id.term, node);
        log.save_vote(&vote).await
    })
}
