//! Authenticates operators and customers. Credentials are checked again for each call, so that a
//! removed operator is locked out at once.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use mxfleet_base::system::clock::wall_time;
use mxfleet_base::system::secret::Secret;
use mxfleet_cluster::timers;
use mxfleet_state::State;
use mxfleet_state::operators::{Operator, OperatorCommand, OperatorRole};
use mxfleet_util::UnixTime;

use super::access::Identity;
use super::audit::Event;
use super::permission::{User, no_quorum};
use super::protocol::{ApiError, ErrorKind};
use super::{Admin, Answer};

/// How long a request with an unknown secret waits for the newest state. Another host may just have
/// created the secret.
const LOOKUP_TIMEOUT: Duration = timers::ANSWER_TIMEOUT;
/// The granularity with which a token's last use is recorded, so that not every call causes a Raft
/// entry.
const LAST_USE_PRECISION: Duration = Duration::from_mins(10);

/// The proof of identity that a request presents. Secrets are represented by their SHA-256 hash.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Credential {
    /// The request has a token of the HTTP API.
    Token([u8; 32]),
    /// The request uses a login link of the console.
    ConsoleLink([u8; 32]),
    /// The request has the cookie of a console session.
    Session([u8; 32]),
    /// A trusted proxy has confirmed this operator name.
    SignOn(String),
    /// The request uses a login link to a customer page.
    CustomerLink([u8; 32]),
}

/// Returns the hash of a secret. A malformed secret gets a hash that matches nothing, so it fails
/// like any unknown secret.
pub fn hash_secret(text: &str) -> [u8; 32] {
    text.parse::<Secret>().map_or([u8::MAX; 32], |secret| secret.hash())
}

impl Credential {
    /// Returns who is behind this credential at `now`, or `None` if it is not valid.
    pub(super) fn identity(&self, state: &State, now: UnixTime) -> Option<Identity> {
        let operators = state.operators();
        let operator = match self {
            Self::Token(hash) => operators.find_by_token(hash, now),
            Self::ConsoleLink(hash) => operators.of_link(hash, now),
            Self::Session(hash) => operators.of_session(hash, now),
            Self::SignOn(name) => operators.get(name),
            Self::CustomerLink(hash) => {
                // A link that an operator made has the role of that operator, so that nobody gains
                // rights by opening a customer's page.
                let customer = state.links().customer(hash, now)?.0.clone();
                let operator = state.links().operator(hash).cloned();
                // The link in a report lies in mailboxes for days, so it can release mail like a
                // support desk, but can neither stop nor redirect any.
                let own_role = || match state.report_link(hash) {
                    Some(_) => OperatorRole::Support,
                    None => OperatorRole::Customer(customer.id.clone()),
                };
                let role = operator.as_ref().map_or_else(own_role, |maker| maker.role.clone());
                return Some(Identity { operator, role, customer: Some(customer) });
            }
        }?;
        let customer = match (&operator.role, self.user()) {
            (OperatorRole::Customer(id), User::Program) => Some(state.customers().get(id)?.clone()),
            // The console is not for customers.
            (OperatorRole::Customer(_), User::Person) => return None,
            (_, _) => None,
        };
        Some(Identity { operator: Some(operator.clone()), role: operator.role.clone(), customer })
    }

    pub(super) fn user(&self) -> User {
        match self {
            Self::Token(_) => User::Program,
            Self::ConsoleLink(_) | Self::Session(_) | Self::SignOn(_) | Self::CustomerLink(_) => {
                User::Person
            }
        }
    }

    /// Returns the reason to report when this credential is not valid.
    fn failure_reason(&self) -> &'static str {
        match self {
            Self::Token(_) => "the token is unknown or has expired",
            Self::ConsoleLink(_) => "the login link is unknown, used or expired",
            Self::Session(_) => "the session is unknown or has ended",
            Self::SignOn(_) => "the identity from the proxy is not an operator of the console",
            Self::CustomerLink(_) => "the link is invalid or has expired",
        }
    }

    pub(super) fn refusal(&self) -> ApiError {
        ApiError::new(self.failure_reason(), ErrorKind::Unauthorized)
    }
}

impl Admin {
    /// Returns who is behind `credential`. A failed login is counted against `client` and recorded
    /// in the audit log.
    pub(super) async fn identify(
        &self,
        credential: &Credential,
        client: IpAddr,
    ) -> Answer<Identity> {
        let identity = match (credential.identity(&self.view(), wall_time()), credential) {
            (Some(identity), _) => identity,
            // Customers open their expired links all the time, which is no failed login. A host
            // with an outdated state may just not know a new link.
            (None, Credential::CustomerLink(_)) => {
                let is_current = self.cluster.is_current();
                return Err(if is_current { credential.refusal() } else { no_quorum() });
            }
            (None, _) => self.identify_after_catch_up(credential, client).await?,
        };
        if let (Credential::Token(token), Some(operator)) = (credential, &identity.operator) {
            self.record_token_use(operator, *token);
        }
        Ok(identity)
    }

    async fn identify_after_catch_up(
        &self,
        credential: &Credential,
        client: IpAddr,
    ) -> Answer<Identity> {
        let refusal =
            match self.quotas.count_auth_failure(client, credential.user() == User::Program) {
                Err(too_many) => too_many,
                Ok(()) => {
                    let cluster = &self.cluster;
                    let is_current = cluster.catch_up(LOOKUP_TIMEOUT).await || cluster.is_current();
                    if let Some(identity) = credential.identity(&self.view(), wall_time()) {
                        return Ok(identity);
                    }
                    if is_current { credential.refusal() } else { no_quorum() }
                }
            };
        self.record(&self.node, Event::FailedLogin { client, reason: credential.failure_reason() });
        Err(refusal)
    }

    /// Records the use of an API token in the background. If that fails, a later call tries again.
    fn record_token_use(&self, operator: &Operator, token: [u8; 32]) {
        let (state, now) = (self.view(), wall_time());
        let used_at = state.operators().token_used_at(&operator.name);
        let is_due = used_at.is_none_or(|at| now.abs_diff(at) >= LAST_USE_PRECISION);
        if !is_due || self.quotas.reports.take(token, Instant::now()).is_err() {
            return;
        }
        let (cluster, node) = (self.cluster.clone(), self.node.clone());
        tokio::spawn(async move {
            let used = OperatorCommand::TokenUsed { token };
            if let Err(error) = cluster.change(&node, now, used).await {
                tracing::debug!(%error, "cannot record the use of a token");
            }
        });
    }
}
