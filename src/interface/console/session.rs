//! Login with a link. The browser keeps the token in a cookie, which is checked for each request,
//! so that a removed operator is logged out at once.

use std::sync::Arc;

use axum::Router;
use axum::extract::{FromRequestParts, Path, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse as _, Redirect, Response};
use axum::routing::{get, post};
use maud::html;
use mxfleet_cluster::{Operator, OperatorRole, settings};
use serde::de::DeserializeOwned;

use super::{Console, Failure};
use crate::base::system::clock::wall_ms;
use crate::base::system::secret::Secret;
use crate::interface::admin::call::Call;
use crate::interface::admin::dispatch::check_answer_type;
use crate::interface::admin::protocol::{ApiError, CallOptions};
use crate::interface::admin::{Admin, access};
use crate::interface::web::{Shell, Width, fields};

const COOKIE: &str = "mxfleet_console";
/// How long a browser keeps the cookie. The token may expire earlier.
const COOKIE_SECONDS: u32 = 30 * 86_400;

/// An operator who is logged in.
#[derive(Clone)]
pub(super) struct Session {
    pub(super) admin: Arc<Admin>,
    pub(super) operator: Operator,
}

pub(super) fn router() -> Router<Console> {
    Router::new().route("/login/{token}", get(login)).route("/logout", post(logout))
}

/// The operator with this token.
pub(super) fn operator(admin: &Admin, token: &str) -> Option<Operator> {
    let secret: Secret = token.parse().ok()?;
    admin.cluster.view().operators().find(&secret.hash(), wall_ms()).cloned()
}

impl FromRequestParts<Console> for Session {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, console: &Console) -> Result<Self, Response> {
        let admin = Arc::clone(&console.admin);
        let operator = token(&parts.headers).and_then(|token| operator(&admin, token));
        match operator {
            Some(operator) if !matches!(operator.role, OperatorRole::Customer(_)) => {
                Ok(Self { admin, operator })
            }
            _ => Err(logged_out(&admin, "Please log in")),
        }
    }
}

fn token(headers: &HeaderMap) -> Option<&str> {
    let cookies = headers.get_all(header::COOKIE).iter().filter_map(|value| value.to_str().ok());
    let mut cookies = cookies.flat_map(|line| line.split(';'));
    cookies.find_map(|cookie| cookie.trim().strip_prefix(COOKIE)?.strip_prefix('='))
}

impl Session {
    /// Whether the operator's role allows a call.
    pub(super) fn may(&self, call: &Call) -> bool {
        access::allows(&self.operator, call)
    }

    /// Make a call in the name of the operator. An error becomes a page.
    pub(super) async fn call<T: DeserializeOwned + 'static>(
        &self,
        call: Call,
    ) -> Result<T, Failure> {
        self.try_call(call).await.map_err(|error| Failure::new(self, &error))
    }

    /// The same for a form, which shows the error itself.
    pub(super) async fn try_call<T: DeserializeOwned + 'static>(
        &self,
        call: Call,
    ) -> Result<T, ApiError> {
        check_answer_type::<T>(&call);
        let actor = format!("{} at {} (console)", self.operator.name, self.admin.node);
        let options = CallOptions { actor, ..CallOptions::default() };
        let answer = self.admin.answer_to(&self.operator, call, &options).await;
        answer.and_then(|answer| {
            serde_json::from_value(answer).map_err(|error| ApiError::unavailable(error.to_string()))
        })
    }

    /// Read the fields of a form.
    pub(super) async fn fields<T: DeserializeOwned>(&self, request: Request) -> Result<T, Failure> {
        let read = fields(request).await;
        read.map_err(|(_, why)| Failure::new(self, &ApiError::invalid(why)))
    }
}

/// `GET /login/TOKEN`
async fn login(State(console): State<Console>, Path(token): Path<String>) -> Response {
    let why = match operator(&console.admin, &token).map(|operator| operator.role) {
        Some(OperatorRole::Admin | OperatorRole::Support) => {
            return (cookie(&console, &token, COOKIE_SECONDS), Redirect::to("/")).into_response();
        }
        Some(OperatorRole::Customer(_)) => "This token is only for the HTTP API",
        None => "This link is invalid or has expired",
    };
    logged_out(&console.admin, why)
}

/// `POST /logout`
async fn logout(State(console): State<Console>) -> Response {
    (cookie(&console, "", 0), logged_out(&console.admin, "You are logged out")).into_response()
}

/// `Lax`: other sites can link to the console, but cannot send its forms.
fn cookie(console: &Console, token: &str, seconds: u32) -> [(header::HeaderName, String); 1] {
    // A reverse proxy may use HTTPS in its place.
    let view = console.admin.cluster.view();
    let url = view.settings().get(settings::console::URL).unwrap_or_default();
    let is_secure = console.is_https || url.starts_with("https://");
    let secure = if is_secure { "; Secure" } else { "" };
    let value =
        format!("{COOKIE}={token}; Path=/; HttpOnly; SameSite=Lax; Max-Age={seconds}{secure}");
    [(header::SET_COOKIE, value)]
}

fn logged_out(admin: &Admin, title: &str) -> Response {
    let view = admin.cluster.view();
    let shell = Shell {
        service: view.settings().get(settings::site::TITLE),
        title,
        place: "",
        navigation: &[],
        width: Width::Text,
        account: html! {},
        head: html! {},
        footer: html! { p { "Web console" } },
    };
    let content = html! {
        h1 { (title) }
        p {
            "The administrators of the fleet create login links with "
            code { "mxfleet operator add" } "."
        }
    };
    let kind = [(header::CONTENT_TYPE, "text/html; charset=utf-8")];
    (StatusCode::UNAUTHORIZED, kind, shell.around(&content).0).into_response()
}
