//! The `mxfleet explain` command, which shows whether the fleet would accept a recipient, and which
//! check decides.

use mxfleet_admin::call::Call;
use mxfleet_admin::client::AdminClient;
use mxfleet_admin::explain::{ExplainCall, Explanation};

use super::Output;
use super::blacklist::callout_text;
use super::cell::cells;
use super::output::{sanitize, write_out};

pub(super) fn run(call: ExplainCall, client: &AdminClient, output: Output) -> anyhow::Result<()> {
    let explanation: Explanation = client.call(&Call::Explain(call))?;
    let result = if explanation.accepted { "accepted" } else { "rejected" };
    let check = if explanation.check == "all" { "all checks" } else { &explanation.check };
    let row = cells![result, check, explanation.reply];
    output.table(&explanation, &["RESULT", "DECIDED BY", "REPLY"], [row])?;
    if let Explanation { domain: Some(domain), recipient: Some(to), .. } = &explanation
        && let Some(route) = explanation.route_text()
        && output == Output::Table
    {
        write_out(&format!("\nDomain:     {domain}\nRecipient:  {to}\nRoute:      {route}"))?;
    }
    if explanation.requires_tls && output == Output::Table {
        write_out("TLS:        required from the client")?;
    }
    if let (Some(rule), Output::Table) = (&explanation.rule, output) {
        write_out(&format!("Rule:       {}", sanitize(rule)))?;
    }
    match &explanation.last_check {
        Some(callout) if output == Output::Table => write_out(&callout_text(callout)),
        _ => Ok(()),
    }
}
