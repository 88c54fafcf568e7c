//! Rate limits for operators, customers and unauthenticated clients on the console, the HTTP API
//! and customer pages. Each host counts separately, because the limits protect that host.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use mxfleet_base::config::Limits;
use mxfleet_base::system::quota::Quota;
use mxfleet_base::system::rate::RateLimiter;
use parking_lot::Mutex;

use super::Answer;
use super::protocol::ApiError;
use crate::turns::Turns;

const MINUTE: Duration = Duration::from_mins(1);
/// The maximum number of client networks whose failed logins are tracked.
const NETWORKS_MAX: usize = 10_000;

/// The operator or customer whose quota a request uses. Additional tokens, sessions or links do not
/// increase the quota.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum Account {
    /// The quota is shared by this operator's token and sessions, and by the customer links that
    /// the operator created.
    Operator(String),
    /// The quota is shared by all tokens and links of this customer.
    Customer(String),
}

/// The maximum number of changes by customers that run concurrently. Each change may read a long
/// recipient list.
const CONCURRENT_CHANGES_MAX: usize = 4;
/// The maximum number of heavy reads by customers that run concurrently, on behalf of this host.
const CONCURRENT_READS_MAX: usize = 4;

/// This host's rate limiters for requests, changes, searches and failed logins.
#[derive(Debug)]
pub struct Quotas {
    operators: RateLimiter<Account>,
    customers: RateLimiter<Account>,
    changes: RateLimiter<Account>,
    searches: RateLimiter<Account>,
    /// Invalid API tokens by client network. They are counted separately from failed logins,
    /// because a program with an expired token may share an IP address with people.
    failed_tokens: Mutex<Quota>,
    failed_logins: Mutex<Quota>,
    /// Limits how often the use of an operator's token is reported while the replicated state does
    /// not show that use yet.
    pub(super) reports: RateLimiter<[u8; 32]>,
    /// Makes customers take turns at changes and uploads.
    pub(super) change_turns: Turns,
    /// Makes customers take turns at reading all queues, or the whole blacklist.
    pub(super) read_turns: Turns,
}

impl Quotas {
    /// Creates the rate limiters from `limits`, with every quota unused.
    pub fn new(limits: &Limits) -> Self {
        let failures = limits.failed_logins_per_minute_max;
        Self {
            operators: RateLimiter::new(limits.operator_requests_per_minute_max, MINUTE),
            customers: RateLimiter::new(limits.customer_requests_per_minute_max, MINUTE),
            changes: RateLimiter::new(limits.customer_changes_per_minute_max, MINUTE),
            searches: RateLimiter::new(limits.searches_per_minute_max, MINUTE),
            failed_tokens: Mutex::new(Quota::new(failures, MINUTE, NETWORKS_MAX)),
            failed_logins: Mutex::new(Quota::new(failures, MINUTE, NETWORKS_MAX)),
            change_turns: Turns::new(CONCURRENT_CHANGES_MAX),
            read_turns: Turns::new(CONCURRENT_READS_MAX),
            reports: RateLimiter::new(1, MINUTE),
        }
    }

    /// Counts a page view, form submission or API call against the quota of `account`.
    pub(super) fn count_request(&self, account: &Account) -> Answer<()> {
        match account {
            Account::Operator(_) => take(&self.operators, account, "requests"),
            Account::Customer(_) => take(&self.customers, account, "requests"),
        }
    }

    /// Counts a request against a customer's quota of changes. Operators have no separate quota for
    /// changes.
    pub(super) fn count_change(&self, account: &Account) -> Answer<()> {
        match account {
            Account::Operator(_) => Ok(()),
            Account::Customer(_) => take(&self.changes, account, "changes"),
        }
    }

    /// Counts a search of the trace against the quota of `account`.
    pub(super) fn count_search(&self, account: &Account) -> Answer<()> {
        take(&self.searches, account, "searches")
    }

    /// Counts an invalid token or login against the client's network. Valid secrets are never
    /// refused: they cannot be guessed, so refusing them would only let an attacker lock out a
    /// network.
    pub(super) fn count_auth_failure(&self, client: IpAddr, is_token: bool) -> Answer<()> {
        let quota = if is_token { &self.failed_tokens } else { &self.failed_logins };
        let is_free = quota.lock().take(client, Instant::now());
        is_free.then_some(()).ok_or_else(|| ApiError::quota_exceeded("failed logins", MINUTE))
    }
}

fn take(rate: &RateLimiter<Account>, account: &Account, what: &str) -> Answer<()> {
    rate.take(account.clone(), Instant::now()).map_err(|wait| ApiError::quota_exceeded(what, wait))
}
