//! Logging in to and out of the console, and authenticating a browser's requests.
//!
//! A login link is exchanged for a session in the replicated state, so the session is valid on all
//! hosts and the link works once in the whole fleet. With single sign-on, a proxy names the
//! operator in each request instead.

use std::io;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt as _;
use std::time::Instant;

use axum::Router;
use axum::extract::{Extension, Path, State};
use axum::http::{HeaderMap, HeaderName, Method, StatusCode, header};
use axum::response::{IntoResponse as _, Redirect, Response};
use axum::routing::{get, post};
use maud::{Markup, html};
use mxfleet_admin::Answer;
use mxfleet_admin::caller::Caller;
use mxfleet_admin::credential::{Credential, hash_secret};
use mxfleet_admin::http::{Peer, Visitor};
use mxfleet_admin::protocol::{ApiError, ErrorKind};
use mxfleet_base::system::secret::Secret;
use mxfleet_base::system::text_file;
use mxfleet_state::settings;
use mxfleet_util::block_in_place;

use super::{Console, ErrorPage};
use crate::components::{
    HTML, PageLayout, SESSION_COOKIE, Width, cookie, framework_error, heading,
};

/// The header in which a proxy for single sign-on sends the shared secret.
const SECRET_HEADER: &str = "X-Proxy-Secret";
/// The bit of a file's mode with which all users can read it.
const OTHERS_MAY_READ: u32 = 0o004;
/// Substrings of the `User-Agent` header that identify programs that fetch the links in chats and
/// mail.
const BOT_USER_AGENTS: [&str; 8] =
    ["bot", "crawl", "spider", "preview", "externalhit", "whatsapp", "slack", "microsoft office"];

pub(super) fn router() -> Router<Console> {
    Router::new()
        .route("/login/{secret}", get(login).post(login))
        .route("/logout", post(logout))
        .fallback(not_found)
}

/// Answers a request for an unknown path with a 404 page, whether or not the visitor is logged in.
async fn not_found(State(console): State<Console>) -> Response {
    let text = html! { p { a href="/" { "Go to the overview" } } };
    console.anonymous_page(StatusCode::NOT_FOUND, "There is no such page", &text)
}

/// Replaces an error of the framework by a page of ours.
pub(super) async fn explain_error(State(console): State<Console>, response: Response) -> Response {
    let Some(why) = framework_error(&response) else { return response };
    let text = html! { p { a href="/" { "Go to the overview" } } };
    console.anonymous_page(response.status(), why, &text)
}

/// Reads the secret that a proxy must send. It is read for each request, so it can be replaced at
/// any time.
fn read_proxy_secret(file: &std::path::Path) -> io::Result<Secret> {
    if std::fs::metadata(file)?.mode() & OTHERS_MAY_READ != 0 {
        return Err(io::Error::other("all users can read it; run `chmod o-r`"));
    }
    let secret = text_file::read(file)?.trim().parse();
    secret.map_err(|_| io::Error::other("it must have the output of `openssl rand -hex 20`"))
}

impl Console {
    /// Identifies the operator from the single sign-on header or the session cookie. `Err` holds
    /// the page to show if that fails.
    pub(super) async fn authenticate(
        &self,
        headers: &HeaderMap,
        Peer(peer): Peer,
        client: IpAddr,
    ) -> Result<Caller, ErrorPage> {
        let session = || {
            cookie(headers, SESSION_COOKIE).map(|secret| Credential::Session(hash_secret(secret)))
        };
        let Some(credential) = self.proxy_identity(headers, peer).or_else(session) else {
            return Err(self.logged_out_page("Please log in").into());
        };
        match (self.backend.caller(credential.clone(), client).await, credential) {
            (Ok(caller), Credential::SignOn(name)) => {
                if self.signed_on.take(name, Instant::now()).is_ok() {
                    caller.record_login();
                }
                Ok(caller)
            }
            (Ok(caller), _) => Ok(caller),
            (Err(error), _) if error.kind == ErrorKind::Unavailable => {
                Err(self.login_error_page("You cannot log in now", &error).into())
            }
            (Err(_), Credential::SignOn(name)) => {
                let text = html! {
                    p {
                        "You are signed in as " strong { (name) } ", but no operator of the \
                         console has this name. An administrator can add one with "
                        code { "mxfleet operator add" } "."
                    }
                };
                Err(self.anonymous_page(StatusCode::FORBIDDEN, "No access", &text).into())
            }
            (Err(_), _) => {
                let page = (self.set_cookie("", 0), self.logged_out_page("Please log in"));
                Err(page.into_response().into())
            }
        }
    }

    /// Returns the identity that a trusted single sign-on proxy sends in its header. Repeated
    /// headers are joined into a name that no operator has; a proxy that only appends its header
    /// would otherwise let the client choose the name.
    fn proxy_identity(&self, headers: &HeaderMap, peer: IpAddr) -> Option<Credential> {
        let name = self.config.identity_header.as_deref()?;
        self.config.proxies.iter().find(|network| network.contains(&peer.to_canonical()))?;
        let values = headers.get_all(name).iter();
        let values: Vec<_> =
            values.map(|value| String::from_utf8_lossy(value.as_bytes())).collect();
        let name = Some(values.join(", ")).filter(|name| !name.is_empty())?;
        // An address does not identify the proxy, because each user of that machine has it.
        let file = &self.config.identity_secret_file;
        let secret = block_in_place(|| read_proxy_secret(file));
        let warn = |error: &_| tracing::warn!("no single sign-on: {}: {error}", file.display());
        let secret = secret.inspect_err(warn).ok()?;
        let sent = headers.get(SECRET_HEADER)?.to_str().ok()?.parse::<Secret>().ok()?;
        (sent.hash() == secret.hash()).then_some(Credential::SignOn(name))
    }

    /// Returns the header that sets the session cookie. With `SameSite=Lax`, other sites can link
    /// to the console, but cannot submit its forms.
    fn set_cookie(&self, secret: &str, seconds: u64) -> [(HeaderName, String); 1] {
        // The cookie is also marked `Secure` if `console.url` is an HTTPS URL, because a reverse
        // proxy may terminate TLS for the console.
        let view = self.backend.view();
        let url = view.settings().get(settings::console::URL).unwrap_or_default();
        let is_secure = self.config.https || url.starts_with("https://");
        let secure = if is_secure { "; Secure" } else { "" };
        let value = format!(
            "{SESSION_COOKIE}={secret}; Path=/; HttpOnly; SameSite=Lax; Max-Age={seconds}{secure}"
        );
        [(header::SET_COOKIE, value)]
    }

    fn logged_out_page(&self, title: &str) -> Response {
        let text = html! {
            p {
                "Ask an administrator of the fleet for a new login link. The command is "
                code { "mxfleet operator link" } "."
            }
        };
        self.anonymous_page(StatusCode::UNAUTHORIZED, title, &text)
    }

    fn login_error_page(&self, title: &str, error: &ApiError) -> Response {
        let text = match error.kind {
            ErrorKind::TooManyRequests => "Too many logins have failed. Please wait a minute.",
            _ => {
                "This host cannot reach a quorum of the fleet. Please try again in a few minutes, \
                 or on another host."
            }
        };
        error.with_retry_after(self.anonymous_page(
            error.kind.status(),
            title,
            &html! { p { (text) } },
        ))
    }

    /// Builds a page without navigation, for a visitor who is not logged in.
    fn anonymous_page(&self, status: StatusCode, title: &str, text: &Markup) -> Response {
        let view = self.backend.view();
        let shell = PageLayout {
            service: view.settings().get(settings::site::TITLE),
            home: "/",
            title,
            place: "",
            navigation: &[],
            width: Width::Text,
            account: html! {},
            head: super::referrer_meta_tag(),
            footer: html! { p { "Web console" } },
        };
        let content = html! { (heading(&[], title, &html! {})) (text) };
        (status, [(header::CONTENT_TYPE, HTML)], shell.render(&content).0).into_response()
    }
}

/// Returns whether a login link may have been requested without a person who wants to log in: for a
/// chat preview, by a browser's prefetch, or by another site.
fn needs_confirmation(method: &Method, headers: &HeaderMap) -> bool {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
    let agent = text("user-agent").unwrap_or_default().to_ascii_lowercase();
    *method != Method::POST
        && (*method == Method::HEAD
            || BOT_USER_AGENTS.iter().any(|word| agent.contains(word))
            || text("sec-purpose").or_else(|| text("purpose")).is_some()
            || text("sec-fetch-site").is_some_and(|site| site != "none"))
}

/// Handles `GET /login/SECRET`, and the `POST` from its confirmation page: exchanges the login link
/// for a session.
async fn login(
    State(console): State<Console>,
    Path(secret): Path<String>,
    Extension(Visitor(client)): Extension<Visitor>,
    method: Method,
    headers: HeaderMap,
) -> Response {
    let refuse = |error: ApiError| match error.kind {
        ErrorKind::Unauthorized => {
            console.logged_out_page("This link was used already, or has expired")
        }
        _ => console.login_error_page("You cannot log in now", &error),
    };
    let link = Credential::ConsoleLink(hash_secret(&secret));
    let caller = match console.backend.caller(link, client).await {
        Ok(caller) => caller,
        Err(error) => return refuse(error),
    };
    if needs_confirmation(&method, &headers) {
        let text = html! {
            p { "This link works once." }
            form method="post" { button { "Log in as " (caller.operator_name()) } }
        };
        return console.anonymous_page(StatusCode::OK, "Log in to the console", &text);
    }
    let view = console.backend.view();
    match caller.log_in().await {
        Ok(secret) => {
            let seconds = view.settings().get(settings::console::SESSION_LIFETIME).as_secs();
            (console.set_cookie(&secret, seconds), Redirect::to("/")).into_response()
        }
        Err(error) => refuse(error),
    }
}

/// Handles `POST /logout`. The session cookie is deleted even if the session cannot be ended in the
/// replicated state.
async fn logout(
    State(console): State<Console>,
    Extension(Visitor(client)): Extension<Visitor>,
    headers: HeaderMap,
) -> Response {
    let page = match end_session(&console, cookie(&headers, SESSION_COOKIE), client).await {
        Ok(()) => console.logged_out_page("You are logged out"),
        Err(error) => {
            let text = html! {
                p {
                    "This browser is logged out, but this host cannot reach a quorum to end the \
                     session. If somebody may have a copy of its cookie, ask an administrator to \
                     run " code { "mxfleet operator logout" } " later."
                }
            };
            console.anonymous_page(error.kind.status(), "Your session has not ended", &text)
        }
    };
    (console.set_cookie("", 0), page).into_response()
}

async fn end_session(console: &Console, secret: Option<&str>, client: IpAddr) -> Answer<()> {
    let Some(session) = secret.map(hash_secret) else { return Ok(()) };
    match console.backend.caller(Credential::Session(session), client).await {
        Ok(caller) => caller.log_out().await,
        Err(error) if error.kind == ErrorKind::Unavailable => Err(error),
        Err(_) => Ok(()), // it has ended already
    }
}
