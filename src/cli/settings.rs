//! The `mxfleet settings` command, which shows and changes the settings of the fleet.

use anyhow::Context as _;
use mxfleet_admin::call::Call;
use mxfleet_admin::client::AdminClient;
use mxfleet_admin::protocol::Changed;
use mxfleet_admin::settings::{SettingRow, SettingsCall};
use mxfleet_state::settings;
use mxfleet_util::duration::{HOUR, parse_duration};

use super::Output;
use super::cell::cells;
use super::confirm::confirm_if_interactive;
use super::output::{write_json, write_out};

pub(super) fn run(
    mut call: SettingsCall,
    yes: bool,
    client: &AdminClient,
    output: Output,
) -> anyhow::Result<()> {
    // The value `-` reads from standard input, because other users of the machine can see command
    // lines.
    if let SettingsCall::Set { value: Some(value), .. } = &mut call
        && value == "-"
    {
        let text = std::io::read_to_string(std::io::stdin()).context("cannot read the value")?;
        text.trim().clone_into(value);
    }
    let message = match &call {
        SettingsCall::List => return list(&client.call(&Call::Settings(call))?, output),
        SettingsCall::Get { .. } => {
            let row: SettingRow = client.call(&Call::Settings(call))?;
            return match output {
                Output::Table => write_out(&row.value),
                Output::Json => write_json(&row),
            };
        }
        SettingsCall::Set { name, value: Some(value) } => {
            if name == settings::queue::LIFETIME.setting.name && is_short(value) {
                confirm_if_interactive(
                    yes,
                    &format!("all mail that has been queued for more than {value} is bounced now"),
                )?;
            }
            match value.as_str() {
                "" => format!("{name} is now empty"),
                value => format!("{name} is now {}", settings::without_secrets(name, value)),
            }
        }
        SettingsCall::Set { name, value: None } => format!("{name} is reset to its default"),
    };
    let changed: Changed = client.call(&Call::Settings(call))?;
    output.print_change_or_noop(&changed, &message)
}

/// Returns whether a queue lifetime is below four hours, which outages of customers' servers often
/// exceed.
fn is_short(lifetime: &str) -> bool {
    parse_duration(lifetime).is_some_and(|lifetime| lifetime < 4 * HOUR)
}

fn list(all: &Vec<SettingRow>, output: Output) -> anyhow::Result<()> {
    let rows = all.iter().map(|row| {
        cells![row.name, row.value, row.default, format!("{} ({})", row.about, row.caution)]
    });
    output.table(all, &["SETTING", "VALUE", "DEFAULT", "DESCRIPTION"], rows)
}
