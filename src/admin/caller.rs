//! The one way from a credential to the handler of a call: rights, quotas, turns and the audit log.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use mxfleet_base::system::clock::wall_time;
use mxfleet_service::customers::links;
use mxfleet_state::abbreviated_list;
use mxfleet_state::links::LinkRequest;
use mxfleet_state::operators::{OperatorCommand, OperatorRole};
use mxfleet_util::random_id;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::timeout;

use super::access::table::{rule_of, rule_of_page};
use super::access::{Identity, Load, Rule};
use super::answer::to_json;
use super::audit::Event;
use super::call::Call;
use super::credential::Credential;
use super::customers::{self, CustomerCall};
use super::dispatch::check_answer_type;
use super::operators::new_secret;
use super::pages::{self, PageCall};
use super::permission::await_quorum;
use super::protocol::{ApiError, CallOptions, CallingCustomer, ErrorKind};
use super::turns::{Turn, Turns};
use super::{Admin, Answer};

/// The time limit for a read-only call, and for a customer's wait for its turn. A search gives up
/// on unresponsive hosts sooner.
const READ_TIMEOUT: Duration = Duration::from_secs(45);

/// An operator or a customer who has presented a valid credential.
#[derive(Clone)]
pub struct Caller {
    admin: Arc<Admin>,
    pub(super) credential: Credential,
    /// Who was behind the credential when the request began. Each call checks that again.
    pub(super) identity: Identity,
    client: IpAddr,
}

impl Caller {
    pub(super) async fn new(
        admin: Arc<Admin>,
        credential: Credential,
        client: IpAddr,
    ) -> Answer<Self> {
        let identity = admin.identify(&credential, client).await?;
        Ok(Self { admin, credential, identity, client })
    }

    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    pub fn credential(&self) -> &Credential {
        &self.credential
    }

    /// Returns the name of the operator, which is empty for a customer's own link.
    pub fn operator_name(&self) -> &str {
        self.identity.operator.as_ref().map_or("", |operator| &operator.name)
    }

    /// Returns the name under which the audit log records the caller.
    pub fn actor(&self) -> String {
        let (name, node) = (self.operator_name(), &self.admin.node);
        match (&self.credential, self.identity.customer.as_ref().map(links::actor)) {
            (Credential::Token(_), _) => format!("{name} at {node} (API)"),
            (_, None) => format!("{name} at {node} (console)"),
            (_, Some(customer)) if name.is_empty() => customer,
            (_, Some(customer)) => format!("{name} (page of {customer})"),
        }
    }

    /// Counts a page view, a form or a request of the API against the caller's quota.
    ///
    /// # Errors
    ///
    /// Fails if the caller has made too many requests. The error has the time to wait.
    pub fn count_request(&self) -> Answer<()> {
        self.admin.quotas.count_request(&self.identity.account())
    }

    /// Returns whether the caller's role allows `call` now, whatever the call names.
    pub fn may_call(&self, call: &Call) -> bool {
        self.identity.may(&rule_of(call))
    }

    /// Makes a call, and returns its answer as JSON.
    ///
    /// # Errors
    ///
    /// Fails if the caller's rights or quotas do not allow the call, or if the call itself fails.
    pub fn answer(&self, call: Call, options: CallOptions) -> BoxFuture<'_, Answer<Value>> {
        Box::pin(async move {
            let (admin, rule, what) = (&*self.admin, rule_of(&call), describe(&call));
            // Queue changes bypass Raft, so an explicit quorum check must stop them on a host that
            // was just cut off.
            if rule.permission.is_change() && matches!(call, Call::Queues(_) | Call::Queue(_)) {
                admin.current_state().await?;
            }
            let handler = |options: CallOptions| async move {
                let Call::Customer(CustomerCall::Link { id }) = call else {
                    return admin.answer(call, &options).await;
                };
                to_json(&customers::create_link(admin, id, self.link_request(), &options).await?)
            };
            self.run(&rule, what, options, handler).await
        })
    }

    /// Returns the request for a login link in the caller's name, which ends with its session.
    fn link_request(&self) -> LinkRequest {
        let name = self.operator_name().to_owned();
        let Credential::Session(session) = self.credential else { return LinkRequest::Named(name) };
        let login = self.admin.view().hosts().since((name.clone(), session));
        login.map_or(LinkRequest::Named(name), LinkRequest::InSession)
    }

    /// Makes a call whose answer has the type `T`. With `expected_version`, a change is made only
    /// if its row still has that version.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::answer`].
    pub async fn call<T: DeserializeOwned + 'static>(
        &self,
        call: Call,
        expected_version: Option<u64>,
    ) -> Answer<T> {
        check_answer_type::<T>(&call);
        let options = CallOptions { expected_version, ..CallOptions::default() };
        let answer = self.answer(call, options).await?;
        serde_json::from_value(answer).map_err(|error| ApiError::unavailable(error.to_string()))
    }

    /// Makes a call of a page, whose answer has the type `T`.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::answer`].
    pub async fn ask<T: 'static>(&self, call: PageCall) -> Answer<T> {
        let answer = self.answer_page(call).await?.downcast();
        answer.map(|it| *it).map_err(|_| ApiError::unavailable("the page expects another answer"))
    }

    fn answer_page(&self, call: PageCall) -> BoxFuture<'_, Answer<pages::AnyAnswer>> {
        Box::pin(async move {
            let (rule, what) = (rule_of_page(&call), describe_page(&call));
            let link = match self.credential {
                Credential::CustomerLink(hash) => Some(hash),
                _ => None,
            };
            let handler =
                |options| async move { pages::answer(call, &self.admin, link, &options).await };
            self.run(&rule, what, CallOptions::default(), handler).await
        })
    }

    /// Runs `handler` if `rule` and the quotas allow it. Refused calls, and changes that conflict
    /// with the state, are recorded in the audit log as `what`.
    async fn run<T, F: Future<Output = Answer<T>>>(
        &self,
        rule: &Rule,
        what: String,
        options: CallOptions,
        handler: impl FnOnce(CallOptions) -> F,
    ) -> Answer<T> {
        let (actor, is_change) = (self.actor(), rule.permission.is_change());
        let deny = |error: &ApiError| {
            let event = Event::Denied { what: what.clone(), why: error.error.clone() };
            self.admin.record(&actor, event);
        };
        self.identity.check_role(rule).inspect_err(deny)?;
        let _turn = self.admit(rule).await?;

        // The credential is checked again, because it may have ended while the call waited.
        let state = self.admin.view();
        let identity = self.credential.identity(&state, wall_time());
        let identity = identity.ok_or_else(|| self.credential.refusal())?;
        identity.check(rule, &state).inspect_err(deny)?;
        let id = options.request_id.unwrap_or_else(random_id);
        let answer = handler(CallOptions {
            actor: actor.clone(),
            request_id: Some(id),
            is_restricted: identity.role != OperatorRole::Admin || identity.customer.is_some(),
            customer: identity
                .customer
                .map(|row| CallingCustomer::new(&state, row.id, self.client)),
            ..options
        });
        drop(state);

        // Only reads have a timeout, because a change must not be abandoned between its steps.
        let too_long = |_| ApiError::unavailable("this took too long");
        let answer = match is_change {
            true => answer.await,
            false => timeout(READ_TIMEOUT, answer).await.map_err(too_long)?,
        };
        // The state machine audits the commands that it refuses, so only other refusals are
        // recorded here.
        let is_unrecorded = || is_change && !self.admin.view().knows_request(id);
        answer.inspect_err(|error| match error.kind {
            ErrorKind::Forbidden => deny(error),
            ErrorKind::Conflict if is_unrecorded() => deny(error),
            _ => {}
        })
    }

    /// Waits until the state is recent enough for a call with `rule`, counts the call, and waits
    /// for the customer's turn if it needs one.
    async fn admit(&self, rule: &Rule) -> Answer<Option<Turn>> {
        let (quotas, account) = (&self.admin.quotas, self.identity.account());
        rule.permission.await_state(self.credential.user(), &self.admin.cluster).await?;
        match (rule.permission.is_change(), rule.load) {
            (true, _) => {
                quotas.count_change(&account)?;
                self.take_turn(&quotas.change_turns).await
            }
            // Each host makes customers take turns at searching its trace.
            (false, Load::Search) => quotas.count_search(&account).map(|()| None),
            (false, Load::Heavy) => self.take_turn(&quotas.read_turns).await,
            (false, Load::Light) => Ok(None),
        }
    }

    /// Waits for a customer's turn. Operators need none.
    async fn take_turn(&self, turns: &Turns) -> Answer<Option<Turn>> {
        let Some(customer) = &self.identity.customer else { return Ok(None) };
        let turn = turns.take(Some(self.admin.view().customers().owner(&customer.id)));
        let turn = timeout(READ_TIMEOUT, turn).await.ok().and_then(Result::ok);
        let busy = || ApiError::unavailable("nothing was changed: too many calls are waiting");
        turn.map(Some).ok_or_else(busy)
    }

    /// Records a login to the console in the audit log.
    pub fn record_login(&self) {
        self.admin.record(&self.actor(), Event::Login);
    }

    /// Exchanges the console's login link for a session, and returns the secret of the session.
    ///
    /// # Errors
    ///
    /// Fails if the credential is no unused login link, or if there is no quorum.
    pub async fn log_in(&self) -> Answer<String> {
        let Credential::ConsoleLink(link) = self.credential else {
            return Err(self.credential.refusal());
        };
        // Check for a quorum first: a login command that is applied later, when the quorum returns,
        // would use up the link for nothing.
        await_quorum(&self.admin.cluster).await?;
        let secret = new_secret()?;
        let login = OperatorCommand::LogIn { link, session: secret.hash() };
        let outcome = self.admin.cluster.change(&self.actor(), wall_time(), login).await?;
        outcome.map_err(|why| ApiError::new(why.to_string(), ErrorKind::Unauthorized))?;
        self.record_login();
        Ok(secret.reveal())
    }

    /// Ends the caller's session of the console, if it has one.
    ///
    /// # Errors
    ///
    /// Fails if there is no quorum.
    pub async fn log_out(&self) -> Answer<()> {
        let Credential::Session(session) = self.credential else { return Ok(()) };
        let (actor, logout) = (self.actor(), OperatorCommand::LogOut { session });
        self.admin.cluster.change(&actor, wall_time(), logout).await??;
        self.admin.record(&actor, Event::Logout);
        Ok(())
    }
}

/// Describes a call for the audit log by its command and the name of its target. Other arguments
/// are left out, because they may be secret or personal.
fn describe(call: &Call) -> String {
    let fields = to_json(call).unwrap_or_default();
    let command = ["call", "verb"].map(|key| match fields[key].as_str()? {
        // The command line and the API have one name for the queues of one host and of all.
        "queues" => Some("queue".to_owned()),
        word => Some(word.replace('_', "-")),
    });
    let row = ["name", "id", "domain", "customer"].map(|key| Some(fields[key].as_str()?.into()));
    command.into_iter().chain(row).flatten().collect::<Vec<String>>().join(" ")
}

/// Describes a call of a page for the audit log, as the command that does the same if there is one.
fn describe_page(call: &PageCall) -> String {
    match call {
        PageCall::Probe(call) | PageCall::ProbeAsCustomer(call) => {
            describe(&Call::Probe(call.clone()))
        }
        PageCall::SetDomains { names, .. } => {
            let names = Vec::from_iter(names.iter().map(String::as_str));
            format!("domain set {}", abbreviated_list(&names))
        }
        other => format!("page {}", <&str>::from(other)),
    }
}
