//! `mxfleet operator`.

use super::Output;
use super::output::{or_dash, write_json, write_out};
use crate::interface::admin::call::Call;
use crate::interface::admin::client::AdminClient;
use crate::interface::admin::operators::{
    LoginLinkRow, NewOperatorRow, OperatorCall, OperatorRow, TokenRow,
};
use crate::interface::admin::protocol::Changed;

/// Only a secret goes to standard output, so that scripts can use it.
pub(super) fn run(call: OperatorCall, client: &AdminClient, output: Output) -> anyhow::Result<()> {
    let message = match &call {
        OperatorCall::List => return list(&client.call::<Vec<_>>(&Call::Operator(call))?, output),
        OperatorCall::Add { .. } => return added(&client.call(&Call::Operator(call))?, output),
        OperatorCall::Token { .. } => return token(&client.call(&Call::Operator(call))?, output),
        OperatorCall::Link { .. } => return link(&client.call(&Call::Operator(call))?, output),
        OperatorCall::Logout { name } => format!("{name} has no sessions and login links any more"),
        OperatorCall::Remove { name } => {
            format!("operator {name} removed, with its token, sessions and links")
        }
    };
    let changed: Changed = client.call(&Call::Operator(call))?;
    output.changed(&changed, &message)
}

fn list(operators: &[OperatorRow], output: Output) -> anyhow::Result<()> {
    let head = ["OPERATOR", "ROLE", "ADDED", "TOKEN EXPIRES", "LAST USED", "SESSIONS"];
    output.print(&operators, &head, |operators| {
        let row = |o: &OperatorRow| {
            let expires = match (&o.expires, o.is_expired) {
                (None, _) => "never".to_owned(),
                (Some(_), true) => "expired".to_owned(),
                (Some(time), false) => time.clone(),
            };
            let (used, sessions) = (or_dash(o.last_used.as_ref()), o.sessions.to_string());
            vec![o.name.clone(), o.role.clone(), o.added.clone(), expires, used, sessions]
        };
        operators.iter().map(row).collect()
    })
}

fn added(new: &NewOperatorRow, output: Output) -> anyhow::Result<()> {
    if output == Output::Json {
        return write_json(new);
    }
    token(&new.token, output)?;
    if let Some(link) = &new.link {
        eprintln!("Login link to the web console: {link}");
        explain_link(link, &or_dash(new.link_ends.as_ref()));
    }
    if let Some(warning) = &new.warning {
        eprintln!("warning: {warning}");
    }
    Ok(())
}

fn token(row: &TokenRow, output: Output) -> anyhow::Result<()> {
    if output == Output::Json {
        return write_json(row);
    }
    write_out(&row.token)?;
    let end = row.expires.as_ref().map_or_else(|| "forever".into(), |time| format!("until {time}"));
    eprintln!("This token is shown only once. It is valid for the HTTP API {end}.");
    Ok(())
}

fn link(row: &LoginLinkRow, output: Output) -> anyhow::Result<()> {
    if output == Output::Json {
        return write_json(row);
    }
    write_out(&row.link)?;
    explain_link(&row.link, &row.ends);
    Ok(())
}

fn explain_link(link: &str, ends: &str) {
    eprintln!("The link works once, until {ends}. `mxfleet operator link` prints a new one.");
    if link.starts_with('/') {
        eprintln!("Set console.url to get the whole URL, or prepend the console's address.");
    }
}
