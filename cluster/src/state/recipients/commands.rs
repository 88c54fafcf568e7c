//! Changes of the recipients that a domain accepts.

use serde::{Deserialize, Serialize};

use super::OutageRecipients;
use crate::state::{Outcome, RowKey, State};

/// A change of the recipients that a domain accepts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RecipientsCommand {
    /// Upload a part of a list. Nothing changes until `Commit`.
    Stage {
        /// The request ID of the `Commit` that will follow.
        upload: u128,
        /// Counted from 0, without gaps.
        part: u32,
        /// Local parts in NFC and case-folded; `*` matches any text.
        entries: Vec<String>,
    },
    /// Replace the domain's list with the staged one. All other recipients are rejected.
    Commit {
        domain: String,
        upload: u128,
        /// The number of its parts.
        parts: u32,
    },
    /// Remove the domain's list.
    Remove { domain: String },
    /// Add entries to the domain's list and remove others. The outcome is the number of entries
    /// that changed.
    Change {
        domain: String,
        /// As in `Stage`.
        add: Vec<String>,
        /// Entries of the list.
        remove: Vec<String>,
    },
    /// Choose the recipients that are accepted while the domain's server is down.
    SetOutage { domain: String, accept: OutageRecipients },
}

/// Bytes of a summary with entries. The audit log would cut a longer one.
const SUMMARY_BYTES_MAX: usize = 480;

impl RecipientsCommand {
    pub(in crate::state) fn summary(&self) -> Option<String> {
        match self {
            Self::Stage { .. } => None,
            Self::Commit { domain, .. } => Some(format!("domain set {domain} --recipients")),
            Self::Remove { domain } => Some(format!("domain set {domain} --no-recipients")),
            Self::Change { domain, add, remove } => Some(change_summary(domain, add, remove)),
            Self::SetOutage { domain, accept } => {
                Some(format!("domain set {domain} --outage-recipients {accept}"))
            }
        }
    }

    /// A list belongs to its domain's row.
    pub(in crate::state) fn row(&self) -> Option<RowKey<'_>> {
        match self {
            Self::Stage { .. } => None,
            Self::Commit { domain, .. }
            | Self::Remove { domain }
            | Self::Change { domain, .. }
            | Self::SetOutage { domain, .. } => Some(RowKey::Domain(domain)),
        }
    }

    pub(in crate::state) fn apply(&self, state: &mut State, at: u64) -> Outcome {
        match self {
            // The upload was committed already: staged entries would never be used.
            Self::Stage { upload, .. } if state.requests.outcome(*upload).is_some() => Ok(0),
            Self::Stage { upload, part, entries } => {
                state.recipient_lists.stage(*upload, *part, entries)
            }
            Self::Commit { domain, upload, parts } => {
                state.domains.require(domain)?;
                let count = state.recipient_lists.commit(at, domain, *upload, *parts)?;
                state.domains.touch(at, domain)?;
                Ok(count)
            }
            Self::Remove { domain } => {
                state.domains.require(domain)?;
                if !state.recipient_lists.remove(domain) {
                    return Ok(0);
                }
                state.domains.touch(at, domain)
            }
            Self::SetOutage { domain, accept } => {
                state.domains.require(domain)?;
                if !state.outage_rules.set(domain, *accept) {
                    return Ok(0);
                }
                state.domains.touch(at, domain)
            }
            Self::Change { domain, add, remove } => {
                state.domains.require(domain)?;
                let count = state.recipient_lists.change(at, domain, add, remove)?;
                if count > 0 {
                    state.domains.touch(at, domain)?;
                }
                Ok(count)
            }
        }
    }
}

/// The command line, with as many entries as fit.
fn change_summary(domain: &str, add: &[String], remove: &[String]) -> String {
    let mut text = format!("domain recipients {domain}");
    let mut left = add.len() + remove.len();
    let added = add.iter().map(|entry| format!(" --add {entry}"));
    for option in added.chain(remove.iter().map(|entry| format!(" --remove {entry}"))) {
        if text.len() + option.len() > SUMMARY_BYTES_MAX {
            text += &format!(" and {left} more");
            break;
        }
        text += &option;
        left -= 1;
    }
    text
}
