//! `mxfleet apply`: checks all rows of a file, shows how they differ from the fleet's state, and
//! applies them.

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{bail, ensure};
use clap::Args;
use mxfleet_admin::client::AdminClient;
use mxfleet_admin::desired::{DesiredCall, DesiredRow, Mode, Table};
use mxfleet_admin::protocol::Changed;
use mxfleet_state::Route;
use serde::Serialize;

use super::super::confirm::confirm;
use super::super::output::{StatusLine, error_text, pluralize, sanitize, write_json, write_out};
use super::super::{EXIT_DIFFERS, Output, input};
use super::check::{Checker, Plan, batches};
use super::file::{self, ParsedFile, Refusal};
use super::report::{Action, Item, counts};
use super::{call, guard};

/// The line with which a file for `--restricted` must end. Without this marker, a broken connection
/// would look like the end of the file.
const END_MARKER: &str = "# end";
/// The maximum size of a file for `--restricted`: about 25,000 domains with ten addresses each.
/// Parsing a hostile file takes a hundred times its size in memory.
const RESTRICTED_BYTES_MAX: u64 = 8 << 20;
/// The maximum number of changes that a real run prints one by one. A larger run lists only its
/// deletions.
const ITEMIZED_MAX: usize = 100;

/// The options of `apply`.
#[derive(Debug, Args)]
#[command(after_help = "Everything is checked before anything is changed. What the file does not \
    mention stays as it is. If the command is interrupted, repeat it. A run that would reject \
    much of the mail that flows today is refused. A pruned account that is back within 7 days has \
    its options and its queued mail.\n\n\
    Examples:\n  \
    mxfleet export > fleet.toml\n  \
    mxfleet apply fleet.toml --dry-run\n  \
    mxfleet apply panel.toml --source panel --prune --keep-going --yes")]
pub(crate) struct ApplyArgs {
    /// A TOML file as `mxfleet export` prints it; `-` is standard input
    file: PathBuf,
    /// Only print what differs; exit with 3 if anything does
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    mode: Mode,
    /// Skip the rows that are refused, apply the others, and exit with 3 if any was skipped
    #[arg(long)]
    keep_going: bool,
    /// Allow the run to reject mail of this domain; may be repeated. A refusal also prints a code
    /// that allows exactly the refused changes
    #[arg(long, value_name = "DOMAIN|CODE", value_delimiter = ',')]
    force: Vec<String>,
}

/// The JSON output of `mxfleet apply`.
#[derive(Serialize)]
struct Applied<'a> {
    /// The number of rows that were changed, or that a dry run would change.
    changed: usize,
    differences: &'a [Item],
    /// The number of rows that the fleet keeps although the file does not mention them.
    unmentioned: usize,
    skipped: &'a [Refusal],
}

pub(crate) fn apply(
    args: &ApplyArgs,
    yes: bool,
    client: &AdminClient,
    output: Output,
) -> anyhow::Result<ExitCode> {
    let status = StatusLine::new(output);
    let (mode, forced, name) =
        (args.mode.clone(), args.force.clone(), args.file.display().to_string());
    let mut check = Checker { client, status: &status, mode, forced, skipped: HashSet::new() };
    status.show(&format!("reading {name}"));
    let settled = read(args)
        .and_then(|mut file| guard::find_safe_plan(&mut check, &mut file, &name, args.keep_going));
    status.clear();
    let (Plan { rows, items, unmentioned, .. }, skipped) = settled?;
    let deletions = items.iter().filter(|item| item.deletes).count();
    if output == Output::Table {
        let is_shown = |item: &&Item| args.dry_run || items.len() <= ITEMIZED_MAX || item.deletes;
        items.iter().filter(is_shown).try_for_each(|item| write_out(&sanitize(&item.text)))?;
    }
    if !args.dry_run {
        if check.mode.prune && deletions > 0 {
            confirm(yes, &describe_removals(&items))?;
        }
        let sent = send(client, &rows, &check.mode, &status);
        status.clear();
        sent?;
    }
    if output == Output::Json {
        write_json(&Applied {
            changed: items.len(),
            differences: &items,
            unmentioned,
            skipped: &skipped,
        })?;
    } else {
        summarize(&items, args.dry_run, unmentioned);
    }
    skipped.iter().for_each(|refusal| eprintln!("skipped: {}", sanitize(&refusal.to_string())));
    if args.mode.prune && !check.mode.prune {
        eprintln!("nothing is pruned while so much mail would be rejected");
    }
    let differs = !skipped.is_empty() || (args.dry_run && !items.is_empty());
    Ok(if differs { EXIT_DIFFERS.into() } else { ExitCode::SUCCESS })
}

fn read(args: &ApplyArgs) -> anyhow::Result<ParsedFile> {
    if !args.mode.restricted {
        return Ok(file::read(
            &input::read(&args.file)?,
            args.file.parent().or(Some(Path::new(""))),
        ));
    }
    ensure!(
        !args.mode.route.as_ref().is_some_and(|route| route.trim().parse() == Ok(Route::Mx)),
        "nothing was changed: --restricted does not allow the route `mx`, with which whoever can \
         add a domain could relay mail to anybody; name the panel's server instead"
    );
    let text = input::read_at_most(&args.file, RESTRICTED_BYTES_MAX)?;
    ensure!(
        text.lines().next_back() == Some(END_MARKER),
        "nothing was changed: the file is incomplete, since its last line is not `{END_MARKER}`"
    );
    Ok(file::read(&text, None))
}

fn send(
    client: &AdminClient,
    rows: &[DesiredRow],
    mode: &Mode,
    status: &StatusLine,
) -> anyhow::Result<()> {
    let mut done = 0;
    for part in batches(rows, |row| row) {
        let apply = DesiredCall::Apply { rows: part.to_vec(), mode: mode.clone() };
        match call::<Changed>(client, apply) {
            Ok(Changed { warning: None, .. }) => {}
            Ok(Changed { warning: Some(warning), .. }) => {
                eprintln!("warning: {}", sanitize(&warning))
            }
            Err(error) => bail!(
                "{}\nAt least {done} of {} changes were made. Repeat the command to make the \
                 others",
                error_text(&error),
                rows.len()
            ),
        }
        done += part.len();
        status.show(&format!("{done} of {} changes made", rows.len()));
    }
    Ok(())
}

fn describe_removals(items: &[Item]) -> String {
    let removed = |table| {
        items.iter().filter(|item| item.table == table && item.action == Action::Remove).count()
    };
    let (customers, domains) = (removed(Table::Customer), removed(Table::Domain));
    if customers + domains == 0 {
        return "sender rules are removed".to_owned();
    }
    format!(
        "this removes {} and {}; new mail to removed domains is rejected, and queued mail is not \
         delivered",
        pluralize(customers as u64, "customer"),
        pluralize(domains as u64, "domain")
    )
}

fn summarize(items: &[Item], is_dry_run: bool, unmentioned: usize) {
    match (items.is_empty(), is_dry_run) {
        (true, _) => eprintln!("nothing differs"),
        (false, true) => eprintln!("{}", counts(items, ["to add", "to change", "to remove"])),
        (false, false) => eprintln!("{}", counts(items, ["added", "changed", "removed"])),
    }
    if unmentioned > 0 {
        let rows = pluralize(unmentioned as u64, "row");
        eprintln!("the fleet keeps {rows} that the file lacks; see --dry-run --prune");
    }
}
