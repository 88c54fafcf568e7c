//! The `mxfleet forget` command, which erases the records about a person on every host.

use mxfleet_admin::call::Call;
use mxfleet_admin::client::AdminClient;
use mxfleet_admin::forget::{ForgetCall, ForgetRow, NOT_ERASED};

use super::Output;
use super::cell::cells;
use super::confirm::confirm;
use super::output::{pluralize, sanitize};

pub(super) fn run(
    call: ForgetCall,
    yes: bool,
    client: &AdminClient,
    output: Output,
) -> anyhow::Result<()> {
    confirm(
        yes,
        &format!(
            "this erases all records about {} on every host: mail, rejections and reports",
            call.address
        ),
    )?;
    let row: ForgetRow = client.call(&Call::Forget(call))?;
    let header = ["HOST", "TRACE", "RETURN PATHS", "KEPT MAIL", "BILLING"];
    let rows = row.nodes.iter().map(|node| match &node.erased {
        Some(erased) => {
            cells![node.node, erased.trace, erased.returns, erased.kept, erased.mailboxes]
        }
        None => cells![node.node, node.error.as_deref().unwrap_or_default()],
    });
    output.table(&row, &header, rows)?;
    for node in &row.nodes {
        let days = node.erased.map_or(0, |erased| erased.damaged_days);
        if output == Output::Table && days > 0 {
            let days = pluralize(days, "damaged day");
            eprintln!("{}: deleted {days} of the trace with all records", sanitize(&node.node));
        }
    }
    if output == Output::Table {
        let shared = pluralize(row.shared, "record");
        eprintln!("{shared} erased from the replicated state. {NOT_ERASED}");
    }
    let failed = row.nodes.iter().filter(|node| node.erased.is_none());
    let failed: Vec<&str> = failed.map(|node| node.node.as_str()).collect();
    anyhow::ensure!(
        failed.is_empty(),
        "{} erased nothing; run the command again when it answers",
        failed.join(", ")
    );
    Ok(())
}
