//! Calls about settings, which the whole fleet shares.

use clap::Subcommand;
use mxfleet_state::State;
use mxfleet_state::settings::{SETTINGS, Setting, SettingCommand, find, without_secrets};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Admin;
use super::answer::answers;
use super::protocol::{ApiError, CallOptions, Changed};

/// Calls about settings.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, Subcommand)]
#[serde(tag = "verb", rename_all = "snake_case")]
pub enum SettingsCall {
    /// List all settings with their defaults and effects
    List,
    /// Show the value of a setting
    Get {
        /// Name of the setting, such as `queue.lifetime`
        name: String,
    },
    /// Change a setting on every node, without a restart
    #[command(after_help = "Example: mxfleet settings set queue.lifetime 3d")]
    Set {
        /// Name of the setting
        name: String,
        /// New value, or `-` to read it from standard input; without it the default is restored
        value: Option<String>,
    },
}

/// A fleet-wide setting with its current value and its documentation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SettingRow {
    /// The name of the setting, such as `queue.lifetime`.
    pub name: String,
    /// The value in force, with `***` for the keys of DNS lists.
    pub value: String,
    /// The value that applies unless an operator sets another.
    pub default: String,
    /// A description of what the setting does.
    pub about: String,
    /// The consequences of a value that is too low or too high.
    pub caution: String,
    /// The log index of the last change; 0 if there was none.
    pub version: u64,
}

answers! {
    SettingsCall(admin: &Admin, options: &CallOptions);
    List => Vec<SettingRow> = {
        let state = admin.view();
        SETTINGS.iter().map(|setting| row(&state, setting)).collect()
    };
    Get { name } => SettingRow = {
        let row = find(&name).map(|setting| row(&admin.view(), setting));
        row.ok_or_else(|| ApiError::no_such("setting", &name, "settings list"))?
    };
    Set { name, value } => Changed = {
        // Unknown names are rejected before the command is proposed: a newer host may know the
        // name, and would record a different result.
        find(&name).ok_or_else(|| ApiError::no_such("setting", &name, "settings list"))?;
        let command = SettingCommand::Set { name: name.clone(), value: value.clone() };
        let changed = admin.propose(command, options).await?;
        Changed { changed, warning: admin.filters.test_setting(&name, &value.unwrap_or_default()).await }
    };
}

fn row(state: &State, setting: &Setting) -> SettingRow {
    SettingRow {
        name: setting.name.to_owned(),
        value: without_secrets(setting.name, state.settings().text(setting)).into_owned(),
        default: state.settings().default_of(setting).to_owned(),
        about: setting.about.to_owned(),
        caution: setting.caution.to_owned(),
        version: state.settings().version(setting.name),
    }
}
