//! Commands that create, use and delete login links.

use std::borrow::Cow;
use std::sync::Arc;

use mxfleet_util::Since;
use serde::{Deserialize, Serialize};

use super::Link;
use super::owned::{CustomersCommand, OwnedChange};
use crate::customers::CustomerStatus;
use crate::domains::{DomainChange, DomainCommand, address_of_key};
use crate::incidents::{MaintenanceWindow, maintenance};
use crate::table::TableCommand;
use crate::{Command, CommandError, CommandResult, OwnerId, RowKey, State, blacklist, domain_of};

/// A command that creates or deletes a login link, or that a customer makes. This program does not
/// propose `Unlist`, `SetMaintenance` and `SetDomains`, but a log may contain them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LinkCommand {
    /// Creates a login link to a customer page.
    Issue {
        /// The SHA-256 hash of the link's secret.
        hash: [u8; 32],
        /// The ID of the customer whose page the link opens.
        customer: String,
        /// Who requested the link.
        request: LinkRequest,
    },
    /// The user of a login link removes one of the customer's recipients from the blacklist.
    Unlist {
        /// The SHA-256 hash of the link's secret.
        hash: [u8; 32],
        /// The recipient, as in [`crate::blacklist::BlacklistCommand::Remove`].
        address: String,
    },
    /// The user of a login link announces or ends maintenance for domains of the customer.
    SetMaintenance {
        /// The SHA-256 hash of the link's secret.
        hash: [u8; 32],
        domains: Vec<String>,
        window: Option<MaintenanceWindow>,
    },
    /// The user of a login link changes the queue lifetime or the sender rules of domains of the
    /// customer. Any other change is refused.
    SetDomains {
        /// The SHA-256 hash of the link's secret.
        hash: [u8; 32],
        domains: Vec<String>,
        change: DomainChange,
    },
    /// The user of a login link deletes the link.
    End {
        /// The SHA-256 hash of the link's secret.
        hash: [u8; 32],
    },
    /// A customer changes its own domains.
    Owned(Since<19, OwnedChange>),
}

impl TableCommand for LinkCommand {
    fn apply(&self, state: &mut State) -> CommandResult {
        state.all_or_nothing(|state| {
            let (now, lifetime) = (state.clock, state.links().lifetime());
            match self {
                Self::Issue { hash, customer, request } => {
                    state.customers.require(customer)?;
                    if let Some(operator) = request.operator() {
                        state.operators.require(operator)?;
                    }
                    let ends_at = now + lifetime;
                    let (customer, request) = (customer.clone(), request.clone());
                    let link = Link { customer, created_at: now, ends_at, request };
                    state.links.sweep(lifetime, now);
                    state.links.issue(*hash, link, (lifetime, now))
                }
                Self::Unlist { hash, address } => {
                    require_own_domain(state, hash, domain_of(address))?;
                    blacklist::remove(state, address)
                }
                Self::SetMaintenance { hash, domains, window } => {
                    domains
                        .iter()
                        .try_for_each(|domain| require_own_domain(state, hash, domain))?;
                    maintenance::set(state, domains, *window)
                }
                Self::SetDomains { hash, domains, change } => {
                    require_allowed(change)?;
                    domains
                        .iter()
                        .try_for_each(|domain| require_own_domain(state, hash, domain))?;
                    let mut changed = 0;
                    for domain in domains {
                        let set =
                            DomainCommand::Set { name: domain.clone(), change: change.clone() };
                        changed += state.change(&set.into())?;
                    }
                    Ok(changed)
                }
                Self::End { hash } if state.reports.revoke(hash) => Ok(1),
                Self::End { hash } => {
                    state.links.get_valid(hash, lifetime, now).ok_or_else(invalid_link)?;
                    Arc::make_mut(&mut state.links.rows).remove(hash);
                    Ok(1)
                }
                Self::Owned(change) => change.apply(state),
            }
        })
    }

    fn summary(&self) -> Option<String> {
        Some(match self {
            Self::Issue { customer, request, .. } if !request.is_mailed() => {
                format!("customer link {customer}")
            }
            Self::Issue { customer, .. } => {
                format!("customer link {customer}, to its contacts by mail")
            }
            Self::Unlist { address, .. } => {
                format!("blacklist remove {}, by a link", address_of_key(address))
            }
            Self::SetMaintenance { domains, window, .. } => {
                format!("{}, by a link", maintenance::summary(domains, *window))
            }
            Self::SetDomains { domains, change, .. } => {
                format!("domain set {}{change}, by a link", domains.join(","))
            }
            Self::End { .. } => "customer link deleted".to_owned(),
            Self::Owned(change) => change.summary()?,
        })
    }

    fn is_compound(&self) -> bool {
        matches!(self, Self::SetDomains { .. } | Self::Owned(_))
    }

    fn row(&self) -> Option<RowKey<'_>> {
        match self {
            Self::Owned(change) => change.row(),
            _ => None,
        }
    }

    fn since(&self) -> u16 {
        match self {
            Self::SetDomains { change, .. } => change.since(),
            Self::Owned(change) => change.since(),
            _ => 0,
        }
    }
}

impl Command {
    /// Returns this command on the condition that `owner` has the domains that it changes. A
    /// command of another table is returned as it is.
    #[must_use]
    pub fn by_owner(self, owner: Since<19, OwnerId>) -> Self {
        let command = match self {
            Self::Batch(edits) => CustomersCommand::Batch(edits),
            Self::Domain(command) => CustomersCommand::Domain(command),
            Self::Recipients(command) => CustomersCommand::Recipients(command),
            Self::Incident(command) => CustomersCommand::Incident(command),
            Self::Blacklist(command) => CustomersCommand::Blacklist(command),
            other => return other,
        };
        LinkCommand::Owned(owner.with(OwnedChange { owner: *owner, command })).into()
    }

    /// Returns this command without the condition of [`Self::by_owner`].
    pub(crate) fn by_anyone(&self) -> Cow<'_, Self> {
        match self {
            Self::Link(LinkCommand::Owned(change)) => Cow::Owned(change.command()),
            other => Cow::Borrowed(other),
        }
    }
}

/// Who requested a login link, and who receives it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LinkRequest {
    /// An operator requested the link through the admin socket of a host, and passes it on.
    Operator,
    /// An anonymous visitor entered one of the customer's domains. The link is mailed to all
    /// contacts.
    Domain,
    /// An anonymous visitor entered this contact address, stored in lowercase. The link is mailed
    /// only to that address.
    Contact(String),
    /// The named operator requested the link in the console or the HTTP API. The link has the
    /// operator's permissions, and is deleted with the operator.
    Named(String),
    /// The same for an operator in a session of the console, which is named by the hash of its
    /// secret. The link ends with that session.
    InSession(Since<19, (String, [u8; 32])>),
}

impl LinkRequest {
    pub(super) fn is_mailed(&self) -> bool {
        match self {
            Self::Operator | Self::Named(_) | Self::InSession(_) => false,
            Self::Domain | Self::Contact(_) => true,
        }
    }

    /// Returns the name of the operator whose permissions the link has.
    pub(super) fn operator(&self) -> Option<&str> {
        match self {
            Self::Named(name) => Some(name),
            Self::InSession(login) => Some(&login.0),
            Self::Operator | Self::Domain | Self::Contact(_) => None,
        }
    }
}

/// Checks that `change` sets only values that customers may set.
fn require_allowed(change: &DomainChange) -> Result<(), CommandError> {
    let (senders, mut options) = (change.senders.clone(), change.options.clone());
    options.retain(|name, _| name == "queue_lifetime");
    if *change != (DomainChange { senders, options, ..DomainChange::default() }) {
        return Err(CommandError::invalid("a login link cannot make this change"));
    }
    Ok(())
}

/// Checks that the login link is valid, that `domain` belongs to its customer, and that the
/// customer is not suspended.
fn require_own_domain(state: &State, hash: &[u8; 32], domain: &str) -> Result<(), CommandError> {
    let (customer, _) = state.links().customer(hash, state.clock).ok_or_else(invalid_link)?;
    let domain = state.domains.get(domain);
    if domain.is_none_or(|domain| domain.customer != customer.id) {
        return Err(CommandError::not_found("this domain does not belong to the customer"));
    }
    if customer.status == CustomerStatus::Suspended {
        return Err(CommandError::conflict("the customer is suspended and cannot make changes"));
    }
    Ok(())
}

fn invalid_link() -> CommandError {
    CommandError::not_found("the link does not exist or has expired")
}
