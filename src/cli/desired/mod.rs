//! `mxfleet export` and `mxfleet apply`: the desired state as one TOML file.

mod apply;
mod check;
mod export;
mod file;
mod guard;
mod pieces;
mod report;

use serde::de::DeserializeOwned;

pub(super) use self::apply::{ApplyArgs, apply};
pub(super) use self::export::{export, toml_key, toml_value};
use mxfleet_admin::call::Call;
use mxfleet_admin::client::AdminClient;
use mxfleet_admin::customers::CustomerValues;
use mxfleet_admin::desired::{DesiredCall, Table};
use mxfleet_admin::domains::DomainValues;

/// The keys of the `[senders]` section, each with whether its list allows the senders.
const SENDER_LISTS: [(&str, bool); 2] = [("allowed", true), ("blocked", false)];

fn call<T: DeserializeOwned + 'static>(
    client: &AdminClient,
    call: DesiredCall,
) -> anyhow::Result<T> {
    client.call(&Call::Desired(call))
}

/// Returns the name of the TOML section for `table`.
fn section(table: Table) -> &'static str {
    match table {
        Table::Setting => "settings",
        Table::Sender => "senders",
        Table::Customer => "customers",
        Table::Domain => "domains",
    }
}

/// Returns the field names of the rows of `table`, in the order in which they are printed.
fn fields(table: Table) -> &'static [&'static str] {
    match table {
        Table::Setting | Table::Sender => &["value"],
        Table::Customer => CustomerValues::FIELDS,
        Table::Domain => DomainValues::FIELDS,
    }
}
