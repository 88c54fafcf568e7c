//! The replicated state of a fleet.
//!
//! [`Cluster`] is the interface. Reads use the last applied [`State`] and never wait. Commands
//! change the state through Raft and return an [`Outcome`].
//!
//! The modules form layers. Each uses only the ones before it:
//!
//! - `json_time`, `clocks`, `since`, `codec`, `duration`, `file`, `random`, `events`,
//!   `panics`, `timers`, `ticks`: formats and small tools.
//! - `state`: the tables, and the commands that change them. Pure.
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
//! use mxfleet_cluster::{Cluster, Request, SettingCommand, UnixTime, random_id, settings};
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
mod state;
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
pub use recovery::{Recovered, RecoveryError};
pub use start::StartError;
pub use state::{
    Announcement, AuditRecord, BlacklistCommand, BlacklistCounts, BlacklistEntry, BlacklistView,
    CachedHost, Cause, Certificate, CertificateCommand, CertificatesView, Claim,
    ClusterCommand, Command, CommandError, Customer, CustomerCommand, CustomerStatus, Customers,
    Detour, Domain, DomainChange, DomainCommand, DomainOptions, Domains, Drain, Edit, Exemption,
    Extension, Extensions, FailoverCommand, FailoverWait, FailoversView, Fault, Finding, Fleet,
    FleetHost, FleetName, FrozenDomain, Health, Host, HostCommand, HostId, HostState, Hosts,
    Incident, IncidentCommand, IncidentNotice, IncidentNotifications, IncidentsView, LinkCommand,
    LinkRequest, LinksView, LossCommand, Losses, MaintenanceWindow, MessageKey, Migration,
    MigrationCommand, MigrationMail, MigrationStage, MigrationStep, MigrationsView, Move,
    MovedName, MxName, NameCommand, NameStage, NameStatus, NamesView, NewHost, NextCertificate,
    NodeAddress, NodeAddressError, Notice, NoticeCommand, NoticeKind, NoticeStatus, NoticeUpdate,
    Notices, NotificationResult, Notified, OUTAGE_RETENTION_DAYS, Operator, OperatorCommand,
    OperatorRole, Operators, OptionValue, Outage, OutageRecipients, OutagesView, Outbound, Outcome,
    OwnReport, OwnerId, ParseExtensionsError, PendingMove, Person, Plan, Presence, ProblemKind,
    Proof, RecipientAnswer, RecipientEvent, RecipientList, RecipientObservation, RecipientsCommand,
    RecipientsView, RejectedRecipient, RejectionNote, Request, Resealed, ReturnKey, ReturnPath,
    ReturnPathCommand, ReturnPaths, Route, RouteError, Score, SealedSecret, SenderRule,
    SenderRules, Server, ServerProblem, ServerReport, SettingCommand, Settings, Size, SmtpOptions,
    SourceCommand, SourceRow, Sources, State, Survey, SurveyRow, TRAFFIC_COUNTS_MAX, TlsPolicy,
    TrafficCount, Ttl, Verification, Verify, WaitedMail, abbreviated_list, address_of_key,
    domain_of, parse_size, recipient_key, settings, shorten_reply, wildcard_parent,
};
pub use state::{AuditEntry, AuditEvent, AuditKind};
pub use state::{Availability, Downtime};
pub use state::{DkimKey, DomainMx, MxChangeNeed, MxStatus, NameHold, USED_NAMES_MAX, UsedNames};
pub use state::{MtaStsCommand, MtaStsMode, MtaStsPolicy, MtaStsView, MtaStsWait, is_host_name};
pub use state::{PatternError, RuleTable, SenderCommand, Senders, sender_pattern};
pub use state::{StateView, VaultError};
pub use state::{Tenure, TraceLogCommand, TraceLogView};
pub use transport::wire::Topic;
pub use transport::{PathQuality, Resolver, no_resolver};
