//! The running cluster, which replicates the state of `mxfleet-state` between the hosts of a fleet.
//!
//! [`Cluster`] is the interface. Reads use the last applied state and never wait. Commands change
//! the state through Raft and return an outcome.
//!
//! The modules form layers. Each uses only the ones before it:
//!
//! - `timers`, `events`: the timeouts between hosts, and what a node reports for metrics.
//! - `raft`: what openraft needs on this host: log, state machine, snapshots.
//! - `identity`: the keys and certificates of this host and of the fleet.
//! - `transport`: calls between hosts, over QUIC.
//! - `node`: a running node, with what it asks and answers.
//! - `handle`: [`Cluster`].
//! - `membership`, `housekeeping`, `recovery`: who votes, periodic work, backup and disaster
//!   recovery.
//! - `start`: puts a node together.
//!
//! # Example
//!
//! A caller reads the state with [`Cluster::view`] and changes it with [`Cluster::propose`].
//!
//! ```
//! use std::error::Error;
//! use mxfleet_cluster::Cluster;
//! use mxfleet_state::Request;
//! use mxfleet_state::settings::{self, SettingCommand};
//! use mxfleet_util::{UnixTime, random_id};
//!
//! async fn set_lifetime(cluster: &Cluster, now: UnixTime) -> Result<u64, Box<dyn Error>> {
//!     let before = cluster.view().settings().get(settings::queue::LIFETIME);
//!     println!("the lifetime was {before:?}");
//!
//!     let (name, value) = ("queue.lifetime".to_owned(), Some("3d".to_owned()));
//!     let request = Request::new(random_id(), "alice", now, SettingCommand::Set { name, value });
//!     // The proposal fails without a quorum, and the outcome if the state refuses the command.
//!     let outcome = cluster.propose(request).await?;
//!     Ok(outcome?)
//! }
//! ```

mod events;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
#[cfg(test)]
mod golden;
mod handle;
mod housekeeping;
mod identity;
mod membership;
mod node;
mod raft;
mod recovery;
#[cfg(any(test, feature = "testing"))]
pub mod simulation;
mod start;
pub mod timers;
mod transport;

pub use events::{Event, Observer, ProposalResult};
pub use handle::gauges::{Gauges, PeerGauges};
pub use handle::join::JoinError;
pub use handle::peers::PeerError;
pub use handle::status::{DifferingHost, Member, MemberRole, MemberState, Status};
pub use handle::token::{Token, TokenError};
pub use handle::upgrade::Upgrade;
pub use handle::{Cluster, Detached, ManageError};
pub use identity::secret_files;
pub use membership::votes_missing;
pub use node::ClusterConfig;
pub use node::peers::{PeerHandler, PeerStream};
pub use node::propose::ProposeError;
pub use raft::apply::OnFailure;
#[cfg(any(test, feature = "testing"))]
pub use raft::log::testing::check_log_on_a_full_disk;
pub use raft::replica::Difference;
pub use recovery::{Backup, Recovered, RecoveryError};
pub use start::StartError;
pub use transport::wire::Topic;
pub use transport::{PathQuality, Resolver, no_resolver};
