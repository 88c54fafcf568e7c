//! Changes of the replicated state.
//!
//! Each table has a command enum of its own, in its `commands.rs`. The enums serialize to the
//! binary format of the log and to JSON.

pub(super) mod batch;

use serde::{Deserialize, Serialize};

pub use batch::Edit;

use super::{
    BlacklistCommand, CertificateCommand, ClusterCommand, ConnectionReport, CustomerCommand,
    DkimKey, DomainCommand, FailoverCommand, HostCommand, IncidentCommand, LinkCommand,
    LossCommand, MigrationCommand, MtaStsCommand, NameCommand, NoticeCommand, NotificationCommand,
    OperatorCommand, RecipientObservation, RecipientsCommand, ReturnPathCommand, RowKey,
    SenderCommand, SettingCommand, SourceCommand, TrafficCount, UsedNames,
};
use crate::clocks::UnixTime;
use crate::codec;
use crate::state::trace_log::TraceLogCommand;
use crate::state::{AuditEvent, HostId, settings};

/// A command with what makes it traceable and repeatable.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Request {
    /// Chosen by the client. A request ID is applied once.
    pub id: u128,
    /// Who requested the change, for the audit log.
    pub actor: String,
    /// The host that sent it. The leader sets this from the certificate of the connection.
    pub host: Option<HostId>,
    /// When it was proposed.
    pub at: UnixTime,
    /// The version that the changed row must have (0: it does not exist), so that two operators
    /// do not overwrite each other's changes. `None` accepts any version.
    pub expected_version: Option<u64>,
    /// The change.
    pub command: Command,
}

impl Request {
    /// A request that accepts any version of the row it changes.
    pub fn new(
        id: u128,
        actor: impl Into<String>,
        at: UnixTime,
        command: impl Into<Command>,
    ) -> Self {
        let (actor, command) = (actor.into(), command.into());
        Self { id, actor, host: None, at, expected_version: None, command }
    }

    /// The same request, refused unless the row it changes has this version.
    #[cfg(test)]
    pub(crate) fn expecting(self, version: u64) -> Self {
        Self { expected_version: Some(version), ..self }
    }
}

/// A change of the replicated state.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Command {
    /// Customers, and the MX names assigned to them.
    Customer(CustomerCommand),
    /// Domains and their routes.
    Domain(DomainCommand),
    /// Lists of valid recipients.
    Recipients(RecipientsCommand),
    /// Fleet-wide settings.
    Setting(SettingCommand),
    /// Rejected recipients.
    Blacklist(BlacklistCommand),
    /// Membership, version and keys of the cluster.
    Cluster(ClusterCommand),
    /// The service of a host: in service, draining or retired.
    Host(HostCommand),
    /// MX names.
    Name(NameCommand),
    /// Certificates of MX names.
    Certificate(CertificateCommand),
    /// Migrations of customers between MX names.
    Migration(MigrationCommand),
    /// Notices on the status page.
    Notice(NoticeCommand),
    /// Login links to customer pages.
    Link(LinkCommand),
    /// Incidents of customers' servers, and how mail for them waits.
    Incident(IncidentCommand),
    /// Return paths of relayed mail.
    ReturnPath(ReturnPathCommand),
    /// Messages that one node accepted since its last report.
    Traffic {
        /// The largest counts.
        counts: Vec<TrafficCount>,
    },
    /// What nodes observed about recipients. Applying an observation twice does no harm.
    Observations {
        /// All of them.
        observations: Vec<RecipientObservation>,
    },
    /// Connections to customers' servers that one host needs.
    Connections {
        /// The ID of the host.
        host: HostId,
        /// What it needs of each server.
        reports: Vec<ConnectionReport>,
    },
    /// Advances the fleet's clock and deletes some expired rows.
    Tick,
    /// Operators of the web console and the HTTP API.
    Operator(OperatorCommand),
    /// Hosts that no other host can reach.
    Loss(LossCommand),
    /// Many changes; all or none.
    Batch(Vec<Edit>),
    /// Rules about senders and clients for the whole fleet.
    Sender(SenderCommand),
    /// The places of the trace.
    TraceLog(TraceLogCommand),
    /// MX names that leave a lost host, and return.
    Failover(FailoverCommand),
    /// MTA-STS policies that the fleet hosts.
    MtaSts(MtaStsCommand),
    /// The MX names that a survey found in customers' MX records.
    UsedNames {
        /// The results by customer.
        rows: Vec<UsedNames>,
    },
    /// Templates of notifications to customers.
    Notification(NotificationCommand),
    /// A time in which the fleet had no quorum.
    QuorumLoss {
        starts_at: UnixTime,
        /// Its end.
        ends_at: UnixTime,
    },
    /// Records for the audit log of what happened on one host.
    Audit(Vec<AuditEvent>),
    /// A new key that signs generated mail. The outcome is 0 if another one was faster.
    DkimKey {
        key: DkimKey,
        /// The selector of the present key.
        replaces: Option<String>,
    },
    /// The sources of customers and domains, and what they have pruned.
    Source(SourceCommand),
}

impl Command {
    /// The command as a command line, for the audit log; `None` for changes that nodes make by
    /// themselves.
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
            Self::Notification(command) => Some(command.summary()),
            Self::Incident(command) => command.summary(),
            Self::Source(command) => command.summary(),
            Self::Batch(edits) => Some(batch::summary(edits)),
            Self::DkimKey { key, replaces: Some(_) } => {
                Some(format!("notification dkim --replace: selector {}", key.selector))
            }
            Self::MtaSts(_)
            | Self::DkimKey { replaces: None, .. }
            | Self::ReturnPath(_)
            | Self::Traffic { .. }
            | Self::Observations { .. }
            | Self::Connections { .. }
            | Self::TraceLog(_)
            | Self::Audit(_)
            | Self::UsedNames { .. }
            | Self::QuorumLoss { .. }
            | Self::Tick => None,
        }
    }

    /// Whether it only applies other commands, which the audit log records.
    pub(super) fn is_compound(&self) -> bool {
        matches!(self, Self::Batch(_) | Self::Link(LinkCommand::SetDomains { .. }))
    }

    /// The row whose version [`Request::expected_version`] refers to.
    pub(super) fn row(&self) -> Option<RowKey<'_>> {
        match self {
            Self::Customer(command) => command.row(),
            Self::Domain(command) => Some(RowKey::Domain(command.name())),
            Self::Source(command) => Some(command.row()),
            Self::Batch(edits) => batch::row(edits),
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
            | Self::Notification(_)
            | Self::Incident(_)
            | Self::DkimKey { .. }
            | Self::ReturnPath(_)
            | Self::Traffic { .. }
            | Self::Observations { .. }
            | Self::Connections { .. }
            | Self::TraceLog(_)
            | Self::Audit(_)
            | Self::UsedNames { .. }
            | Self::QuorumLoss { .. }
            | Self::Tick => None,
        }
    }

    /// The cluster version that this command needs; 0 if every version has it.
    pub fn since(&self) -> u16 {
        let of_values = match self {
            Self::Batch(edits) => batch::since(edits),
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
    Notification(NotificationCommand),
    Source(SourceCommand),
}
