//! The `mxfleet operator` commands, which manage operators with their API tokens and login links.

use std::net::SocketAddr;

use mxfleet_admin::call::Call;
use mxfleet_admin::client::AdminClient;
use mxfleet_admin::operators::{
    ApiTokenRow, LoginLinkRow, NewOperatorRow, OperatorCall, OperatorRow,
};
use mxfleet_admin::protocol::Changed;

use super::Output;
use super::cell::{Cell as _, cells};
use super::output::{display_time, write_json, write_out};

/// Runs an `operator` command. A command that creates a secret prints only that secret to standard
/// output, so that scripts can use it.
pub(super) fn run(call: OperatorCall, client: &AdminClient, output: Output) -> anyhow::Result<()> {
    let message = match &call {
        OperatorCall::List => return list(&client.call::<Vec<_>>(&Call::Operator(call))?, output),
        OperatorCall::Add { .. } => {
            return print_new_operator(&client.call(&Call::Operator(call))?, output);
        }
        OperatorCall::Token { .. } => return token(&client.call(&Call::Operator(call))?, output),
        OperatorCall::Link { .. } => return link(&client.call(&Call::Operator(call))?, output),
        OperatorCall::Logout { name } => format!("{name} has no sessions and login links any more"),
        OperatorCall::Remove { name } => {
            format!("operator {name} removed, with its token, sessions and links")
        }
    };
    let changed: Changed = client.call(&Call::Operator(call))?;
    output.print_change(&changed, &message)
}

fn list(operators: &[OperatorRow], output: Output) -> anyhow::Result<()> {
    let head = ["OPERATOR", "ROLE", "ADDED", "TOKEN EXPIRES", "LAST USED", "SESSIONS"];
    let rows = operators.iter().map(|row| {
        let expires = match (&row.expires, row.is_expired) {
            (None, _) => "never".to_owned(),
            (Some(_), true) => "expired".to_owned(),
            (Some(time), false) => display_time(time),
        };
        let used = row.last_used.as_deref().map(display_time);
        cells![row.name, row.role, display_time(&row.added), expires, used, row.sessions]
    });
    output.table(operators, &head, rows)
}

fn print_new_operator(new: &NewOperatorRow, output: Output) -> anyhow::Result<()> {
    if output == Output::Json {
        return write_json(new);
    }
    token(&new.token, output)?;
    if let Some(link) = &new.link {
        let (link, advice) = full_login_url(link, new.console.as_deref());
        eprintln!("Login link to the web console: {link}");
        explain_link(&new.link_ends.text(), advice);
    }
    if let Some(warning) = &new.warning {
        eprintln!("warning: {warning}");
    }
    Ok(())
}

fn token(row: &ApiTokenRow, output: Output) -> anyhow::Result<()> {
    if output == Output::Json {
        return write_json(row);
    }
    write_out(&row.token)?;
    let end = row
        .expires
        .as_ref()
        .map_or_else(|| "forever".into(), |time| format!("until {}", display_time(time)));
    eprintln!("This token is shown only once. It is valid for the HTTP API {end}.");
    Ok(())
}

fn link(row: &LoginLinkRow, output: Output) -> anyhow::Result<()> {
    if output == Output::Json {
        return write_json(row);
    }
    let (link, advice) = full_login_url(&row.link, row.console.as_deref());
    write_out(&link)?;
    explain_link(&row.ends, advice);
    Ok(())
}

fn explain_link(ends: &str, advice: Option<String>) {
    let ends = display_time(ends);
    eprintln!("The link works once, until {ends}. `mxfleet operator link` prints a new one.");
    if let Some(advice) = advice {
        eprintln!("{advice}");
    }
}

/// Returns the login URL to print, and any advice on how to open it. Without `console.url`, `link`
/// is only a path, which is appended to this host's `console` address.
fn full_login_url(link: &str, console: Option<&str>) -> (String, Option<String>) {
    let Some(console) = console else {
        let advice = "warning: this host has no console. Open the link on one that has, or add \
                      this to the configuration file and restart the node:\n  \
                      [console]\n  listen = \"127.0.0.1:8081\"";
        return (link.to_owned(), Some(advice.to_owned()));
    };
    if !link.starts_with('/') {
        return (link.to_owned(), None);
    }
    let address = console.strip_prefix("http://").and_then(|rest| rest.parse::<SocketAddr>().ok());
    let tunnel = address.filter(|address| address.ip().is_loopback()).map(|address| {
        format!("From another computer, first run: ssh -N -L {address}:{address} THIS_HOST\n")
    });
    let proxy = "If people reach the console at another address, set console.url.";
    (format!("{console}{link}"), Some(tunnel.unwrap_or_default() + proxy))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_leads_to_a_console_or_comes_with_the_reason() {
        let (link, advice) = full_login_url("/login/x", Some("http://127.0.0.1:81"));
        assert_eq!(link, "http://127.0.0.1:81/login/x");
        assert!(advice.unwrap().contains("ssh -N -L 127.0.0.1:81:127.0.0.1:81 "));
        let (link, advice) = full_login_url("/login/x", Some("https://mx1.test:81"));
        assert_eq!(link, "https://mx1.test:81/login/x");
        assert!(!advice.unwrap().contains("ssh"));
        let public = "https://support.test/login/x";
        assert_eq!(full_login_url(public, Some("http://127.0.0.1:81")), (public.to_owned(), None));
        assert!(full_login_url("/login/x", None).1.unwrap().contains("this host has no console"));
    }
}
