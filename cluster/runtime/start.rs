//! Starts a node: checks its files, then connects its parts.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use mxfleet_state::hosts::{ClusterCommand, NewHost};
use mxfleet_state::{Command, Request};
use mxfleet_util::workers::{Supervisor, idle};
use mxfleet_util::{codec, random_id, spawn_blocking};
use openraft::error::Fatal;
use openraft::rt::WatchReceiver as _;
use parking_lot::Mutex;

use crate::handle::gauges::report_leader_changes;
use crate::handle::{Cluster, Mode, Shared, contact, expulsion_message, too_old_message};
use crate::housekeeping;
use crate::identity::hosts::HostList;
use crate::identity::keyring::Keyring;
use crate::identity::{DataDir, Identity, StoredIdentity, authority};
use crate::node::admission::Admission;
use crate::node::network::Network;
use crate::node::propose::{Forwarder, ProposeError, Proposer};
use crate::node::service::Service;
use crate::node::{ClusterConfig, Node};
use crate::raft::halt::{Halt, HaltReason};
use crate::raft::log::{self, Claim, FileDisk, Guard, LogDisk, LogStore};
use crate::raft::machine::StateMachine;
use crate::raft::runtime::HALT;
use crate::raft::snapshot::SnapshotDir;
use crate::raft::version_file::{VersionFile, VersionWriter};
use crate::raft::{self, Peer, Raft};
use crate::transport::{
    BoxFuture, Credentials, EndpointConfig, EndpointError, Expulsion, NodeEndpoint, QuicEndpoint,
};

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data folder does not belong to a fleet.
    #[error(
        "{0} does not belong to a fleet: create one with `mxfleet cluster init` or from a backup \
         with `mxfleet cluster restore`, or join one with `mxfleet cluster join`"
    )]
    NoFleet(PathBuf),
    /// `recover` or `restore` was interrupted.
    #[error(
        "a recovery or restore of {0} was interrupted: run the same `mxfleet cluster` command again"
    )]
    Unfinished(PathBuf),
    /// Another process uses the node's files.
    #[error("{0} is in use by another process")]
    Busy(PathBuf),
    /// Another process already runs as this host, on another machine or from a copy of its files.
    #[error("{0}")]
    Clone(String),
    /// The node's Raft log or snapshot is damaged or missing.
    #[error(
        "{what}. This node must not take part again under its old ID, or the fleet could lose \
         committed changes. Move {dir} away, run `mxfleet cluster remove {name} --force` on \
         another host, and join with a new token; if no quorum is left, see `mxfleet cluster \
         recover`"
    )]
    Damaged {
        /// A description of what is damaged or missing.
        what: String,
        /// The node's folder, which the operator must move away.
        dir: PathBuf,
        /// The name of the host, which the operator must remove from the fleet.
        name: String,
    },
    /// The node's fleet or files need a newer version of the program.
    #[error("{0}")]
    TooOld(String),
    /// A file could not be read or written.
    #[error("{path}: {source}")]
    Io {
        /// The file or folder that caused the error.
        path: PathBuf,
        source: io::Error,
    },
    /// The port for other nodes cannot be used.
    #[error("{0}")]
    Network(String),
    /// Raft did not start.
    #[error("Raft did not start: {0}")]
    Raft(String),
    /// The first host could not be added to the new fleet.
    #[error("the fleet could not be created: {0}")]
    Create(ProposeError),
}

impl From<EndpointError> for StartError {
    fn from(error: EndpointError) -> Self {
        Self::Network(error.to_string())
    }
}

/// A node's files, opened and checked.
struct Files {
    data_dir: DataDir,
    stored: StoredIdentity,
    /// The hosts of the fleet when this node joined.
    joined: HostList,
    keyring: Arc<Keyring>,
    log: LogStore,
    machine: StateMachine,
}

/// The replacements that a simulation provides for the log's files and the UDP socket.
#[derive(Default)]
pub(crate) struct Substitutes {
    pub(crate) disk: Option<Arc<dyn LogDisk>>,
    pub(crate) port: Option<Arc<dyn NodeEndpoint>>,
}

impl Cluster {
    /// Checks that this program can use the data folder in `config`, without changing anything.
    ///
    /// # Errors
    ///
    /// Returns [`StartError::TooOld`] if this program does not support the folder's cluster
    /// version, and [`StartError::Io`] if the version file is unreadable or damaged.
    pub fn check_folder(config: &ClusterConfig) -> Result<(), StartError> {
        read_version(config).map(drop)
    }

    /// Starts the node whose folder is in `config`. The last applied state is available at once,
    /// even without a quorum.
    ///
    /// # Errors
    ///
    /// Fails if the folder has no fleet, is in use or unreadable, has an unfinished recovery or
    /// needs a newer program, if this process is a clone, or if the port or Raft cannot be started.
    /// After [`StartError::Damaged`], the host must join again under a new ID.
    pub fn start(config: ClusterConfig) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(Self::start_with(config, Substitutes::default()))
    }

    pub(crate) async fn start_with(
        config: ClusterConfig,
        Substitutes { disk, port }: Substitutes,
    ) -> Result<Self, StartError> {
        let versions = VersionWriter::new(&config.dir, config.program(), &read_version(&config)?);
        let data_dir = DataDir::new(config.dir.clone());
        let files = spawn_blocking(move || open_files(data_dir, disk))
            .await
            .map_err(|error| StartError::Raft(error.to_string()))??;
        let Files { data_dir, stored, joined, keyring, log, machine } = files;
        let (fleet, mut identity) = (stored.fleet, stored.identity.clone());

        let (view, space, snapshots) = (machine.view(), log.space(), machine.snapshots());
        let machine = machine
            .with_observer(&config.observer)
            .with_disk_space(Arc::clone(&space))
            .with_version_writer(versions)
            .on_failure(config.on_failure);
        let admission = Admission::new(Arc::clone(&view), joined);
        let (credentials, endpoint) = open_port(&config, stored, Arc::clone(&admission), port)?;
        let transport = Arc::clone(&endpoint) as Arc<dyn crate::transport::Transport>;
        let network = Network::new(fleet, identity.node, transport, Arc::clone(&view), admission);
        let workers = Supervisor::default();
        let raft = start_raft(&config, &identity, network.clone(), log, machine, &workers).await?;
        let changes = report_leader_changes(raft.metrics(), Arc::clone(&config.observer));
        workers.start_graceful("raft-leader-changes", changes);
        view.time.start(data_dir.saved_time().unwrap_or_else(|| view.state().time().0));
        let (node, clock) = (identity.node, Arc::clone(&config.clock));
        let proposer =
            Proposer::start(raft.clone(), node, Arc::clone(&view), clock, space, &workers);
        let forwarder = Forwarder {
            raft: raft.clone(),
            node,
            network: network.clone(),
            proposer: proposer.clone(),
            view: Arc::clone(&view),
        };

        let service = Arc::new(Service {
            raft: raft.clone(),
            view: Arc::clone(&view),
            snapshots,
            proposer,
            forwarder: forwarder.clone(),
            network,
            keyring: Arc::clone(&keyring),
            clock: Arc::clone(&config.clock),
            version: config.version.clone(),
            peers: Arc::default(),
            asked_hosts: tokio::sync::Mutex::default(),
        });
        let peers = Arc::clone(&service.peers);
        workers.start_graceful("cluster-listener", serve(Arc::clone(&endpoint), fleet, service));

        first_start(&raft, &data_dir, &mut identity, endpoint.advertised().to_string()).await?;
        let node = Box::new(Node {
            data_dir,
            certified_at: Mutex::new(identity.certified_at),
            credentials,
            identity,
            raft,
            endpoint,
            forwarder,
            config,
            workers,
            leader_since: Mutex::default(),
            saved: Mutex::default(),
            peers,
            keyring,
        });
        let cluster = Self { shared: Arc::new(Shared { view, mode: Mode::Node(node) }) };
        refuse_clone(&cluster).await?;
        add_first_host(&cluster).await?;
        housekeeping::start(&cluster);
        Ok(cluster)
    }
}

/// Answers the calls of other nodes until `endpoint` is closed.
async fn serve(endpoint: Arc<dyn NodeEndpoint>, fleet: u128, service: Arc<Service>) {
    // The node asks for host lists at once, because hosts may have been added or removed while it
    // was down.
    tokio::join!(service.ask_for_hosts(), endpoint.serve(fleet, service.clone()));
}

fn read_version(config: &ClusterConfig) -> Result<VersionFile, StartError> {
    let io = |source| StartError::Io { path: config.dir.clone(), source };
    let version_file = VersionFile::read(&config.dir).map_err(io)?;
    version_file
        .incompatibility(&config.dir, &config.program())
        .map_or(Ok(version_file), |why| Err(StartError::TooOld(why)))
}

/// Adds this host to the hosts table if it has founded the fleet and the table is empty.
async fn add_first_host(cluster: &Cluster) -> Result<(), StartError> {
    let Ok(node) = cluster.node() else { return Ok(()) };
    if !node.identity.founder || cluster.view().hosts().iter().next().is_some() {
        return Ok(());
    }
    let io = |source| StartError::Io { path: node.data_dir.dir().to_owned(), source };
    let pem = node.data_dir.node_key_pem().map_err(io)?;
    let key = authority::public_hash(&pem).map_err(|e| StartError::Raft(e.to_string()))?;
    let host = NewHost {
        name: node.identity.name.clone(),
        address: node.endpoint.advertised().to_string(),
        version: node.config.version.clone(),
        key,
        protocol_version: node.config.protocol_version,
    };
    let seed = u64::from_be_bytes(*random_id().to_be_bytes().first_chunk().unwrap_or(&[0; 8]));
    let id = node.identity.fleet_id().unwrap_or_default();
    let now = (node.config.clock)();
    let request =
        Request::new(id, "fleet", now, Command::Cluster(ClusterCommand::Bootstrap { host, seed }));
    match cluster.propose(request).await.map_err(StartError::Create)? {
        Ok(_) => Ok(()),
        Err(refusal) => Err(StartError::Raft(refusal.to_string())),
    }
}

/// Opens the port for other nodes, without answering calls yet.
fn open_port(
    config: &ClusterConfig,
    stored: StoredIdentity,
    roster: Arc<Admission>,
    substitute: Option<Arc<dyn NodeEndpoint>>,
) -> Result<(Arc<Credentials>, Arc<dyn NodeEndpoint>), StartError> {
    let credentials = Credentials::new(stored.authority, stored.certificate, stored.key)
        .map_err(|error| StartError::Network(error.to_string()))?;
    if let Some(port) = substitute {
        return Ok((credentials, port));
    }
    let config = EndpointConfig {
        node: stored.identity.node,
        listen: config.listen,
        advertise: config.advertise.clone(),
        resolver: Arc::clone(&config.resolver),
        segmentation_offload: config.segmentation_offload,
    };
    let endpoint = QuicEndpoint::bind(config, &credentials, roster)?;
    Ok((credentials, Arc::new(endpoint)))
}

/// Shuts this node down and fails if another process already runs as this host.
async fn refuse_clone(cluster: &Cluster) -> Result<(), StartError> {
    let Ok(node) = cluster.node() else { return Ok(()) };
    contact::introduce(node).await;
    match node.endpoint.expulsion() {
        Some(expulsion @ Expulsion::CloneOf(_)) => {
            cluster.shutdown().await;
            Err(StartError::Clone(expulsion_message(node, expulsion)))
        }
        Some(Expulsion::Removed) | None => Ok(()), // see `Cluster::wait_for_fatal_error`
    }
}

/// Starts Raft and applies all committed entries. Fails if this program is too old for them.
async fn start_raft(
    config: &ClusterConfig,
    identity: &Identity,
    network: Network,
    log: LogStore,
    machine: StateMachine,
    workers: &Supervisor,
) -> Result<Raft, StartError> {
    let raft_error = |error: &dyn std::fmt::Display| StartError::Raft(error.to_string());
    let view = machine.view();
    let timings = raft::config(&identity.fleet).map_err(|error| raft_error(&error))?;
    let log = log.with_observer(&config.observer).with_halt(&view.halt);
    let starting = Raft::new(identity.node, timings, network, log, machine);
    let raft = HALT.scope(Arc::clone(&view.halt), starting).await;
    let raft = raft.map_err(|error| raft_error(&error))?;
    if let Some(why) = too_old_message(&view, config) {
        let _ = raft.shutdown().await; // nothing was sent yet
        return Err(StartError::TooOld(why));
    }
    workers.start_graceful("raft-halt", stop_when_halted(raft.clone(), Arc::clone(&view.halt)));
    if view.halt.is_set() {
        return Ok(raft);
    }
    // A sole voter elects itself at once, without waiting for the election timeout.
    let me = identity.node;
    let is_alone =
        raft.with_raft_state(move |s| s.membership_state.effective().voter_ids().eq([me]));
    if is_alone.await.map_err(|error| raft_error(&error))? {
        raft.trigger().elect(false).await.map_err(|error| raft_error(&error))?;
    }
    Ok(raft)
}

/// Sets `halt` if Raft fails, and shuts Raft down if `halt` is set elsewhere, because a halted node
/// must neither vote nor lead.
async fn stop_when_halted(raft: Raft, halt: Arc<Halt>) {
    let mut metrics = raft.metrics();
    tokio::select! {
        _ = idle(halt.wait()) => {}
        _ = metrics.wait_until(|now| now.running_state.is_err()) => {}
    }
    let ended = metrics.borrow_watched().running_state.clone();
    match ended {
        Err(Fatal::Stopped) => {} // the node stops
        // Damaged data has set its own reason before (`Halt::set_if_damaged`).
        Err(Fatal::StorageError(error)) => halt.set(HaltReason::Disk(error.to_string())),
        Err(fatal) => halt.set(HaltReason::Raft(fatal.to_string())),
        Ok(()) => drop(raft.shutdown().await), // the reason is known already
    }
}

/// Records on a node's first start that its log is in use. The founder of a fleet also writes the
/// first log entry.
async fn first_start(
    raft: &Raft,
    data_dir: &DataDir,
    identity: &mut Identity,
    address: String,
) -> Result<(), StartError> {
    if identity.begun {
        return Ok(());
    }
    let raft_error = |error: &dyn std::fmt::Display| StartError::Raft(error.to_string());
    if identity.founder && !raft.is_initialized().await.map_err(|e| raft_error(&e))? {
        let pem = data_dir.node_key_pem().map_err(|error| raft_error(&error))?;
        let key = authority::public_hash(&pem).map_err(|error| raft_error(&error))?;
        let me = Peer { name: identity.name.clone(), address, key };
        let members = BTreeMap::from([(identity.node, me)]);
        raft.initialize(members).await.map_err(|e| raft_error(&e))?;
    }
    identity.begun = true;
    data_dir
        .set_identity(identity)
        .map_err(|source| StartError::Io { path: data_dir.dir().to_owned(), source })
}

fn open_files(
    data_dir: DataDir,
    substitute: Option<Arc<dyn LogDisk>>,
) -> Result<Files, StartError> {
    let dir = data_dir.dir().to_owned();
    if data_dir.has_unfinished_recovery() {
        return Err(StartError::Unfinished(dir));
    }
    if !data_dir.is_member() {
        return Err(StartError::NoFleet(dir));
    }
    let io = |source| StartError::Io { path: dir.clone(), source };
    let (stored, joined) = (data_dir.load().map_err(io)?, data_dir.joined_hosts().map_err(io)?);
    let keys = data_dir.authority_keys().map_err(io)?;
    let keyring = Arc::new(Keyring::new(data_dir.clone(), stored.authority.clone(), keys));
    let name = stored.identity.name.clone();
    let damaged = |what: String| StartError::Damaged { what, dir: dir.clone(), name: name.clone() };
    let newer = |what: &dyn std::fmt::Display| {
        StartError::TooOld(format!(
            "{what}: a newer mxfleet wrote it, install the version that ran here or on other hosts"
        ))
    };
    let has_files = substitute.is_none();
    let disk = match substitute {
        Some(disk) => disk,
        None => Arc::new(FileDisk::open(&data_dir.log()).map_err(|error| match error {
            log::OpenError::Busy(path) => StartError::Busy(path),
            log::OpenError::Io { path, source } => StartError::Io { path, source },
            error @ log::OpenError::Damaged { .. } => damaged(error.to_string()),
        })?),
    };
    let of_log = |source: io::Error| match source.kind() {
        _ if codec::is_newer(&source) => {
            newer(&format!("the Raft log in {}, {source}", data_dir.log().display()))
        }
        io::ErrorKind::InvalidData => {
            damaged(format!("the Raft log in {} is damaged: {source}", data_dir.log().display()))
        }
        _ => StartError::Io { path: data_dir.log(), source },
    };
    let claim = log::claim(&*disk, stored.fleet, stored.identity.node).map_err(of_log)?;
    if claim == Claim::New && stored.identity.begun {
        return Err(damaged(format!("the Raft log in {} is gone", data_dir.log().display())));
    }
    let guard =
        has_files.then(|| Guard::open(&data_dir.guard_file())).transpose().map_err(of_log)?;
    let log = LogStore::open(disk, guard).map_err(of_log)?;
    let of_snapshot = |source: io::Error| match source.kind() {
        _ if codec::is_newer(&source) => {
            newer(&format!("the newest snapshot in {}, {source}", data_dir.snapshots().display()))
        }
        io::ErrorKind::InvalidData => {
            let place = data_dir.snapshots();
            damaged(format!("the newest snapshot in {} is damaged: {source}", place.display()))
        }
        _ => StartError::Io { path: data_dir.snapshots(), source },
    };
    let purged = log.last_purged().map_err(of_log)?;
    let snapshots = SnapshotDir::open(data_dir.snapshots(), stored.fleet, purged);
    let snapshots = snapshots.map_err(of_snapshot)?;
    let machine = StateMachine::open(snapshots).map_err(of_snapshot)?;
    if log.first_kept() > machine.next_index() {
        let place = data_dir.snapshots();
        return Err(damaged(format!("the newest snapshot in {} is gone", place.display())));
    }
    Ok(Files { data_dir, stored, joined, keyring, log, machine })
}
