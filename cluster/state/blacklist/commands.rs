//! The commands that change the blacklist.

use std::collections::BTreeSet;

use mxfleet_util::UnixTime;
use serde::{Deserialize, Serialize};

use super::{Exemption, RecipientEvent};
use crate::domains::address_of_key;
use crate::recipients::record_known;
use crate::table::TableCommand;
use crate::{CommandResult, HostId, Person, State, domain_of};

/// A change of the blacklist. Addresses have the domain as lowercase A-label, and the local part in
/// NFC and case-folded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BlacklistCommand {
    /// A node reports the replies of customers' servers about recipients. Each report is counted
    /// once, because a node sends one at a time, and repeats it with the same ID.
    Report {
        /// The node that reports.
        node: HostId,
        /// The ID of the request. The last one of each node is remembered for longer than other
        /// requests, because a node that is cut off may repeat it after hours.
        id: u128,
        /// The rejections and acceptances that the node has received.
        events: Vec<RecipientEvent>,
    },
    /// Removes an address from the blacklist by deleting its rejections.
    Remove { address: String },
    /// Exempts an address from blacklisting.
    Allow {
        address: String,
        /// The reason for the exemption, as free text.
        reason: String,
        /// When the exemption ends, or `None` if it is permanent.
        until: Option<UnixTime>,
    },
    /// Ends the exemption of an address, so that it can be blacklisted again.
    Disallow { address: String },
    /// Stops blacklisting new recipients in a domain, until it is unfrozen.
    Freeze {
        /// The domain to freeze, in lowercase ASCII (A-labels).
        domain: String,
    },
    /// Resumes blacklisting new recipients in a domain.
    Unfreeze {
        /// The domain to unfreeze, in lowercase ASCII (A-labels).
        domain: String,
    },
    /// Deletes everything recorded about a recipient, at that person's request.
    Erase(Person),
}

impl TableCommand for BlacklistCommand {
    fn apply(&self, state: &mut State) -> CommandResult {
        let now = state.request_time;
        match self {
            Self::Report { node, id, events } => {
                let events = events.iter().filter(|event| event.is_current(&state.domains));
                let events = Vec::from_iter(events.filter_map(|it| it.on_present_route(state)));
                let (policies, blacklist) = state.blacklist_mut();
                let counted = blacklist.report(policies, now, (*node, *id), &events)?;
                for event in &events {
                    match event {
                        RecipientEvent::Accepted { address, .. } => {
                            record_known(state, address, now)
                        }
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

    fn summary(&self) -> Option<String> {
        Some(match self {
            Self::Report { .. } => return None,
            Self::Remove { address } => format!("blacklist remove {}", address_of_key(address)),
            Self::Allow { address, reason, .. } => {
                format!("blacklist allow {}: {reason}", address_of_key(address))
            }
            Self::Disallow { address } => format!("blacklist disallow {}", address_of_key(address)),
            Self::Freeze { domain } => format!("blacklist freeze {domain}"),
            Self::Unfreeze { domain } => format!("blacklist unfreeze {domain}"),
            // The summary omits the erased address, because the audit log must not keep it either.
            Self::Erase(_) => "forget an address".to_owned(),
        })
    }
}

/// Removes an address from the blacklist and drops its cached callout result. The next message
/// causes a new callout, if the domain uses callouts.
pub(crate) fn remove(state: &mut State, address: &str) -> CommandResult {
    let had_answer = state.answers.remove(address);
    Ok(state.blacklist.remove(address)?.max(u64::from(had_answer)))
}

fn set_frozen(state: &mut State, domain: &str, frozen: bool) -> CommandResult {
    let now = state.request_time;
    let (policies, blacklist) = state.blacklist_mut();
    blacklist.set_frozen(policies, domain, frozen, now)
}

/// Deletes the records about `person`, masks the address in audited searches, and returns the
/// number of deleted records.
fn erase(state: &mut State, person: &Person) -> u64 {
    let rows = person.domains().flat_map(|name| {
        [Some(name), state.domains.wildcard_over(name).map(|row| row.name.as_str())]
    });
    let rows: BTreeSet<&str> = rows.flatten().collect();
    let is_meant =
        |key: &str| rows.contains(domain_of(key)) && person.has_address(&address_of_key(key));
    let known =
        rows.iter().map(|row| state.known.erase(row, |local| is_meant(&format!("{local}@{row}"))));
    let erased =
        known.sum::<usize>() + state.answers.erase(is_meant) + state.blacklist.erase(is_meant);
    state.audit.erase(person);
    erased as u64
}
