//! The differences between two versions of a domain.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::options::{OptionTexts, version_needed};
use super::{Claim, Domain, SenderRules};
use crate::state::{CommandError, Route, SenderRule};

/// New values for a [`Domain`]. The others stay as they are.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct DomainChange {
    pub customer: Option<String>,
    /// Why a new customer gets the name.
    pub claim: Claim,
    /// Where its mail goes.
    pub route: Option<Route>,
    /// As [`super::DomainOptions::set`] takes them.
    pub options: OptionTexts,
    /// Patterns and their new rules; `None` removes one.
    pub senders: Vec<(String, Option<SenderRule>)>,
}

impl DomainChange {
    /// The change of one option.
    pub fn option(name: &str, text: &str) -> Self {
        Self { options: [(name.to_owned(), text.to_owned())].into(), ..Self::default() }
    }

    /// Only the values that differ, so that the change does not undo what somebody else changes at
    /// the same time.
    pub fn between(old: &Domain, new: &Domain) -> Self {
        let is_moved = old.customer != new.customer;
        let kept = if is_moved { &SenderRules::new() } else { &old.senders };
        let removed = kept.keys().filter(|pattern| !new.senders.contains_key(*pattern));
        let set = new.senders.iter().filter(|(key, rule)| kept.get(*key) != Some(*rule));
        let set = set.map(|(pattern, rule)| (pattern.clone(), Some(*rule)));
        Self {
            claim: if is_moved { new.claim } else { Claim::default() },
            customer: is_moved.then(|| new.customer.clone()),
            route: (old.route != new.route).then(|| new.route.clone()),
            options: new.options.unlike(&old.options),
            senders: set.chain(removed.map(|pattern| (pattern.clone(), None))).collect(),
        }
    }

    /// All values of a domain that are no defaults.
    pub(in crate::state) fn of(row: &Domain) -> Self {
        let bare = Domain::new(&row.name, "", Route::Mx);
        Self { route: Some(row.route.clone()), ..Self::between(&bare, row) }
    }

    /// The row with these values.
    pub(in crate::state) fn applied_to(&self, old: &Domain) -> Result<Domain, CommandError> {
        let mut row = old.clone();
        if let Some(customer) = &self.customer {
            row.transfer(customer, self.claim);
        }
        row.route = self.route.clone().unwrap_or(row.route);
        for (name, text) in &self.options {
            row.options.set(name, text)?;
        }
        for (pattern, rule) in &self.senders {
            match rule {
                Some(rule) => row.senders.insert(pattern.clone(), *rule),
                None => row.senders.remove(pattern),
            };
        }
        Ok(row)
    }

    /// The cluster version that it needs.
    pub(in crate::state) fn since(&self) -> u16 {
        version_needed(&self.options)
    }
}

impl fmt::Display for DomainChange {
    /// As options of a command line.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(customer) = &self.customer {
            write!(f, " --customer {customer}")?;
        }
        if let Some(route) = &self.route {
            write!(f, " {}", route.as_option())?;
        }
        for (name, text) in &self.options {
            write!(f, " --{} {text}", name.replace('_', "-"))?;
        }
        for (pattern, rule) in &self.senders {
            let option = match rule {
                Some(SenderRule::Allow) => "allow",
                Some(SenderRule::Block) => "block",
                None => "forget",
            };
            write!(f, " --{option}-sender {pattern}")?;
        }
        f.write_str(match self.claim {
            Claim::Order | Claim::Admin => "",
            Claim::Override => " --allow-overlap",
            Claim::TxtRecord => " (proved by its TXT record)",
        })
    }
}
