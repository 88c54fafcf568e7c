//! Recipient lists of domains.

use mxfleet_cluster::{RecipientList, RecipientsCommand, State, UnixTime};
use mxfleet_inbound::policy::list;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::super::protocol::ApiError;
use super::{RecipientFile, no_such_domain};

/// The size of a recipient list.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RecipientListRow {
    /// Exact recipients.
    pub addresses: usize,
    /// Patterns.
    pub patterns: usize,
    /// The log index of the upload.
    pub version: u64,
}

/// Entries that are added and removed in one call, which is one entry of the log.
const CHANGES_MAX: usize = 1000;

/// The most wrong entries in one error.
const ERRORS_MAX: usize = 20;

impl RecipientFile {
    /// Check a new list. One that is empty or has lost many recipients must be confirmed.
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
                 be rejected. Add --allow-empty to do that; `mxfleet domain set {domain} \
                 --no-recipients` accepts mail to any recipient"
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

/// The entries in these lines, and a warning if anything was left out.
pub(super) fn parse(
    domain: &str,
    lines: &[String],
) -> Result<(Vec<String>, Option<String>), ApiError> {
    let list::Parsed { entries, left_out } =
        list::parse(domain, lines).map_err(|error| ApiError::invalid(error.to_string()))?;
    Ok((entries, (!left_out.is_empty()).then(|| format!("recipient list of {domain}: {left_out}"))))
}

/// Entries as `show` returns them. Unlike the lines of a file, none is a comment or a heading.
pub(super) fn exact(domain: &str, entries: &[String]) -> Result<Vec<String>, ApiError> {
    let read = entries.iter().map(|entry| list::exact(domain, entry));
    let errors: Vec<String> = read.clone().filter_map(Result::err).take(ERRORS_MAX).collect();
    if errors.is_empty() {
        Ok(read.flatten().collect())
    } else {
        Err(ApiError::invalid(errors.join("; ")))
    }
}

/// The recipient list of a domain.
pub(super) fn listed(state: &State, domain: &str) -> Result<Vec<String>, ApiError> {
    match (state.recipients().list(domain), state.domains().get(domain)) {
        (Some(list), _) => Ok(list.iter().map(str::to_owned).collect()),
        (None, Some(_)) => Err(ApiError::not_found(format!(
            "{domain} has no recipient list: mail to any recipient is accepted; upload one with \
             `mxfleet domain set {domain} --recipients FILE`"
        ))),
        (None, None) => Err(no_such_domain(domain)),
    }
}

/// The command that adds and removes entries. Several at the same time do not disturb each other.
pub(super) fn change(
    domain: String,
    add: &[String],
    remove: &[String],
) -> Result<RecipientsCommand, ApiError> {
    if add.len() + remove.len() > CHANGES_MAX {
        return Err(ApiError::invalid(format!(
            "nothing was changed: at most {CHANGES_MAX} recipients can be added and removed at once"
        )));
    }
    let entries = |recipients: &[String]| -> Result<Vec<String>, ApiError> {
        let entries = recipients.iter().filter_map(|recipient| list::entry(&domain, recipient));
        entries.collect::<Result<_, _>>().map_err(ApiError::invalid)
    };
    let (add, remove) = (entries(add)?, entries(remove)?);
    Ok(RecipientsCommand::Change { domain, add, remove })
}

/// The size of a recipient list.
pub(super) fn row(list: &RecipientList) -> RecipientListRow {
    RecipientListRow {
        addresses: list.exact_len(),
        patterns: list.patterns_len(),
        version: list.version(),
    }
}
