//! The pages that both the console and the customer pages have. Each has one handler, and the calls
//! that it makes decide what a visitor sees.

pub(crate) mod blacklist;
mod failures;
pub(crate) mod kept;
mod mail;
pub(crate) mod probe;
mod quarantine;
pub(crate) mod results;

use axum::Router;
use axum::extract::{FromRequestParts, Request};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use maud::Markup;
use mxfleet_admin::Answer;
use mxfleet_admin::call::Call;
use mxfleet_admin::caller::Caller;
use mxfleet_admin::permission::Permission;
use mxfleet_admin::protocol::ApiError;
use mxfleet_admin::queue::{QueueCall, QueuesCall};
use mxfleet_admin::turns::Turn;
use mxfleet_state::settings::Settings;
use serde::de::DeserializeOwned;

use crate::components::heading;
use crate::components::mail::tabs;

/// The response to a request that cannot be fulfilled.
pub(crate) struct ErrorPage(Box<Response>);

/// The result of a page handler: the requested page, or an error page.
pub(crate) type PageResult = Result<Response, ErrorPage>;

impl From<Response> for ErrorPage {
    fn from(response: Response) -> Self {
        Self(Box::new(response))
    }
}

impl IntoResponse for ErrorPage {
    fn into_response(self) -> Response {
        *self.0
    }
}

/// A request of an operator to the console, or of a customer to its pages.
pub(crate) trait Visit: Send + Sync + 'static {
    fn caller(&self) -> &Caller;

    fn settings(&self) -> &Settings;

    /// Returns the URL path below which the visitor has its pages.
    fn base(&self) -> &str;

    /// Builds a complete page. `place` is the path of its navigation entry below the base.
    fn page(&self, title: &str, place: &str, head: &Markup, content: &Markup) -> Response;

    /// Builds a page whose heading is just its `title`.
    fn titled_page(&self, title: &str, place: &str, content: &Markup) -> Response {
        self.page(title, place, &heading(&[], title, &Markup::default()), content)
    }

    /// Builds one of the pages about mail, with the tab that is `chosen`.
    fn mail_page(&self, chosen: (&str, &str), content: &Markup) -> Response {
        let tabs = tabs(&format!("{}/mail", self.base()), chosen);
        self.page(chosen.1, "/mail", &heading(&[], "Mail", &tabs), content)
    }

    /// Builds the page for a call that has failed to read something.
    fn failed_read(&self, error: &ApiError) -> ErrorPage;

    /// Builds the page for a change that has failed, or whose result is unknown.
    fn failed_change(&self, error: &ApiError) -> ErrorPage {
        self.failed_read(error)
    }

    /// Builds the page for a message of which no history was found, for the reason `error`.
    fn missing_message(&self, error: &ApiError) -> ErrorPage {
        self.failed_read(error)
    }

    /// Parses the form in the body of `request`.
    fn parse_form<T: DeserializeOwned>(
        &self,
        request: Request,
    ) -> impl Future<Output = Result<T, ErrorPage>> + Send;

    /// Waits until the visitor may build a page whose cost grows with the data.
    fn page_turn(&self) -> impl Future<Output = Result<Option<Turn>, ErrorPage>> + Send;

    /// Returns whether the visitor may queue kept mail again, and release mail from the quarantine.
    fn may_deliver(&self) -> bool {
        self.caller().identity().has(Permission::Support)
    }

    fn is_customer(&self) -> bool {
        self.caller().identity().customer.is_some()
    }

    /// Addresses `call` to all hosts, for the mail of the visitor's customer if it has one.
    fn queue_call(&self, call: QueueCall) -> Call {
        let customer = self.caller().identity().customer.as_ref().map(|row| row.id.clone());
        Call::Queues(QueuesCall { customer, ..call.into() })
    }

    /// Makes an admin call, and returns an error as it is, so that a form can show it.
    fn try_call<T: DeserializeOwned + 'static>(
        &self,
        call: Call,
    ) -> impl Future<Output = Answer<T>> + Send {
        self.caller().call(call, None)
    }
}

/// Returns the routes of the shared pages below the URL path `base`.
pub(crate) fn router<V, S>(base: &str) -> Router<S>
where
    V: Visit + FromRequestParts<S>,
    S: Clone + Send + Sync + 'static,
{
    let path = |page| format!("{base}{page}");
    Router::new()
        .route(&path("/mail"), get(mail::search::<V>))
        .route(&path("/mail/failures"), get(kept::list::<V>).post(kept::requeue::<V>))
        .route(&path("/mail/{id}"), get(mail::message::<V>))
        .route(&path("/quarantine"), get(quarantine::list::<V>).post(quarantine::release::<V>))
        .route(&path("/blacklist"), get(blacklist::show::<V>))
}
