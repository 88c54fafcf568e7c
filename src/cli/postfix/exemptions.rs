//! Finds the mail that a Postfix restriction may permit, and whether the fleet also exempts that
//! mail from later restrictions. This module does no I/O.
//!
//! In Postfix, `OK` skips the rest of its list. The fleet's rules have no order, so a check that
//! follows an exemption of another kind would reject mail that Postfix accepts.

use std::collections::BTreeSet;

use super::networks;
use super::step::{Action, Step, Subject};
use super::table::{Content, Maps};

/// The property of an SMTP transaction on which an exemption or a rejection depends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Criterion {
    Network,
    ClientName,
    Sender,
    Recipient,
    DnsList,
    /// The result depends on a table that cannot be listed, a policy service, or another check that
    /// the fleet lacks.
    Unknown,
}

pub(super) type Criteria = BTreeSet<Criterion>;

impl Criterion {
    pub(super) fn of_key(subject: Subject, key: &str) -> Self {
        match subject {
            Subject::Client
                if networks::from_access_key(key).or(networks::parse(key)).is_some() =>
            {
                Self::Network
            }
            Subject::Client => Self::ClientName,
            Subject::Sender => Self::Sender,
            Subject::Recipient => Self::Recipient,
        }
    }
}

/// Returns the criteria by which an access table exempts mail from later restrictions. `permits`
/// returns whether a value in the table may end the restriction list with success.
pub(super) fn criteria_of_table(
    subject: Subject,
    maps: &Maps,
    permits: impl Fn(&str) -> bool,
) -> Criteria {
    let mut found = Criteria::new();
    for table in maps.members() {
        match &table.content {
            Content::Entries(entries) => {
                // Entries for `postmaster@` do not count, because the fleet exempts the postmaster
                // anyway.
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

/// Returns whether `text` may permit mail. It is either a restriction that the fleet lacks, or an
/// access table result that consists of restrictions.
pub(super) fn may_permit(text: &str) -> bool {
    let word = |word: &str| word.starts_with("permit") || word.starts_with("check_");
    Action::parse(text) == Action::Permit || text.to_lowercase().split([' ', ',', '\t']).any(word)
}

/// Returns the kinds of exemption that the fleet honors for a restriction without a table, or
/// `None` if exemptions do not matter for that restriction.
pub(super) fn supported_for(step: &Step) -> Option<&'static [Criterion]> {
    use Criterion::{ClientName, DnsList, Network, Sender};
    match step {
        // An allowed sender skips DNS lists only if SPF confirms it.
        Step::Blocklist(_) => Some(&[Network, ClientName, DnsList]),
        Step::RejectUnknownSenderDomain => Some(&[Network, ClientName, Sender]),
        // All other restrictions reject nothing, or only mail that could not be delivered anyway.
        _ => None,
    }
}
