//! The differences between two versions of a domain.

use std::fmt;

use mxfleet_util::Added;
use serde::{Deserialize, Serialize};

use super::options::{OptionTexts, version_needed};
use super::{Claim, Domain, SenderRules};
use crate::senders::SenderRule;
use crate::{CommandError, OwnerId, Route};

/// A partial update of a [`Domain`]. Values that it does not mention stay as they are.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct DomainChange {
    pub customer: Option<String>,
    /// The grounds on which the new customer gets the domain, if `customer` changes.
    pub claim: Claim,
    /// The new route for the domain's mail, or `None` to keep the route.
    pub route: Option<Route>,
    /// The new values of options by name, as the texts that [`super::DomainOptions::set`] takes.
    pub options: OptionTexts,
    /// Sender patterns with their new rules. `None` removes the rule of a pattern.
    pub senders: Vec<(String, Option<SenderRule>)>,
    /// If it is set, the change is refused once the domain has another owner.
    #[serde(skip_serializing_if = "Added::is_omitted")]
    pub owner: Added<19, OwnerId>,
}

impl DomainChange {
    /// Creates a change that only sets the option `name` to `text`.
    pub fn option(name: &str, text: &str) -> Self {
        Self { options: [(name.to_owned(), text.to_owned())].into(), ..Self::default() }
    }

    /// Returns the change from `old` to `new`. It has only the values that differ, so that it does
    /// not undo concurrent changes of other values.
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
            owner: Added::default(),
        }
    }

    /// Returns the change that sets a domain's customer, its route, and all other values that
    /// differ from the defaults.
    pub(crate) fn of(row: &Domain) -> Self {
        let bare = Domain::new(&row.name, "", Route::Mx);
        Self { route: Some(row.route.clone()), ..Self::between(&bare, row) }
    }

    /// Returns a copy of the row `old` with this change applied.
    pub(crate) fn applied_to(&self, old: &Domain) -> Result<Domain, CommandError> {
        if self.owner.get().is_some_and(|owner| *owner != old.owner) {
            return Err(CommandError::conflict(format!("{} has another customer now", old.name)));
        }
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

    /// Returns the cluster version that the options in this change need.
    pub(crate) fn since(&self) -> u16 {
        version_needed(&self.options)
    }
}

impl fmt::Display for DomainChange {
    /// Formats the change as command-line options.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(customer) = &self.customer {
            write!(f, " --customer {customer}")?;
        }
        if let Some(route) = &self.route {
            write!(f, " {}", route.to_cli_option())?;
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
