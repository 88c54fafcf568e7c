//! Whom a restriction may permit, and whether the fleet exempts them from a later one. Pure.
//!
//! In Postfix, `OK` skips the rest of its list. The fleet's rules have no order, so a check that
//! follows an exemption of another kind would reject mail that Postfix accepts.

use std::collections::BTreeSet;

use super::networks;
use super::step::{Action, Step, Subject};
use super::table::{Content, Maps};

/// What decides about an exemption or a rejection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Criterion {
    Network,
    ClientName,
    Sender,
    Recipient,
    DnsList,
    /// A table that cannot be listed, a policy service, or another check that the fleet lacks.
    Unknown,
}

pub(super) type Criteria = BTreeSet<Criterion>;

impl Criterion {
    pub(super) fn of_key(subject: Subject, key: &str) -> Self {
        match subject {
            Subject::Client if networks::of_key(key).or(networks::parse(key)).is_some() => {
                Self::Network
            }
            Subject::Client => Self::ClientName,
            Subject::Sender => Self::Sender,
            Subject::Recipient => Self::Recipient,
        }
    }
}

/// The exemptions in an access table. `permits`: whether a result may end the list with success.
pub(super) fn of_table(subject: Subject, maps: &Maps, permits: impl Fn(&str) -> bool) -> Criteria {
    let mut found = Criteria::new();
    for table in maps.members() {
        match &table.content {
            Content::Entries(entries) => {
                // The fleet exempts the postmaster by itself.
                let is_exempt =
                    |key: &str| subject == Subject::Recipient && key.starts_with("postmaster@");
                let keys = entries.iter().filter(|(key, value)| permits(value) && !is_exempt(key));
                found.extend(keys.map(|(key, _)| match key.ends_with('@') || key == "<>" {
                    true if subject != Subject::Recipient => Criterion::Unknown,
                    _ => Criterion::of_key(subject, key),
                }));
            }
            Content::Networks(rules) if !rules.iter().any(|rule| permits(&rule.value)) => {}
            Content::Networks(_) => drop(found.insert(Criterion::Network)),
            Content::Static(value) if !permits(value) => {}
            Content::Queried(queried) if queried.reach.only_rejects => {}
            Content::Static(_) | Content::Queried(_) | Content::Union(_) => {
                found.insert(Criterion::Unknown);
            }
        }
    }
    found
}

/// Whether a restriction that the fleet lacks, or a result with restrictions, may permit mail.
pub(super) fn may_permit(text: &str) -> bool {
    let word = |word: &str| word.starts_with("permit") || word.starts_with("check_");
    Action::of(text) == Action::Permit || text.to_lowercase().split([' ', ',', '\t']).any(word)
}

/// The exemptions that the fleet keeps for a restriction without a table.
pub(super) fn kept_for(step: &Step) -> Option<&'static [Criterion]> {
    use Criterion::{ClientName, DnsList, Network, Sender};
    match step {
        // An allowed sender skips DNS lists only if SPF confirms it.
        Step::Blocklist(_) => Some(&[Network, ClientName, DnsList]),
        Step::RejectUnknownSenderDomain => Some(&[Network, ClientName, Sender]),
        // The others reject only mail that could not be delivered anyway, or nothing.
        _ => None,
    }
}
