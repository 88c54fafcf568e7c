//! How often operators, customers and strangers may use the console, the HTTP API and customer
//! pages. Each host counts by itself, since the limits protect that host.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use mxfleet_base::config::Limits;
use mxfleet_base::system::quota::Quota;
use mxfleet_base::system::rate::Rate;
use mxfleet_cluster::{Operator, OperatorRole};
use parking_lot::Mutex;

use super::Answer;
use super::protocol::ApiError;
use crate::turns::Turns;

const MINUTE: Duration = Duration::from_mins(1);
/// Client networks whose failures are remembered.
const NETWORKS_MAX: usize = 10_000;

/// Whose quota a request uses. More tokens, sessions or links give no more.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Account {
    /// The token and sessions of this operator, and the customer links that it made.
    Operator(String),
    /// All tokens and links of this customer.
    Customer(String),
}

impl From<&Operator> for Account {
    fn from(operator: &Operator) -> Self {
        match &operator.role {
            OperatorRole::Customer(id) => Self::Customer(id.clone()),
            OperatorRole::Admin
            | OperatorRole::Support
            | OperatorRole::Provisioning
            | OperatorRole::ReadOnly => Self::Operator(operator.name.clone()),
        }
    }
}

/// Changes of customers at the same time. Each may read a long recipient list.
const CHANGES_MAX: usize = 4;

/// What was used lately.
#[derive(Debug)]
pub struct Quotas {
    operators: Rate<Account>,
    customers: Rate<Account>,
    changes: Rate<Account>,
    searches: Rate<Account>,
    /// Apart from logins, because a program with an expired token may share an address with people.
    failed_tokens: Mutex<Quota>,
    failed_logins: Mutex<Quota>,
    /// Reports that the token of an operator was used, while the state does not show it yet.
    pub(super) reports: Rate<[u8; 32]>,
    /// The changes and uploads of customers, from their pages and from the API.
    pub change_turns: Turns,
}

impl Quotas {
    /// Nothing is used yet.
    pub fn new(limits: &Limits) -> Self {
        let failures = limits.failed_logins_per_minute_max;
        Self {
            operators: Rate::new(limits.operator_requests_per_minute_max, MINUTE),
            customers: Rate::new(limits.customer_requests_per_minute_max, MINUTE),
            changes: Rate::new(limits.customer_changes_per_minute_max, MINUTE),
            searches: Rate::new(limits.searches_per_minute_max, MINUTE),
            failed_tokens: Mutex::new(Quota::new(failures, MINUTE, NETWORKS_MAX)),
            failed_logins: Mutex::new(Quota::new(failures, MINUTE, NETWORKS_MAX)),
            change_turns: Turns::new(CHANGES_MAX),
            reports: Rate::new(1, MINUTE),
        }
    }

    /// Count a page, a form or a call.
    pub fn request(&self, account: &Account) -> Answer<()> {
        match account {
            Account::Operator(_) => take(&self.operators, account, "requests"),
            Account::Customer(_) => take(&self.customers, account, "requests"),
        }
    }

    /// Count a request that changes something. Operators may use all their requests for that.
    pub fn change(&self, account: &Account) -> Answer<()> {
        match account {
            Account::Operator(_) => Ok(()),
            Account::Customer(_) => take(&self.changes, account, "changes"),
        }
    }

    /// Count a request that searches the trace.
    pub fn search(&self, account: &Account) -> Answer<()> {
        take(&self.searches, account, "searches")
    }

    /// Count a secret that is not valid. Valid ones are never refused: they cannot be guessed, so
    /// that would only let a stranger lock out a network.
    pub(super) fn failure(&self, client: IpAddr, is_token: bool) -> Answer<()> {
        let quota = if is_token { &self.failed_tokens } else { &self.failed_logins };
        let is_free = quota.lock().take(client, Instant::now());
        is_free.then_some(()).ok_or_else(|| ApiError::too_many("failed logins", MINUTE))
    }
}

fn take(rate: &Rate<Account>, account: &Account, what: &str) -> Answer<()> {
    rate.take(account.clone(), Instant::now()).map_err(|wait| ApiError::too_many(what, wait))
}
