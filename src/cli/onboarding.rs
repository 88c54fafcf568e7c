//! The `mxfleet domain onboarding` command, which prints the setup steps for a customer's server,
//! or sends it a test message.

use mxfleet_admin::call::Call;
use mxfleet_admin::client::AdminClient;
use mxfleet_admin::domains::{DomainCall, OnboardingRow};
use mxfleet_service::customers::onboarding::{describe_test_result, render, render_guides};
use mxfleet_service::probe::TestResult;

use super::Output;
use super::confirm::confirm_if_interactive;
use super::output::{sanitize, write_json, write_out};

pub(super) fn run(
    call: DomainCall,
    yes: bool,
    client: &AdminClient,
    output: Output,
) -> anyhow::Result<()> {
    if let DomainCall::Onboarding { name, test: Some(recipient), .. } = &call {
        confirm_if_interactive(
            yes,
            &format!(
                "this sends a test message to {recipient} at {name}, which the customer must have \
             agreed to"
            ),
        )?;
    }
    let row: OnboardingRow = client.call(&Call::Domain(call))?;
    if output == Output::Json {
        write_json(&row)?;
    } else if row.test.is_none() {
        write_out(sanitize(&render(&row.domain, &row.hosts, &row.guides)).trim_end())?;
    }
    for warning in &row.warnings {
        eprintln!("warning: {}", sanitize(warning));
    }
    match &row.test {
        Some(test) => report(test, &row, output),
        None => Ok(()),
    }
}

/// Prints the result of a test message, and returns an error if the server did not accept the
/// message.
fn report(test: &TestResult, row: &OnboardingRow, output: Output) -> anyhow::Result<()> {
    let server = test.server.as_deref().unwrap_or("no server");
    let conclusion = describe_test_result(test.obstacle);
    if output == Output::Table {
        let mut text = format!(
            "From:    <{}>\nTo:      <{}>\nServer:  {server}\nReply:   {}",
            test.sender, test.recipient, test.reply
        );
        if test.obstacle.is_none() {
            text = format!("{text}\n\n{conclusion}");
        } else if !row.guides.is_empty() {
            text = format!(
                "{text}\n\nFollow these steps to fix the problem:\n{}",
                render_guides(&row.guides)
            );
        }
        write_out(sanitize(&text).trim_end())?;
    }
    match test.obstacle {
        None => Ok(()),
        Some(_) => anyhow::bail!(conclusion),
    }
}
