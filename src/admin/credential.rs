//! Authenticates operators. Credentials are checked again for each call, so that a removed operator
//! is locked out at once.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use mxfleet_base::system::clock::wall_time;
use mxfleet_base::system::secret::Secret;
use mxfleet_cluster::timers;
use mxfleet_state::State;
use mxfleet_state::operators::{Operator, OperatorCommand, OperatorRole};

use super::audit::Event;
use super::permission::{Permission, User, no_quorum};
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
    Link([u8; 32]),
    /// The request has the cookie of a console session.
    Session([u8; 32]),
    /// A trusted proxy has confirmed this operator name.
    Identity(String),
}

/// Returns the hash of a secret. A malformed secret gets a hash that matches nothing, so it fails
/// like any unknown secret.
pub fn hash_secret(text: &str) -> [u8; 32] {
    text.parse::<Secret>().map_or([u8::MAX; 32], |secret| secret.hash())
}

impl Credential {
    fn operator(&self, state: &State) -> Option<Operator> {
        let (operators, now) = (state.operators(), wall_time());
        let found = match self {
            Self::Token(hash) => return operators.find_by_token(hash, now).cloned(),
            Self::Link(hash) => operators.of_link(hash, now),
            Self::Session(hash) => operators.of_session(hash, now),
            Self::Identity(name) => operators.get(name),
        };
        found.filter(|operator| Permission::Read.is_granted_to(&operator.role)).cloned()
    }

    fn user(&self) -> User {
        match self {
            Self::Token(_) => User::Program,
            Self::Link(_) | Self::Session(_) | Self::Identity(_) => User::Person,
        }
    }

    /// Returns the reason to report when this credential matches no operator.
    fn failure_reason(&self) -> &'static str {
        match self {
            Self::Token(_) => "the token is unknown or has expired",
            Self::Link(_) => "the login link is unknown, used or expired",
            Self::Session(_) => "the session is unknown or has ended",
            Self::Identity(_) => "the identity from the proxy is not an operator of the console",
        }
    }

    fn refusal(&self) -> ApiError {
        ApiError::new(self.failure_reason(), ErrorKind::Unauthorized)
    }
}

impl Admin {
    /// Returns the operator that `credential` belongs to. A failure is counted against `client` and
    /// recorded in the audit log.
    ///
    /// # Errors
    ///
    /// Fails if the credential is unknown or has expired, if the client has failed too often, or if
    /// no quorum can confirm that the credential is unknown.
    pub async fn identify(&self, credential: &Credential, client: IpAddr) -> Answer<Operator> {
        let operator = match credential.operator(&self.view()) {
            Some(operator) => operator,
            None => self.identify_after_catch_up(credential, client).await?,
        };
        if let Credential::Token(token) = credential {
            self.record_token_use(&operator, *token);
        }
        Ok(operator)
    }

    async fn identify_after_catch_up(
        &self,
        credential: &Credential,
        client: IpAddr,
    ) -> Answer<Operator> {
        let refusal =
            match self.quotas.count_auth_failure(client, credential.user() == User::Program) {
                Err(too_many) => too_many,
                Ok(()) => {
                    let cluster = &self.cluster;
                    let is_current = cluster.catch_up(LOOKUP_TIMEOUT).await || cluster.is_current();
                    if let Some(operator) = credential.operator(&self.view()) {
                        return Ok(operator);
                    }
                    if is_current { credential.refusal() } else { no_quorum() }
                }
            };
        self.record(&self.node, Event::FailedLogin { client, reason: credential.failure_reason() });
        Err(refusal)
    }

    /// Returns the operator, according to a state that is recent enough for `needed`. A customer's
    /// rights depend on the call, so the caller must check them.
    ///
    /// # Errors
    ///
    /// Fails if the operator's role lacks the permission, if the credential is no longer valid, or
    /// if the permission needs a quorum that cannot be reached.
    pub async fn authorize(&self, credential: &Credential, needed: Permission) -> Answer<Operator> {
        if needed == Permission::Socket {
            return Err(ApiError::forbidden("only the command line on a host can do this"));
        }
        needed.await_state(credential.user(), &self.cluster).await?;
        let operator = credential.operator(&self.view()).ok_or_else(|| credential.refusal())?;
        let role = &operator.role;
        if !needed.is_granted_to(role) && !matches!(role, OperatorRole::Customer(_)) {
            return Err(ApiError::forbidden(format!("the role {role} does not allow this")));
        }
        Ok(operator)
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
