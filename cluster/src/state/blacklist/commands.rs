//! Changes of the blacklist.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{Exemption, RecipientEvent};
use crate::clocks::UnixTime;
use crate::state::recipients::record_known;
use crate::state::{HostId, Outcome, Person, State, address_of_key, domain_of};

/// A change of the blacklist. Addresses have the domain as lowercase A-label, and the local part in
/// NFC and case-folded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BlacklistCommand {
    /// Replies of customers' servers about recipients, as one node received them. Each report is
    /// counted once: a node sends them in order, one at a time.
    Report {
        /// The node that reports.
        node: HostId,
        /// Grows with every start of the node.
        incarnation: u64,
        /// Grows with every report of an incarnation.
        sequence: u64,
        /// The replies.
        events: Vec<RecipientEvent>,
    },
    /// Remove an address from the blacklist by deleting its rejections.
    Remove { address: String },
    /// Never list an address.
    Allow {
        address: String,
        /// The reason, for people.
        reason: String,
        /// When this ends; `None` is never.
        until: Option<UnixTime>,
    },
    /// List an address like any other again.
    Disallow { address: String },
    /// List no new recipients in a domain, until it is unfrozen.
    Freeze {
        /// Lowercase A-label.
        domain: String,
    },
    /// List new recipients in a domain again.
    Unfreeze {
        /// Lowercase A-label.
        domain: String,
    },
    /// Delete everything recorded about a recipient, on request of that person.
    Erase(Person),
}

impl BlacklistCommand {
    pub(in crate::state) fn summary(&self) -> Option<String> {
        Some(match self {
            Self::Report { .. } => return None,
            Self::Remove { address } => format!("blacklist remove {}", address_of_key(address)),
            Self::Allow { address, reason, .. } => {
                format!("blacklist allow {}: {reason}", address_of_key(address))
            }
            Self::Disallow { address } => format!("blacklist disallow {}", address_of_key(address)),
            Self::Freeze { domain } => format!("blacklist freeze {domain}"),
            Self::Unfreeze { domain } => format!("blacklist unfreeze {domain}"),
            // Without the address: the audit log must not keep it either.
            Self::Erase(_) => "forget an address".to_owned(),
        })
    }

    pub(in crate::state) fn apply(&self, state: &mut State) -> Outcome {
        let now = state.request_time;
        match self {
            Self::Report { node, incarnation, sequence, events } => {
                let (policies, blacklist) = state.blacklist_mut();
                let id = (*node, *incarnation, *sequence);
                let counted = blacklist.report(policies, now, id, events)?;
                for event in events {
                    match event {
                        RecipientEvent::Accepted { address } => record_known(state, address, now),
                        RecipientEvent::Rejected { .. } => {}
                    }
                }
                Ok(counted)
            }
            Self::Remove { address } => remove(state, address),
            Self::Allow { address, reason, until } => {
                let exemption = Exemption { reason: reason.clone(), until: *until };
                state.blacklist.set_exemption(address, Some(&exemption), now)
            }
            Self::Disallow { address } => state.blacklist.set_exemption(address, None, now),
            Self::Freeze { domain } => set_frozen(state, domain, true),
            Self::Unfreeze { domain } => set_frozen(state, domain, false),
            Self::Erase(person) => Ok(erase(state, person)),
        }
    }
}

/// Remove an address from the blacklist. The next message causes a callout, if the domain uses
/// them.
pub(in crate::state) fn remove(state: &mut State, address: &str) -> Outcome {
    let had_answer = state.answers.remove(address);
    Ok(state.blacklist.remove(address)?.max(u64::from(had_answer)))
}

fn set_frozen(state: &mut State, domain: &str, frozen: bool) -> Outcome {
    let now = state.request_time;
    let (policies, blacklist) = state.blacklist_mut();
    blacklist.set_frozen(policies, domain, frozen, now)
}

/// Returns the number of records about the person.
fn erase(state: &mut State, person: &Person) -> u64 {
    let rows = person.domains().flat_map(|name| {
        [Some(name), state.domains.wildcard_over(name).map(|row| row.name.as_str())]
    });
    let rows: BTreeSet<&str> = rows.flatten().collect();
    let is_meant = |key: &str| rows.contains(domain_of(key)) && person.has(&address_of_key(key));
    let known =
        rows.iter().map(|row| state.known.erase(row, |local| is_meant(&format!("{local}@{row}"))));
    let erased =
        known.sum::<usize>() + state.answers.erase(is_meant) + state.blacklist.erase(is_meant);
    state.audit.erase(person);
    erased as u64
}
