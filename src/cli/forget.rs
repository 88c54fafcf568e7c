//! The `mxfleet forget` command, which erases the records about a person on every host.

use mxfleet_admin::call::Call;
use mxfleet_admin::client::AdminClient;
use mxfleet_admin::forget::{ForgetCall, ForgetNodeRow, ForgetRow, NOT_ERASED};

use super::Output;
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
    let header = ["HOST", "TRACE", "RETURN PATHS", "KEPT MAIL"];
    output.print(&row, &header, |row| {
        let cells = |node: &ForgetNodeRow| match (&node.erased, &node.error) {
            (Some(erased), _) => {
                let counts = [erased.trace, erased.returns, erased.kept];
                [node.node.clone()].into_iter().chain(counts.map(|n| n.to_string())).collect()
            }
            (None, error) => vec![node.node.clone(), error.clone().unwrap_or_default()],
        };
        row.nodes.iter().map(cells).collect()
    })?;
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
