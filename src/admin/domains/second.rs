//! Plans the changes of a second route: who takes it, and its promotion to the first route. This
//! module does no I/O.

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::Args;
use mxfleet_inbound::policy::list;
use mxfleet_state::domains::{Domain, DomainChange, DomainCommand, second_route_name};
use mxfleet_state::recipients::RecipientList;
use mxfleet_state::sources::SourceRow;
use mxfleet_state::{State, abbreviated_list, settings};
use mxfleet_util::UnixTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::recipients::{self, no_second_route};
use super::{DomainArgs, no_such_domain};
use crate::Answer;
use crate::own::Own;
use crate::protocol::ApiError;
use crate::steps::{Step, WHOLE_ROW};

/// The name of the list in the API and in files for `apply`.
pub(super) const FIELD: &str = "second_recipients";

/// A list of the recipients that take the second route.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema, Args)]
#[serde(default)]
pub struct SecondRecipientFile {
    /// File with all recipients that take the second route, in the format of --recipients. All
    /// others take the first route, and queued mail follows
    #[arg(long = "second-recipients", value_name = "FILE", help_heading = "Second route")]
    #[serde(skip)]
    pub second_file: Option<PathBuf>,
    /// The lines of the file with the recipients of the second route.
    #[arg(skip)]
    pub second_entries: Option<Vec<String>>,
}

/// Returns the steps that give the domain `row` the list in `args`, and that keep the recipients
/// valid which leave its second route.
pub(super) fn list_steps(
    state: &State,
    is_new_period: bool,
    row: &Domain,
    args: &DomainArgs,
) -> Answer<Vec<Step>> {
    let (name, none) = (second_route_name(&row.name), RecipientList::default());
    let old = state.recipients().list(&name).filter(|_| !is_new_period).unwrap_or(&none);
    // A list of valid recipients that comes with the change is complete.
    let has_list =
        args.list.entries.is_some() || args.values.recipients.is_some() || args.no_recipients;
    let keep_valid = |leaving: &[&str]| keep_valid(state, row, leaving).filter(|_| !has_list);
    let has_route = row.promoted().is_some();
    let (entries, skipped) = match (&args.second.second_entries, &args.values.second_recipients) {
        (None, None | Some(Own(None))) if !has_route => {
            return Ok(Vec::from_iter(keep_valid(&Vec::from_iter(old.iter()))));
        }
        (None, None) => return Ok(Vec::new()),
        (Some(_), Some(_)) => {
            return Err(ApiError::invalid(
                "set only one of `second_recipients` and `second_entries`",
            ));
        }
        _ if !has_route => return Err(no_second_route(row)),
        (Some(lines), None) => parse(&row.name, lines)?,
        (None, Some(Own(all))) => {
            (recipients::parse_exact(&row.name, all.as_deref().unwrap_or_default())?, None)
        }
    };
    let new = RecipientList::new(&entries);
    if old.iter().eq(new.iter()) {
        return Ok(Vec::new());
    }
    if entries.is_empty() && args.second.second_entries.is_some() && !args.list.allow_empty {
        return Err(ApiError::invalid(
            "nothing was changed: the list is empty, so all mail would take the first route again. \
             Add --allow-empty to do that",
        ));
    }
    // A file with only the next batch would be a natural mistake.
    let delimiters = state.settings().get(settings::recipient::DELIMITER);
    let back = Vec::from_iter(old.iter().filter(|entry| !new.accepts(entry, delimiters)));
    let returning = (!back.is_empty()).then(|| {
        format!(
            "the list of {} lacks {}, whose mail takes the first route again",
            row.name,
            abbreviated_list(&back)
        )
    });
    let warnings = skipped.into_iter().chain(returning).collect();
    let step = Step::replace_recipient_list(FIELD, row, name, entries, warnings);
    Ok(keep_valid(&back).into_iter().chain([step]).collect())
}

/// Returns the step that adds the entries `leaving` the second route to the domain's list of valid
/// recipients. An export from the old server lacks them, and their mail would be rejected.
fn keep_valid(state: &State, row: &Domain, leaving: &[&str]) -> Option<Step> {
    let list = state.recipients().list(&row.name).filter(|_| row.alias_of().is_none())?;
    let lacking = Vec::from_iter(list.lacking(leaving.iter().copied()));
    (!lacking.is_empty()).then(|| {
        let warning = format!("added to the recipient list: {}", abbreviated_list(&lacking));
        let entries = list.iter().chain(lacking).map(str::to_owned).collect();
        Step::replace_recipient_list("recipients", row, row.name.clone(), entries, vec![warning])
    })
}

/// Parses the lines of a file. It may skip no address, whose mail would go to the wrong server.
fn parse(domain: &str, lines: &[String]) -> Answer<(Vec<String>, Option<String>)> {
    let list::ParsedList { entries, left_out } =
        list::parse(domain, lines).map_err(|error| ApiError::invalid(error.to_string()))?;
    // In a table of Postfix, the address of a line may be one that stays.
    let transports = lines.iter().filter(|line| !line.trim_start().starts_with('#'));
    let transports = transports.filter_map(|line| line.split_whitespace().nth(1));
    let transports =
        BTreeSet::from_iter(transports.filter(|it| it.contains(':') && !it.contains('@')));
    if transports.len() > 1 {
        return Err(ApiError::invalid(format!(
            "nothing was changed: the list names several transports ({}); keep only the lines of \
             the second route",
            abbreviated_list(&Vec::from_iter(transports))
        )));
    }
    if left_out.has_address() {
        return Err(ApiError::invalid(format!(
            "nothing was changed: the list may have only addresses of {domain}, and this would be \
             {left_out}"
        )));
    }
    Ok((entries, (!left_out.is_empty()).then(|| format!("second route of {domain}: {left_out}"))))
}

/// Returns the steps that make the second route of `domain` the first. Without `force`, it fails
/// if a recipient on the first route has received mail lately, or if a source would undo it.
pub(super) fn promotion(
    state: &State,
    domain: &str,
    force: bool,
    now: UnixTime,
) -> Answer<Vec<Step>> {
    let row = state.domains().get(domain).ok_or_else(|| no_such_domain(domain))?;
    let promoted = row.promoted().ok_or_else(|| no_second_route(row))?;
    let source = state.sources().source_of(&SourceRow::Domain(row.name.clone()));
    if let Some(source) = source.filter(|_| !force) {
        return Err(ApiError::conflict(format!(
            "nothing was changed: the next `apply` of the source {source} would set the old route \
             again. Change the route in its file, or else send all mail to the second route with \
             `mxfleet domain recipients {domain} --second --add '*'`"
        )));
    }
    let known = state.recipients().known_local_parts(domain, now);
    let mut left = Vec::from_iter(known.filter(|it| !state.route_for(row, it).is_second_route()));
    if !force && !left.is_empty() {
        left.sort_unstable();
        return Err(ApiError::conflict(format!(
            "nothing was changed: these recipients have received mail lately, and are not on the \
             second route: {}. Move them, or repeat this with --force (in the API: force)",
            abbreviated_list(&left)
        )));
    }
    let moved = state.recipients().list(&second_route_name(domain));
    let valid = keep_valid(state, row, &Vec::from_iter(moved.iter().flat_map(|list| list.iter())));
    let change = DomainChange::between(row, &promoted);
    let set = Step::new(WHOLE_ROW, DomainCommand::Set { name: row.name.clone(), change });
    Ok([set].into_iter().chain(valid).collect())
}
