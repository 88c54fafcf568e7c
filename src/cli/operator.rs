//! `mxfleet operator`.

use super::Output;
use super::output::{or_dash, write_json, write_out};
use crate::interface::admin::call::Call;
use crate::interface::admin::client::AdminClient;
use crate::interface::admin::operators::{NewOperatorRow, OperatorCall, OperatorRow};
use crate::interface::admin::protocol::Changed;

pub(super) fn run(call: OperatorCall, client: &AdminClient, output: Output) -> anyhow::Result<()> {
    match &call {
        OperatorCall::Add { .. } => added(&client.call(&Call::Operator(call))?, output),
        OperatorCall::List => {
            let operators: Vec<OperatorRow> = client.call(&Call::Operator(call))?;
            output.print(&operators, &["OPERATOR", "ROLE", "ADDED", "EXPIRES"], |operators| {
                let row = |o: &OperatorRow| {
                    let expires = or_dash(o.expires.as_ref());
                    vec![o.name.clone(), o.role.clone(), o.added.clone(), expires]
                };
                operators.iter().map(row).collect()
            })
        }
        OperatorCall::Remove { name } => {
            let message = format!("operator {name} removed; the token is invalid on all hosts");
            let changed: Changed = client.call(&Call::Operator(call))?;
            output.changed(&changed, &message)
        }
    }
}

/// Only the secret goes to standard output, so that scripts can use it.
fn added(new: &NewOperatorRow, output: Output) -> anyhow::Result<()> {
    if output == Output::Json {
        return write_json(new);
    }
    write_out(&new.token)?;
    eprintln!("This token is shown only once. It is valid for the HTTP API.");
    if let Some(link) = &new.link {
        eprintln!("Login link to the web console: {link}");
        if link.starts_with('/') {
            eprintln!("Set console.url to get the whole URL, or prepend the console's address.");
        }
    }
    Ok(())
}
