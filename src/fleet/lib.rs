//! What hosts do together: copies of queued mail and of the trace, statistics, known senders, and
//! queries to all nodes. This file starts the node's part of the cluster.
//!
//! # Example
//!
//! After [`start_cluster`], the main entry point is [`copies::Copies`]. It registers itself with
//! the spool, which then copies each new message to another host.
//!
//! ```
//! use std::sync::Arc;
//! use mxfleet_delivery::OwnHost;
//! use mxfleet_fleet::copies::Copies;
//! use mxfleet_reports::trace::Trace;
//! use mxfleet_spool::Recovered;
//!
//! fn connect(host: &OwnHost, trace: Trace, found: &Recovered) -> Copies {
//!     // The queue manager gets the result as its `Holders`.
//!     Copies::new(host, Arc::new(trace), found)
//! }
//! ```

pub mod copies;
pub mod known_networks;
pub mod outbound;
pub mod peers;
pub mod quorum;
pub mod raft_metrics;
pub mod stats;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod trace_log;

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use mxfleet_base::config::Config;
use mxfleet_base::resolver::Dns;
use mxfleet_base::system::clock;
use mxfleet_cluster::{Cluster, ClusterConfig, JoinError, OnFailure, Resolver, StartError};
use mxfleet_util::CLUSTER_VERSION;

/// Why the cluster did not start.
#[derive(Debug, thiserror::Error)]
pub enum FleetError {
    /// A new fleet could not be created.
    #[error(transparent)]
    Init(#[from] JoinError),
    /// The node could not start.
    #[error(transparent)]
    Start(#[from] StartError),
}

impl FleetError {
    /// Returns whether a restart cannot help, because another process of this host runs or the
    /// program is too old.
    pub fn is_permanent(&self) -> bool {
        matches!(self, Self::Start(StartError::Clone(_) | StartError::TooOld(_)))
    }
}

/// Returns the part of the node's configuration that concerns the cluster.
pub fn config(config: &Config) -> ClusterConfig {
    ClusterConfig {
        dir: config.node.data_dir.join("cluster"),
        listen: config.cluster.listen.unwrap_or(loopback()),
        advertise: config.cluster.advertise.clone(),
        resolver: mxfleet_cluster::no_resolver(), // only joining and running need `resolver`
        version: env!("CARGO_PKG_VERSION").to_owned(),
        protocol_version: CLUSTER_VERSION,
        clock: Arc::new(clock::wall_time),
        observer: Arc::new(raft_metrics::observe),
        segmentation_offload: config.cluster.segmentation_offload,
        on_failure: if config.cluster.skip_failed_commands {
            OnFailure::Skip
        } else {
            OnFailure::Halt
        },
    }
}

/// Checks that this program is new enough for the data folder, before anything in the folder is
/// changed.
///
/// # Errors
///
/// Fails with `StartError::TooOld` if the folder needs a newer program, and with `StartError::Io`
/// if its version file cannot be read.
pub fn check_folder(node: &Config) -> Result<(), FleetError> {
    Ok(Cluster::check_folder(&config(node))?)
}

/// Starts the cluster. Without `cluster.listen`, the first start creates a fleet of one host.
///
/// # Errors
///
/// Returns [`FleetError::Init`] if the new fleet cannot be created, and [`FleetError::Start`] if
/// the node cannot start, for example because its folder belongs to no fleet, is in use or is
/// damaged. `FleetError::is_permanent` shows whether a restart is useless.
pub async fn start_cluster(config: &Config, dns: &Dns) -> Result<Cluster, FleetError> {
    let cluster_config = ClusterConfig { resolver: resolver(dns), ..self::config(config) };
    match Cluster::start(cluster_config.clone()).await {
        Err(StartError::NoFleet(_)) if config.cluster.listen.is_none() => {
            Cluster::init(&cluster_config, &config.node.name)?;
            Ok(Cluster::start(cluster_config).await?)
        }
        started => Ok(started?),
    }
}

/// Returns the resolver for the names of other hosts. It has no cache, because a host is looked up
/// when it cannot be reached, and may have just moved.
pub fn resolver(dns: &Dns) -> Resolver {
    let dns = dns.uncached();
    Arc::new(move |name| {
        let dns = dns.clone();
        Box::pin(
            async move { dns.addresses_with_hosts_file(&name).await.map_err(|e| e.to_string()) },
        )
    })
}

/// Returns an address that binds any free port of the loopback interface, so that no other host can
/// connect.
fn loopback() -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, 0))
}
