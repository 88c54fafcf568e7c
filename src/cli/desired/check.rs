//! Tries the rows of a file on a draft of the state, and finds what differs and what is refused.

use std::collections::HashSet;

use anyhow::ensure;
use mxfleet_admin::client::AdminClient;
use mxfleet_admin::desired::{
    Begun, Checked, DesiredCall, DesiredRow, Harm, Key, Mode, Table, canonical_key,
};
use mxfleet_admin::own::explicit_value;

use super::super::output::StatusLine;
use super::call;
use super::file::{LocatedRow, ParsedFile, Refusal};
use super::report::Item;

/// The maximum number of rows that are sent in one admin call.
const BATCH_ROWS_MAX: usize = 1000;
/// The number of recipients and senders after which no more rows are added to one admin call.
const BATCH_ENTRIES: usize = 50_000;

/// Checks the rows of an `apply` file against the fleet's state, without changing that state.
pub(super) struct Checker<'a> {
    pub(super) client: &'a AdminClient,
    pub(super) status: &'a StatusLine,
    pub(super) mode: Mode,
    /// The values of `--force`: domains whose mail the run may reject, or the code of a refused
    /// run.
    pub(super) forced: Vec<String>,
    /// The refused rows that `--keep-going` leaves unchanged.
    pub(super) skipped: HashSet<Key>,
}

/// The changes that applying a file would make, and the problems that were found.
#[derive(Default)]
pub(super) struct Plan {
    /// The rows that differ from the fleet's state, in the same order as `items`.
    pub(super) rows: Vec<DesiredRow>,
    pub(super) items: Vec<Item>,
    pub(super) problems: Vec<Refusal>,
    /// The mail that the changes would cause to be rejected. This is measured only if `problems` is
    /// empty.
    pub(super) harm: Harm,
    /// The number of rows that only `--prune` would remove.
    pub(super) unmentioned: usize,
}

impl Checker<'_> {
    /// Checks all rows of `file` on a draft of the state. The file's syntax problems are moved into
    /// the returned plan.
    pub(super) fn run(&self, file: &mut ParsedFile) -> anyhow::Result<Plan> {
        let Begun { draft, is_current, .. } = call(self.client, DesiredCall::Begin)?;
        ensure!(
            is_current,
            "no quorum of the fleet can be reached, or this host is behind it; nothing was changed"
        );
        // Check alias domains last, because the target of an alias could otherwise be in a later
        // batch.
        file.rows.sort_by_key(|placed| is_alias(&placed.row));
        let mut plan = Plan { problems: std::mem::take(&mut file.problems), ..Plan::default() };
        self.check_rows(draft, &file.rows, &mut plan)?;
        let skipped = self.skipped.iter().cloned().map(DesiredRow::Skipped);
        self.check_rows(draft, &without_location(skipped), &mut plan)?;
        let mode = self.mode.clone();
        let mut absent: Vec<DesiredRow> =
            call(self.client, DesiredCall::Unmentioned { draft, mode })?;
        absent.retain(|row| file.has_senders || row.key().table != Table::Sender);
        // Prune only if there are no problems, because rows that could not be read would look
        // absent from the file.
        if self.mode.prune && plan.problems.is_empty() {
            self.check_rows(draft, &without_location(absent.drain(..)), &mut plan)?;
        }
        if plan.problems.is_empty() && !plan.rows.is_empty() {
            let (mode, forced) = (self.mode.clone(), self.forced.clone());
            plan.harm = call(self.client, DesiredCall::Harm { draft, mode, forced })?;
        }
        let refused: Vec<(Key, String)> = call(self.client, DesiredCall::End { draft })?;
        if plan.problems.is_empty() {
            plan.problems.extend(refused.into_iter().map(|(key, text)| Refusal {
                line: 0,
                text,
                row: Some(key),
            }));
        }
        plan.problems.sort_by_key(|problem| problem.line);
        Ok(Plan { unmentioned: absent.len(), ..plan })
    }

    fn check_rows(&self, draft: u64, all: &[LocatedRow], plan: &mut Plan) -> anyhow::Result<()> {
        let is_wanted = |LocatedRow { row, .. }: &&LocatedRow| {
            self.skipped.is_empty()
                || matches!(row, DesiredRow::Skipped(_))
                || !self.skipped.contains(&canonical_key(row))
        };
        let (all, mut done): (Vec<&LocatedRow>, _) = (all.iter().filter(is_wanted).collect(), 0);
        for part in batches(&all, |placed| &placed.row) {
            let rows = part.iter().map(|placed| placed.row.clone()).collect();
            let check = DesiredCall::Check { draft, rows, mode: self.mode.clone() };
            let Checked { differences, problems } = call(self.client, check)?;
            for difference in differences {
                let Some(LocatedRow { row, .. }) = part.get(difference.row) else { continue };
                plan.rows.push(row.clone());
                plan.items.push(Item::new(row.key(), difference)?);
            }
            for problem in problems {
                let Some(placed) = part.get(problem.row) else { continue };
                let (key, text) = (placed.row.key(), problem.text);
                let (line, text) = match placed.fields.iter().find(|(f, _)| *f == problem.field) {
                    Some((field, line)) => (*line, format!("{}: {field}: {text}", key.name)),
                    None if matches!(key.table, Table::Setting | Table::Sender) => {
                        (placed.line, text)
                    }
                    None => (placed.line, format!("{}: {text}", key.name)),
                };
                plan.problems.push(Refusal { line, text, row: Some(canonical_key(&placed.row)) });
            }
            done += part.len();
            self.status.show(&format!("{done} of {} checked", all.len()));
        }
        Ok(())
    }
}

fn without_location(rows: impl Iterator<Item = DesiredRow>) -> Vec<LocatedRow> {
    rows.map(|row| LocatedRow { row, line: 0, fields: Vec::new() }).collect()
}

/// Splits the rows into batches that each fit into one admin call.
pub(super) fn batches<T>(
    mut all: &[T],
    row: impl Fn(&T) -> &DesiredRow,
) -> impl Iterator<Item = &[T]> {
    std::iter::from_fn(move || {
        let mut sum = 0;
        let fitting = all.iter().take(BATCH_ROWS_MAX).take_while(|each| {
            let has_room = sum < BATCH_ENTRIES;
            sum += list_entry_count(row(each));
            has_room
        });
        let part;
        (part, all) = all.split_at(fitting.count());
        (!part.is_empty()).then_some(part)
    })
}

fn is_alias(row: &DesiredRow) -> bool {
    matches!(row, DesiredRow::Domain { values, .. } if explicit_value(&values.alias_of).is_some())
}

fn list_entry_count(row: &DesiredRow) -> usize {
    let DesiredRow::Domain { values, lines, .. } = row else { return 0 };
    let lists = [
        &values.recipients,
        &values.second_recipients,
        &values.allowed_senders,
        &values.blocked_senders,
    ];
    lists.into_iter().filter_map(explicit_value).chain(lines).map(Vec::len).sum()
}
