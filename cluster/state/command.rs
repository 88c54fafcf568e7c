//! The commands that change the replicated state.
//!
//! Each table has a command enum of its own, in its `commands.rs`. The enums serialize to the
//! binary format of the log and to JSON.

pub(super) mod batch;

pub use batch::Edit;
use mxfleet_util::{UnixTime, codec};
use serde::{Deserialize, Serialize};

use crate::blacklist::BlacklistCommand;
use crate::certificates::CertificateCommand;
use crate::customers::CustomerCommand;
use crate::dkim::DkimKey;
use crate::domains::DomainCommand;
use crate::failover::FailoverCommand;
use crate::hosts::{ClusterCommand, HostCommand};
use crate::incidents::IncidentCommand;
use crate::links::LinkCommand;
use crate::losses::LossCommand;
use crate::migrations::MigrationCommand;
use crate::mta_sts::MtaStsCommand;
use crate::names::{NameCommand, TrafficCount, UsedNames};
use crate::notices::NoticeCommand;
use crate::operators::OperatorCommand;
use crate::recipients::{RecipientObservation, RecipientsCommand};
use crate::return_paths::ReturnPathCommand;
use crate::senders::SenderCommand;
use crate::settings::SettingCommand;
use crate::sources::{SourceCommand, SourceRow};
use crate::trace_log::TraceLogCommand;
use crate::{AuditEvent, HostId, RowKey, settings};

/// A command with its actor and time for the audit log, and an ID that makes retries safe.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Request {
    /// The request ID, which the client chooses. Requests with the same ID are applied only once.
    pub id: u128,
    /// Who requested the change, for the audit log.
    pub actor: String,
    /// The host that sent the request. The leader sets this from the certificate of the connection.
    pub host: Option<HostId>,
    /// When the request was proposed.
    pub at: UnixTime,
    /// The version that the changed row must have (0: it does not exist), so that two operators
    /// do not overwrite each other's changes. `None` accepts any version.
    pub expected_version: Option<u64>,
    pub command: Command,
}

impl Request {
    /// Creates a request that accepts any version of the row that it changes.
    pub fn new(
        id: u128,
        actor: impl Into<String>,
        at: UnixTime,
        command: impl Into<Command>,
    ) -> Self {
        let (actor, command) = (actor.into(), command.into());
        Self { id, actor, host: None, at, expected_version: None, command }
    }

    /// Makes the request conditional: it is refused unless the row that it changes has this
    /// version.
    #[cfg(test)]
    pub(crate) fn expecting(self, version: u64) -> Self {
        Self { expected_version: Some(version), ..self }
    }
}

/// A change of the replicated state.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Command {
    /// Changes a customer, or the MX names assigned to it.
    Customer(CustomerCommand),
    /// Adds, changes or removes a domain.
    Domain(DomainCommand),
    /// Changes a domain's list of valid recipients.
    Recipients(RecipientsCommand),
    /// Changes a fleet-wide setting.
    Setting(SettingCommand),
    /// Changes the blacklist of rejected recipients.
    Blacklist(BlacklistCommand),
    /// Changes the membership, the version or the keys of the cluster.
    Cluster(ClusterCommand),
    /// Changes a host, such as whether it is in service, draining or retired.
    Host(HostCommand),
    /// Changes the MX names of the fleet.
    Name(NameCommand),
    /// Changes the certificates of MX names.
    Certificate(CertificateCommand),
    /// Changes a migration of customers between MX names.
    Migration(MigrationCommand),
    /// Changes a notice on the status page.
    Notice(NoticeCommand),
    /// Changes the login links to customer pages, or makes a change through such a link.
    Link(LinkCommand),
    /// Changes the incidents of customers' servers, and how mail for them waits.
    Incident(IncidentCommand),
    /// Changes the table for the return paths of relayed mail.
    ReturnPath(ReturnPathCommand),
    /// Counts the messages that one node has accepted since its last report.
    Traffic {
        /// The node's largest counts of accepted messages.
        counts: Vec<TrafficCount>,
    },
    /// Records what nodes have observed about recipients. Applying an observation twice does no
    /// harm.
    Observations { observations: Vec<RecipientObservation> },
    /// Advances the fleet's clock and deletes some expired rows.
    Tick,
    /// Changes the operators of the web console and the HTTP API.
    Operator(OperatorCommand),
    /// Updates the record of lost hosts, which no other host can reach.
    Loss(LossCommand),
    /// Applies many changes atomically.
    Batch(Vec<Edit>),
    /// Changes the fleet-wide rules about senders and clients.
    Sender(SenderCommand),
    /// Records the handover of a drained host's trace, or the erasure of an address from all
    /// traces.
    TraceLog(TraceLogCommand),
    /// Moves MX names away from a lost host, or back.
    Failover(FailoverCommand),
    /// Changes the MTA-STS policies that the fleet hosts.
    MtaSts(MtaStsCommand),
    /// Records the MX names that a survey has found in customers' MX records.
    UsedNames {
        /// The MX names that each surveyed customer uses.
        rows: Vec<UsedNames>,
    },
    /// Records a period in which the fleet had no quorum.
    QuorumLoss {
        starts_at: UnixTime,
        /// When the fleet had a quorum again.
        ends_at: UnixTime,
    },
    /// Adds events that happened on one host to the audit log.
    Audit(Vec<AuditEvent>),
    /// Sets the DKIM key that signs generated mail. The outcome is 0 if another key was set first.
    DkimKey {
        key: DkimKey,
        /// The selector of the key to replace, or `None` if the fleet has no key yet.
        replaces: Option<String>,
    },
    /// Changes the source of a customer or domain, or restores a pruned customer.
    Source(SourceCommand),
    /// Applies a batch for `mxfleet apply`. The rows that it adds belong to its source, it changes
    /// no others, and those that it removes leave tombstones.
    Apply { source: Option<String>, edits: Vec<Edit> },
}

impl Command {
    /// Returns the command as a command line for the audit log, or `None` for changes that nodes
    /// make automatically.
    pub fn summary(&self) -> Option<String> {
        match self {
            Self::Customer(command) => Some(command.summary()),
            Self::Domain(command) => Some(command.summary()),
            Self::Recipients(command) => command.summary(),
            Self::Setting(command) => Some(command.summary()),
            Self::Blacklist(command) => command.summary(),
            Self::Cluster(command) => command.summary(),
            Self::Host(command) => command.summary(),
            Self::Name(command) => command.summary(),
            Self::Certificate(command) => command.summary(),
            Self::Migration(command) => command.summary(),
            Self::Notice(command) => Some(command.summary()),
            Self::Link(command) => Some(command.summary()),
            Self::Operator(command) => command.summary(),
            Self::Loss(command) => Some(command.summary()),
            Self::Sender(command) => Some(command.summary()),
            Self::Failover(command) => command.summary(),
            Self::Incident(command) => command.summary(),
            Self::Source(command) => Some(command.summary()),
            Self::Batch(edits) | Self::Apply { edits, .. } => Some(batch::summary(edits)),
            Self::DkimKey { key, replaces: Some(_) } => {
                Some(format!("notification dkim --replace: selector {}", key.selector))
            }
            Self::MtaSts(_)
            | Self::DkimKey { replaces: None, .. }
            | Self::ReturnPath(_)
            | Self::Traffic { .. }
            | Self::Observations { .. }
            | Self::TraceLog(_)
            | Self::Audit(_)
            | Self::UsedNames { .. }
            | Self::QuorumLoss { .. }
            | Self::Tick => None,
        }
    }

    /// Returns whether this command only applies other commands, which the audit log records
    /// instead.
    pub(super) fn is_compound(&self) -> bool {
        matches!(
            self,
            Self::Batch(_) | Self::Apply { .. } | Self::Link(LinkCommand::SetDomains { .. })
        )
    }

    /// Returns the customer or domain that this command changes itself, not through other commands.
    pub(super) fn source_row(&self) -> Option<SourceRow> {
        match self.row().filter(|_| !self.is_compound())? {
            RowKey::Customer(id) => Some(SourceRow::Customer(id.to_owned())),
            RowKey::Domain(name) => Some(SourceRow::Domain(name.to_owned())),
            RowKey::Setting(_) => None,
        }
    }

    /// Returns whether this command removes a customer or domain.
    pub(super) fn is_removal(&self) -> bool {
        matches!(
            self,
            Self::Customer(CustomerCommand::Remove { .. })
                | Self::Domain(DomainCommand::Remove { .. })
        )
    }

    /// Returns the row whose version [`Request::expected_version`] refers to.
    pub(super) fn row(&self) -> Option<RowKey<'_>> {
        match self {
            Self::Customer(command) => command.row(),
            Self::Domain(command) => Some(RowKey::Domain(command.name())),
            Self::Source(command) => Some(command.row()),
            Self::Batch(edits) | Self::Apply { edits, .. } => batch::row(edits),
            Self::Recipients(command) => command.row(),
            Self::Setting(SettingCommand::Set { name, .. }) => Some(RowKey::Setting(name)),
            Self::Blacklist(_)
            | Self::Cluster(_)
            | Self::Host(_)
            | Self::Name(_)
            | Self::Certificate(_)
            | Self::Migration(_)
            | Self::Notice(_)
            | Self::Link(_)
            | Self::Operator(_)
            | Self::Loss(_)
            | Self::Failover(_)
            | Self::Sender(_)
            | Self::MtaSts(_)
            | Self::Incident(_)
            | Self::DkimKey { .. }
            | Self::ReturnPath(_)
            | Self::Traffic { .. }
            | Self::Observations { .. }
            | Self::TraceLog(_)
            | Self::Audit(_)
            | Self::UsedNames { .. }
            | Self::QuorumLoss { .. }
            | Self::Tick => None,
        }
    }

    /// Returns the cluster version that this command needs, or 0 if every version supports it.
    pub fn since(&self) -> u16 {
        let of_values = match self {
            Self::Batch(edits) | Self::Apply { edits, .. } => batch::since(edits),
            Self::Setting(SettingCommand::Set { name, value }) => {
                settings::find(name).map_or(0, |setting| setting.needs(value.as_deref()))
            }
            Self::Domain(command) => command.since(),
            Self::Link(LinkCommand::SetDomains { change, .. }) => change.since(),
            _ => 0,
        };
        of_values.max(codec::version_needed(self))
    }
}

macro_rules! from_commands_of_tables {
    ($($table:ident($command:ident),)*) => {$(
        impl From<$command> for Command {
            fn from(command: $command) -> Self {
                Self::$table(command)
            }
        }
    )*};
}

from_commands_of_tables! {
    Customer(CustomerCommand),
    Domain(DomainCommand),
    Recipients(RecipientsCommand),
    Setting(SettingCommand),
    Blacklist(BlacklistCommand),
    Cluster(ClusterCommand),
    Host(HostCommand),
    Name(NameCommand),
    Certificate(CertificateCommand),
    Migration(MigrationCommand),
    Notice(NoticeCommand),
    Link(LinkCommand),
    Operator(OperatorCommand),
    Loss(LossCommand),
    TraceLog(TraceLogCommand),
    Failover(FailoverCommand),
    Sender(SenderCommand),
    Incident(IncidentCommand),
    ReturnPath(ReturnPathCommand),
    MtaSts(MtaStsCommand),
    Source(SourceCommand),
}
