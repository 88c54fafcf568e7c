//! Recipient lists of domains.

use mxfleet_inbound::policy::list;
use mxfleet_state::State;
use mxfleet_state::domains::{Domain, second_route_name};
use mxfleet_state::recipients::{RecipientList, RecipientsCommand};
use mxfleet_util::UnixTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::super::protocol::ApiError;
use super::{RecipientFile, no_such_domain};

/// The size of a recipient list.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RecipientListRow {
    /// The number of exact addresses in the list.
    pub addresses: usize,
    /// The number of patterns in the list, such as `sales-*`.
    pub patterns: usize,
    /// The Raft log index at which the list was uploaded.
    pub version: u64,
}

/// The most recipients that one call may add and remove, since the call becomes one entry of the
/// Raft log.
const CHANGES_MAX: usize = 1000;

/// The most invalid entries that one error message lists.
const ERRORS_MAX: usize = 20;

impl RecipientFile {
    /// Checks a new recipient list. An empty list needs `allow_empty`, and a list that drops many
    /// recipients needs `force`.
    pub(super) fn check(
        &self,
        before: Option<&State>,
        domain: &str,
        entries: &[String],
        now: UnixTime,
    ) -> Result<(), ApiError> {
        if entries.is_empty() && !self.allow_empty {
            return Err(ApiError::invalid(format!(
                "nothing was changed: the recipient list is empty, so all mail to {domain} would \
                 be rejected. Add --allow-empty to do that; `mxfleet domain set {} \
                 --no-recipients` accepts mail to any recipient",
                mxfleet_state::shell_quote(domain)
            )));
        }
        let Some(state) = before.filter(|_| !self.force) else { return Ok(()) };
        list::check_loss(state, domain, entries, now).map_err(|loss| {
            ApiError::conflict(format!(
                "{loss}. If the list is complete, repeat this with --force (in the API: force)"
            ))
        })
    }
}

/// Parses the lines of a recipient file. Returns the entries, and a warning if anything was
/// skipped.
pub(super) fn parse(
    domain: &str,
    lines: &[String],
) -> Result<(Vec<String>, Option<String>), ApiError> {
    let list::ParsedList { entries, left_out } =
        list::parse(domain, lines).map_err(|error| ApiError::invalid(error.to_string()))?;
    Ok((entries, (!left_out.is_empty()).then(|| format!("recipient list of {domain}: {left_out}"))))
}

/// Validates entries in the form that `show` returns. Unlike in a file, no entry is taken for a
/// comment or a heading.
pub(super) fn parse_exact(domain: &str, entries: &[String]) -> Result<Vec<String>, ApiError> {
    let read = entries.iter().map(|entry| list::parse_entry(domain, entry));
    let errors: Vec<String> = read.clone().filter_map(Result::err).take(ERRORS_MAX).collect();
    if errors.is_empty() {
        Ok(read.flatten().collect())
    } else {
        Err(ApiError::invalid(errors.join("; ")))
    }
}

/// Returns the entries of a domain's recipient list, or of the list of its second route.
pub(super) fn listed(
    state: &State,
    domain: &str,
    is_second: bool,
) -> Result<Vec<String>, ApiError> {
    if is_second {
        let list = state.recipients().list(&second_route(state, domain)?);
        return Ok(list.iter().flat_map(|list| list.iter()).map(str::to_owned).collect());
    }
    match (state.recipients().list(domain), state.domains().get(domain)) {
        (Some(list), _) => Ok(list.iter().map(str::to_owned).collect()),
        (None, Some(_)) => Err(ApiError::not_found(format!(
            "{domain} has no recipient list: mail to any recipient is accepted; upload one with \
             `mxfleet domain set {} --recipients FILE`",
            mxfleet_state::shell_quote(domain)
        ))),
        (None, None) => Err(no_such_domain(domain)),
    }
}

/// Returns the name of the second route of `domain`, or the error that it has none.
fn second_route(state: &State, domain: &str) -> Result<String, ApiError> {
    let row = state.domains().get(domain).ok_or_else(|| no_such_domain(domain))?;
    row.promoted().map(|_| second_route_name(domain)).ok_or_else(|| no_second_route(row))
}

pub(super) fn no_second_route(row: &Domain) -> ApiError {
    let name = &row.name;
    ApiError::conflict(match row.alias_of() {
        Some(target) => format!("{name} is an alias, whose mailboxes follow those of {target}"),
        None => format!("{name} has no second route; an operator can set one with --second-route"),
    })
}

/// Builds the command that adds and removes single recipients. Concurrent commands do not overwrite
/// each other's changes.
pub(super) fn change(
    state: &State,
    (domain, is_second): (String, bool),
    add: &[String],
    remove: &[String],
) -> Result<RecipientsCommand, ApiError> {
    if add.len() + remove.len() > CHANGES_MAX {
        return Err(ApiError::invalid(format!(
            "nothing was changed: at most {CHANGES_MAX} recipients can be added and removed at once"
        )));
    }
    let entries = |recipients: &[String]| -> Result<Vec<String>, ApiError> {
        let entries =
            recipients.iter().filter_map(|recipient| list::parse_line(&domain, recipient));
        entries.collect::<Result<_, _>>().map_err(ApiError::invalid)
    };
    let (add, remove) = (entries(add)?, entries(remove)?);
    let domain = match is_second {
        true => second_route(state, &domain)?,
        false => listed(state, &domain, false).map(|_| domain)?,
    };
    Ok(RecipientsCommand::Change { domain, add, remove })
}

/// Returns the size and the version of a recipient list.
pub(super) fn row(list: &RecipientList) -> RecipientListRow {
    RecipientListRow {
        addresses: list.exact_len(),
        patterns: list.patterns_len(),
        version: list.version(),
    }
}
