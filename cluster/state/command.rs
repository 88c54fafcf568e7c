//! Requests, and what all commands have in common.
//!
//! Each table has a command enum of its own, in its `commands.rs`. The enums serialize to the
//! binary format of the log and to JSON.

pub(super) mod batch;

pub use batch::Edit;
use mxfleet_util::{UnixTime, codec};
use serde::{Deserialize, Serialize};

use crate::customers::CustomerCommand;
use crate::domains::DomainCommand;
use crate::sources::SourceRow;
use crate::{Command, HostId, RowKey, TABLES};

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

impl Command {
    /// Returns the command as a command line for the audit log, or `None` for changes that nodes
    /// make automatically.
    pub fn summary(&self) -> Option<String> {
        match self {
            Self::Batch(edits) | Self::Apply { edits, .. } => Some(batch::summary(edits)),
            _ => self.of_table()?.1.summary(),
        }
    }

    /// Returns whether this command only applies other commands, which the audit log records
    /// instead.
    pub(super) fn is_compound(&self) -> bool {
        match self {
            Self::Batch(_) | Self::Apply { .. } => true,
            _ => self.of_table().is_some_and(|(_, command)| command.is_compound()),
        }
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
            Self::Batch(edits) | Self::Apply { edits, .. } => batch::row(edits),
            _ => self.of_table()?.1.row(),
        }
    }

    /// Returns the cluster version that this command needs, or 0 if every version supports it.
    pub fn since(&self) -> u16 {
        let mut needed = codec::version_needed(self);
        if let Self::Batch(edits) | Self::Apply { edits, .. } = self {
            needed = needed.max(batch::since(edits));
        }
        if let Some((number, command)) = self.of_table() {
            let table = TABLES.iter().find(|table| table.number == number);
            needed = needed.max(command.since()).max(table.map_or(0, |table| table.since));
        }
        needed
    }
}
