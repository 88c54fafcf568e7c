//! Changes of domains.

use serde::{Deserialize, Serialize};

use super::{Domain, DomainChange, wildcard_parent};
use crate::state::{CommandError, Outcome, RowKey, State};

/// A change of domains.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DomainCommand {
    /// Add a domain to a customer.
    Add(Domain),
    /// Change a domain.
    Set {
        /// The domain.
        name: String,
        /// The new values.
        change: DomainChange,
    },
    /// Remove a domain.
    Remove {
        /// The domain.
        name: String,
    },
    /// Add or replace many domains; all or none.
    Import { domains: Vec<Domain> },
    /// Upload a part of an import that is too large for one command. Nothing changes until
    /// `Commit`.
    Stage {
        /// The request ID of the `Commit` that will follow. A part may be staged again.
        import: u128,
        /// Counted from 0, without gaps.
        part: u32,
        domains: Vec<Domain>,
    },
    /// Import the staged domains; all or none.
    Commit {
        import: u128,
        /// The number of its parts.
        parts: u32,
    },
}

impl DomainCommand {
    pub(in crate::state) fn summary(&self) -> Option<String> {
        Some(match self {
            Self::Add(domain) => format!(
                "domain add {} --customer {} {}",
                domain.name,
                domain.customer,
                domain.route.as_option()
            ),
            Self::Set { name, change } => format!("domain set {name}{change}"),
            Self::Remove { name } => format!("domain remove {name}"),
            Self::Import { domains } => format!("domain import of {}", domains.len()),
            Self::Commit { .. } => "domain import, all of it".to_owned(),
            Self::Stage { .. } => return None,
        })
    }

    /// The cluster version that it needs.
    pub(in crate::state) fn since(&self) -> u16 {
        match self {
            Self::Add(domain) => domain.since(),
            Self::Set { name, .. } if wildcard_parent(name).is_some() => 3,
            Self::Set { change, .. } => change.since(),
            Self::Import { domains } | Self::Stage { domains, .. } => {
                domains.iter().map(Domain::since).max().unwrap_or(1)
            }
            Self::Remove { .. } | Self::Commit { .. } => 1,
        }
    }

    pub(in crate::state) fn row(&self) -> Option<RowKey<'_>> {
        match self {
            Self::Add(Domain { name, .. }) | Self::Set { name, .. } | Self::Remove { name } => {
                Some(RowKey::Domain(name))
            }
            Self::Import { .. } | Self::Stage { .. } | Self::Commit { .. } => None,
        }
    }

    pub(in crate::state) fn apply(&self, state: &mut State, at: u64) -> Outcome {
        match self {
            Self::Add(domain) => {
                state.customers.require(&domain.customer)?;
                check_not_own(state, std::slice::from_ref(domain))?;
                state.domains.add(at, domain)
            }
            Self::Set { name, change } => {
                let before = state.domains.require(name)?.customer.clone();
                if let Some(customer) = &change.customer {
                    state.customers.require(customer)?;
                }
                let is_moved = change.customer.as_ref().is_some_and(|customer| *customer != before);
                let aliases = if is_moved { state.domains.aliases_of(name) } else { Vec::new() };
                let aliases: Vec<String> = aliases.into_iter().map(str::to_owned).collect();
                let changed = state.domains.set(at, name, change)?;
                if is_moved {
                    state.domains.leave(name, before.clone(), state.request_ms);
                    state.known.forget_domain(name);
                }
                let along =
                    DomainChange { customer: change.customer.clone(), ..DomainChange::default() };
                for alias in aliases {
                    // This cannot fail: the alias was valid, and its target has this customer now.
                    state.domains.set(at, &alias, &along)?;
                    state.domains.leave(&alias, before.clone(), state.request_ms);
                }
                Ok(changed)
            }
            Self::Remove { name } => {
                let customer = state.domains.require(name)?.customer.clone();
                state.domains.remove(name)?;
                state.domains.leave(name, customer, state.request_ms);
                state.recipient_lists.remove(name);
                state.answers.forget_domain(name);
                state.known.forget_domain(name);
                state.outage_rules.forget_domain(name);
                state.return_paths.forget(name);
                state.incidents.forget_domain(name);
                state.outages.forget_domain(name);
                Ok(1)
            }
            Self::Import { domains } => import(state, at, domains),
            // The import was committed already: staged rows would never be used.
            Self::Stage { import, .. } if state.requests.outcome(*import).is_some() => Ok(0),
            Self::Stage { import, part, domains } => {
                state.staged_domains.stage(*import, *part, domains)
            }
            Self::Commit { import: id, parts } => {
                let domains = state.staged_domains.finish(*id, *parts)?;
                import(state, at, &domains)
            }
        }
    }
}

fn import(state: &mut State, at: u64, domains: &[Domain]) -> Outcome {
    for domain in domains {
        state.customers.require(&domain.customer)?;
    }
    check_not_own(state, domains)?;
    state.domains.import(at, domains)
}

/// The service's own domain cannot belong to a customer.
fn check_not_own(state: &State, domains: &[Domain]) -> Result<(), CommandError> {
    let own = state.settings.service_domain();
    match domains.iter().find(|domain| own == Some(domain.name.as_str())) {
        Some(domain) => Err(CommandError::conflict(format!(
            "{} is the service's own domain (setting service.domain)",
            domain.name
        ))),
        None => Ok(()),
    }
}
