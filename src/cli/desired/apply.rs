//! `mxfleet apply`: checks all rows of a file, shows how they differ, and lets them take effect.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{bail, ensure};
use clap::Args;
use mxfleet_admin::client::AdminClient;
use mxfleet_admin::desired::{Begun, Checked, DesiredCall, Mode, Row, Table};
use mxfleet_admin::own::own;
use mxfleet_admin::protocol::Changed;
use serde::Serialize;

use super::super::confirm::confirm;
use super::super::output::{StatusLine, clean, counted, error_text, write_json, write_out};
use super::super::{EXIT_DIFFERS, Output, input};
use super::call;
use super::file::{self, Placed};
use super::report::{Action, Item, counts};

/// A call has this many rows at most, and ends after this many recipients and senders.
const PART_ROWS: usize = 1000;
const PART_ENTRIES: usize = 50_000;
/// Up to this many changes are printed one by one.
const ITEMIZED_MAX: usize = 100;

/// The options of `apply`.
#[derive(Debug, Args)]
#[command(after_help = "Everything is checked before anything is changed. What the file does not \
    mention stays as it is. If the command is interrupted, repeat it.\n\n\
    Examples:\n  \
    mxfleet export > fleet.toml\n  \
    mxfleet apply fleet.toml --dry-run\n  \
    mxfleet apply fleet.toml --prune --yes")]
pub(crate) struct ApplyArgs {
    /// A TOML file as `mxfleet export` prints it; `-` is standard input
    file: PathBuf,
    /// Only print what differs; exit with 3 if anything does
    #[arg(long)]
    dry_run: bool,
    /// Also remove the customers, domains and templates that the file lacks, and the rules that its
    /// lists of senders lack
    #[arg(long)]
    prune: bool,
    /// Accept recipient lists that lose more than 10% of their entries, and prune with a file that
    /// has no domain
    #[arg(long)]
    force: bool,
    /// Do not ask for confirmation before something is removed
    #[arg(long)]
    yes: bool,
}

/// The result for programs.
#[derive(Serialize)]
struct Applied<'a> {
    /// Rows that were changed, or would be in a dry run.
    changed: usize,
    differences: &'a [Item],
    /// Rows that the file lacks, and that stay.
    unmentioned: usize,
}

/// The check of a file.
struct Check<'a> {
    client: &'a AdminClient,
    draft: u64,
    mode: Mode,
    /// The rows that differ, in the order of `items`.
    rows: Vec<Row>,
    items: Vec<Item>,
    problems: Vec<(usize, String)>,
}

pub(crate) fn apply(
    args: &ApplyArgs,
    client: &AdminClient,
    output: Output,
) -> anyhow::Result<ExitCode> {
    let status = StatusLine::new(output);
    let checked = check(args, client, &status);
    status.clear();
    let (Check { rows, items, mode, .. }, unmentioned) = checked?;
    let deletions = items.iter().filter(|item| item.deletes).count();
    if output == Output::Table {
        let is_shown = |item: &&Item| args.dry_run || items.len() <= ITEMIZED_MAX || item.deletes;
        items.iter().filter(is_shown).try_for_each(|item| write_out(&clean(&item.text)))?;
    }
    if !args.dry_run {
        if args.prune && deletions > 0 {
            confirm(args.yes, &consequence(&items))?;
        }
        let sent = send(client, &rows, mode, &status);
        status.clear();
        sent?;
    }
    if output == Output::Json {
        write_json(&Applied { changed: items.len(), differences: &items, unmentioned })?;
    } else {
        summarize(&items, args.dry_run, unmentioned);
    }
    Ok(if args.dry_run && !items.is_empty() { EXIT_DIFFERS.into() } else { ExitCode::SUCCESS })
}

/// Also returns the number of rows that only `--prune` would remove.
fn check<'a>(
    args: &ApplyArgs,
    client: &'a AdminClient,
    status: &StatusLine,
) -> anyhow::Result<(Check<'a>, usize)> {
    status.show(&format!("reading {}", args.file.display()));
    let folder = args.file.parent().unwrap_or(Path::new(""));
    let file::Read { mut rows, problems, has_senders } =
        file::read(&input::read(&args.file)?, folder);
    ensure!(
        !args.prune || args.force || !problems.is_empty() || rows.iter().any(is_domain),
        "nothing was changed: {} has no domain, so --prune would remove all. If the command that \
         wrote the file did not fail, add --force",
        args.file.display()
    );
    // A target may be in a later part than its alias.
    rows.sort_by_key(|placed| is_alias(&placed.row));
    let Begun { draft, is_current, .. } = call(client, DesiredCall::Begin)?;
    ensure!(
        is_current,
        "no quorum of the fleet can be reached, or this host is behind it; nothing was changed"
    );
    let mode = Mode { prune: args.prune, force: args.force };
    let mut check = Check { client, draft, mode, rows: Vec::new(), items: Vec::new(), problems };
    check.rows(rows, status)?;
    let mut absent: Vec<Row> = call(client, DesiredCall::Unmentioned { draft })?;
    absent.retain(|row| has_senders || row.key().table != Table::Sender);
    // After a problem, rows of the file may be missing.
    if args.prune && check.problems.is_empty() {
        let placed = |row| Placed { row, line: 0, fields: Vec::new() };
        check.rows(absent.drain(..).map(placed).collect(), status)?;
    }
    let ended = call::<()>(client, DesiredCall::End { draft });
    if check.problems.is_empty() {
        return ended.map(|()| (check, absent.len()));
    }
    check.problems.sort_by_key(|(line, _)| *line);
    let lines = check.problems.iter().map(|(line, text)| match line {
        0 => format!("\n{text}"),
        line => format!("\nline {line}: {text}"),
    });
    let count = counted(check.problems.len() as u64, "problem");
    bail!("nothing was changed: {} has {count}:{}", args.file.display(), lines.collect::<String>())
}

impl Check<'_> {
    fn rows(&mut self, all: Vec<Placed>, status: &StatusLine) -> anyhow::Result<()> {
        let (mut done, mut differing) = (0, Vec::new());
        for part in parts(&all, |placed| &placed.row) {
            let rows = part.iter().map(|placed| placed.row.clone()).collect();
            let check = DesiredCall::Check { draft: self.draft, rows, mode: self.mode };
            let Checked { differences, problems } = call(self.client, check)?;
            for difference in differences {
                let Some(Placed { row, .. }) = part.get(difference.row) else { continue };
                differing.push(done + difference.row);
                self.items.push(Item::new(row.key(), difference)?);
            }
            for problem in problems {
                let Some(placed) = part.get(problem.row) else { continue };
                let (key, text) = (placed.row.key(), problem.text);
                self.problems.push(match placed.fields.iter().find(|(f, _)| *f == problem.field) {
                    Some((field, line)) => (*line, format!("{}: {field}: {text}", key.name)),
                    None if matches!(key.table, Table::Setting | Table::Sender) => {
                        (placed.line, text)
                    }
                    None => (placed.line, format!("{}: {text}", key.name)),
                });
            }
            done += part.len();
            status.show(&format!("{done} of {} checked", all.len()));
        }
        let mut rows: Vec<Option<Row>> = all.into_iter().map(|placed| Some(placed.row)).collect();
        self.rows.extend(differing.into_iter().filter_map(|at| rows.get_mut(at)?.take()));
        Ok(())
    }
}

fn send(client: &AdminClient, rows: &[Row], mode: Mode, status: &StatusLine) -> anyhow::Result<()> {
    let mut done = 0;
    for part in parts(rows, |row| row) {
        let apply = DesiredCall::Apply { rows: part.to_vec(), mode };
        match call::<Changed>(client, apply) {
            Ok(Changed { warning: None, .. }) => {}
            Ok(Changed { warning: Some(warning), .. }) => eprintln!("warning: {}", clean(&warning)),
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

/// The rows in parts for one call each.
fn parts<T>(mut all: &[T], row: impl Fn(&T) -> &Row) -> impl Iterator<Item = &[T]> {
    std::iter::from_fn(move || {
        let mut sum = 0;
        let fitting = all.iter().take(PART_ROWS).take_while(|each| {
            let has_room = sum < PART_ENTRIES;
            sum += entries(row(each));
            has_room
        });
        let part;
        (part, all) = all.split_at(fitting.count());
        (!part.is_empty()).then_some(part)
    })
}

fn is_domain(placed: &Placed) -> bool {
    matches!(placed.row, Row::Domain { .. })
}

fn is_alias(row: &Row) -> bool {
    matches!(row, Row::Domain { values, .. } if own(&values.alias_of).is_some())
}

fn entries(row: &Row) -> usize {
    let Row::Domain { values, lines, .. } = row else { return 0 };
    let lists = [&values.recipients, &values.allowed_senders, &values.blocked_senders];
    lists.into_iter().filter_map(own).chain(lines).map(Vec::len).sum()
}

fn consequence(items: &[Item]) -> String {
    let removed = |table| {
        items.iter().filter(|item| item.table == table && item.action == Action::Remove).count()
    };
    let (customers, domains) = (removed(Table::Customer), removed(Table::Domain));
    if customers + domains == 0 {
        let what = if removed(Table::Notification) > 0 {
            "templates or sender rules"
        } else {
            "sender rules"
        };
        return format!("{what} are removed");
    }
    format!(
        "this removes {} and {}; new mail to removed domains is rejected, and queued mail is not \
         delivered",
        counted(customers as u64, "customer"),
        counted(domains as u64, "domain")
    )
}

fn summarize(items: &[Item], is_dry_run: bool, unmentioned: usize) {
    match (items.is_empty(), is_dry_run) {
        (true, _) => eprintln!("nothing differs"),
        (false, true) => eprintln!("{}", counts(items, ["to add", "to change", "to remove"])),
        (false, false) => eprintln!("{}", counts(items, ["added", "changed", "removed"])),
    }
    if unmentioned > 0 {
        let rows = counted(unmentioned as u64, "row");
        eprintln!("the fleet keeps {rows} that the file lacks; see --dry-run --prune");
    }
}
