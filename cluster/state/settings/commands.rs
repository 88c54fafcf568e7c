//! The command that changes fleet-wide settings.

use serde::{Deserialize, Serialize};

use super::operators::check_service;
use super::{find, mx, without_secrets};
use crate::table::TableCommand;
use crate::{CommandError, CommandResult, RowKey, State};

/// A change of a fleet-wide setting.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SettingCommand {
    /// Sets the value of one setting, or restores its default.
    Set {
        /// The name of the setting, for example `queue.lifetime`.
        name: String,
        /// The value as text; `None` restores the default.
        value: Option<String>,
    },
}

impl TableCommand for SettingCommand {
    fn apply(&self, state: &mut State) -> CommandResult {
        let at = state.applied_index;
        let Self::Set { name, value } = self;
        let setting = find(name).map_or("", |setting| setting.name);
        if setting == mx::ZONE.setting.name && state.names().iter().next().is_some() {
            return Err(CommandError::conflict(
                "there are MX names in the old zone, so it cannot be changed",
            ));
        }
        check_service(state, setting, value.as_deref().unwrap_or_default())?;
        state.settings.set(at, name, value.as_deref())
    }

    fn summary(&self) -> Option<String> {
        Some(match self {
            Self::Set { name, value: Some(value) } => {
                format!("settings set {name} {}", without_secrets(name, value))
            }
            Self::Set { name, value: None } => format!("settings set {name} to its default"),
        })
    }

    fn row(&self) -> Option<RowKey<'_>> {
        let Self::Set { name, .. } = self;
        Some(RowKey::Setting(name))
    }

    fn since(&self) -> u16 {
        let Self::Set { name, value } = self;
        find(name).map_or(0, |setting| setting.needs(value.as_deref()))
    }
}
