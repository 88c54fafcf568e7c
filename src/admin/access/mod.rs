//! Who may make which call. [`table`] has the rule of each call, and [`Identity`] applies it.
//! This module does no I/O.
//!
//! The console, the HTTP API and the customer pages have no rights of their own. Roles do not apply
//! to the admin socket of a node, because only the node's user and root can open it.

pub mod table;
#[cfg(test)]
mod tests;

use mxfleet_state::State;
use mxfleet_state::customers::{Customer, CustomerStatus};
use mxfleet_state::operators::{Operator, OperatorRole};

use super::permission::Permission;
use super::protocol::ApiError;
use super::quotas::Account;
use super::{Answer, domain_name};

/// What a call requires of its caller.
#[derive(Debug)]
pub struct Rule {
    pub permission: Permission,
    reach: Reach,
    pub(super) load: Load,
    /// Whether a suspended customer can make the call although its permission allows changes.
    is_open_if_suspended: bool,
}

/// Whose data a call concerns.
#[derive(Debug)]
enum Reach {
    /// The call concerns the fleet, or any customer, so customers cannot make it.
    Fleet,
    /// The call concerns the mail of all customers, but only because it names none.
    Unnamed,
    /// The call would release a whole quarantine, of which a customer can release single messages.
    WithoutIds,
    /// A customer can make the call if it owns all these subjects. The handler limits its answer to
    /// [`CallOptions::customer`](super::protocol::CallOptions::customer).
    Own(Vec<Subject>),
}

/// Something that a call names, and that belongs to one customer.
#[derive(Debug)]
enum Subject {
    Customer(String),
    /// A row of the domain table.
    Domain(String),
    /// The domain of a recipient, which may also be a subdomain of a wildcard.
    MailDomain(String),
}

/// How much work a call causes, which decides the limits that apply to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Load {
    Light,
    /// The call reads the queues of all hosts, the whole blacklist, or the statistics of many days.
    Heavy,
    /// The call searches the trace of all hosts.
    Search,
}

/// Who is behind a credential.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// The operator who calls, or who made the login link. A customer's own link has none.
    pub operator: Option<Operator>,
    /// The role of that operator, or else of the customer.
    pub role: OperatorRole,
    /// The only customer whose data the credential reaches, or `None` if it reaches all.
    pub customer: Option<Customer>,
}

impl Identity {
    /// Returns whether the role has `permission`, and may use it now. Pages ask this to leave out
    /// links and buttons that would be refused.
    pub fn has(&self, permission: Permission) -> bool {
        permission.is_granted_to(&self.role) && !(permission.is_change() && self.is_suspended())
    }

    /// Returns whether a call with `rule` is allowed now, whatever it names.
    pub fn may(&self, rule: &Rule) -> bool {
        self.check_role(rule).is_ok() && (rule.is_open_if_suspended || self.has(rule.permission))
    }

    /// Returns whether this is a customer that is suspended, and so may change nothing.
    pub fn is_suspended(&self) -> bool {
        self.customer.as_ref().is_some_and(|row| row.status == CustomerStatus::Suspended)
    }

    /// Returns whether the credential is the link in a report, which has fewer rights than its
    /// customer.
    pub fn is_of_report(&self) -> bool {
        self.operator.is_none() && self.role == OperatorRole::Support
    }

    /// Returns whose quota the calls use.
    pub(super) fn account(&self) -> Account {
        match (&self.role, &self.operator, &self.customer) {
            (OperatorRole::Customer(id), ..) | (_, None, Some(Customer { id, .. })) => {
                Account::Customer(id.clone())
            }
            (_, operator, _) => {
                Account::Operator(operator.as_ref().map(|it| it.name.clone()).unwrap_or_default())
            }
        }
    }

    /// Checks that the role allows a call with `rule`. This looks up nothing that the call names,
    /// so a refusal does not reveal what exists.
    pub(super) fn check_role(&self, rule: &Rule) -> Answer<()> {
        let why = match (&rule.reach, &self.customer) {
            _ if rule.permission == Permission::Socket => {
                "only the command line on a host can do this".to_owned()
            }
            _ if !rule.permission.is_granted_to(&self.role) => {
                format!("the role {} does not allow this", self.role)
            }
            (Reach::Fleet, Some(_)) => "a customer's credential does not allow this".to_owned(),
            (Reach::Unnamed, Some(Customer { id, .. })) => {
                format!("this is the mail of all customers; add \"customer\": \"{id}\"")
            }
            (Reach::WithoutIds, Some(_)) => {
                "a customer releases single messages; add the \"id\" of each".to_owned()
            }
            (Reach::Own(_), Some(_)) | (_, None) => return Ok(()),
        };
        Err(ApiError::forbidden(why))
    }

    /// Checks that a call with `rule` is allowed in `state`. What belongs to another customer is
    /// refused like what does not exist.
    pub(super) fn check(&self, rule: &Rule, state: &State) -> Answer<()> {
        self.check_role(rule)?;
        let (Reach::Own(subjects), Some(customer)) = (&rule.reach, &self.customer) else {
            return Ok(());
        };
        if !subjects.iter().all(|subject| subject.customer(state) == Some(&customer.id)) {
            return Err(ApiError::not_found("this does not belong to the customer"));
        }
        if !self.may(rule) {
            return Err(ApiError::conflict("the customer is suspended and cannot make changes"));
        }
        Ok(())
    }
}

impl Subject {
    /// Returns the ID of the customer that the subject belongs to, if there is one.
    fn customer<'a>(&'a self, state: &'a State) -> Option<&'a String> {
        let row = match self {
            Self::Customer(id) => return Some(id),
            Self::Domain(name) => state.domains().get(&domain_name(name).ok()?),
            Self::MailDomain(name) => state.row_of(&domain_name(name).ok()?),
        };
        row.map(|row| &row.customer)
    }
}
