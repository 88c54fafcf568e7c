//! Commands that upload, edit and remove the recipient lists of domains.

use serde::{Deserialize, Serialize};

use super::RecipientLists;
use crate::domains::{SECOND_PREFIX, domain_of_route};
use crate::table::TableCommand;
use crate::{CommandError, CommandResult, RowKey, State};

/// A command that changes a recipient list. Its `domain` is the name of a route: of the first one for
/// the valid recipients, or of the second one for those that take it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RecipientsCommand {
    /// Uploads one part of a recipient list. The list takes effect only with `Commit`.
    Stage {
        /// The ID of the customer whose upload quota the part counts against.
        customer: String,
        /// The request ID of the `Commit` that will follow.
        upload: u128,
        /// The number of this part of the upload, counted from 0 without gaps.
        part: u32,
        /// Local parts in NFC and case-folded; `*` matches any text.
        entries: Vec<String>,
    },
    /// Replaces the domain's recipient list with the staged upload. Recipients that are not listed
    /// are then rejected.
    Commit {
        domain: String,
        upload: u128,
        /// The number of parts in the upload.
        parts: u32,
    },
    /// Removes the domain's recipient list.
    Remove { domain: String },
    /// Adds entries to the domain's recipient list and removes others. The outcome is the number of
    /// entries that changed.
    Change {
        domain: String,
        /// The local parts to add, in NFC and case-folded; `*` matches any text.
        add: Vec<String>,
        /// The entries to remove, which must be on the list.
        remove: Vec<String>,
    },
}

impl TableCommand for RecipientsCommand {
    fn apply(&self, state: &mut State) -> CommandResult {
        let at = state.applied_index;
        match self {
            // The upload was committed already: staged entries would never be used.
            Self::Stage { upload, .. } if state.requests.outcome(*upload).is_some() => Ok(0),
            Self::Stage { customer, upload, part, entries } => {
                state.recipient_lists.stage(customer, *upload, *part, entries)
            }
            Self::Commit { domain, upload, parts } => {
                let count =
                    change_list(state, domain, |lists| lists.commit(at, domain, *upload, *parts))?;
                state.domains.touch(at, domain_of_route(domain))?;
                Ok(count)
            }
            Self::Remove { domain } => {
                if change_list(state, domain, |lists| Ok(lists.remove(domain).into()))? == 0 {
                    return Ok(0);
                }
                state.domains.touch(at, domain_of_route(domain))
            }
            Self::Change { domain, add, remove } => {
                let count = change_list(state, domain, |lists| {
                    let mut changed = lists.clone();
                    let count = changed.change(at, domain, add, remove)?;
                    if let Some(domain) = domain.strip_prefix(SECOND_PREFIX) {
                        changed.keep_valid(at, domain, remove)?;
                    }
                    *lists = changed;
                    Ok(count)
                })?;
                if count > 0 {
                    state.domains.touch(at, domain_of_route(domain))?;
                }
                Ok(count)
            }
        }
    }

    fn summary(&self) -> Option<String> {
        match self {
            Self::Stage { .. } => None,
            Self::Commit { domain, .. } => Some(match domain.strip_prefix(SECOND_PREFIX) {
                Some(domain) => format!("domain set {domain} --second-recipients"),
                None => format!("domain set {domain} --recipients"),
            }),
            Self::Remove { domain } => Some(format!("domain set {domain} --no-recipients")),
            Self::Change { domain, add, remove } => Some(change_summary(domain, add, remove)),
        }
    }

    fn row(&self) -> Option<RowKey<'_>> {
        match self {
            Self::Stage { .. } => None,
            Self::Commit { domain, .. } | Self::Remove { domain } | Self::Change { domain, .. } => {
                Some(RowKey::Domain(domain_of_route(domain)))
            }
        }
    }
}

/// Applies `change` to the recipient list of a domain, unless that exceeds the storage budget of
/// its customer.
fn change_list(
    state: &mut State,
    route: &str,
    change: impl FnOnce(&mut RecipientLists) -> CommandResult,
) -> CommandResult {
    let domain = domain_of_route(route);
    state.domains.require(domain)?;
    if state.domains.route(route).is_none() {
        return Err(CommandError::conflict(format!("{domain} has no second route")));
    }
    let mut lists = state.recipient_lists.clone();
    let outcome = change(&mut lists);
    state.domains.resize_list(domain, lists.bytes_of(domain))?;
    state.recipient_lists = lists; // an invalid upload is deleted, too
    outcome
}

fn change_summary(domain: &str, add: &[String], remove: &[String]) -> String {
    let added = add.iter().map(|entry| format!(" --add {entry}"));
    let options: String =
        added.chain(remove.iter().map(|entry| format!(" --remove {entry}"))).collect();
    match domain.strip_prefix(SECOND_PREFIX) {
        Some(domain) => format!("domain recipients {domain} --second{options}"),
        None => format!("domain recipients {domain}{options}"),
    }
}
