//! Flash messages: the result of a submitted form, which the next page shows once.
//!
//! A cookie carries the message across the redirect. A message in the URL would stay in bookmarks,
//! and would let any link make the console display arbitrary text.

use std::convert::Infallible;

use axum::extract::{FromRequestParts, Request};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Method, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Redirect, Response};
use data_encoding::BASE64URL_NOPAD;
use maud::{Markup, html};
use mxfleet_admin::protocol::Changed;

use crate::components::{Level, alert};

const COOKIE: &str = "mxfleet_done";
/// The maximum size of a flash message before Base64 encoding. Browsers drop a cookie of more than
/// 4096 bytes.
const TEXT_BYTES_MAX: usize = 2500;

/// The flash message from the request's cookie. Its first line states what was done, and its second
/// line holds any warning.
#[derive(Debug, Clone, Default)]
pub(super) struct FlashMessage(Option<String>);

impl<S: Sync> FromRequestParts<S> for FlashMessage {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        let bytes = cookie(&parts.headers).and_then(|text| BASE64URL_NOPAD.decode(text).ok());
        Ok(Self(bytes.and_then(|bytes| String::from_utf8(bytes).ok())))
    }
}

impl FlashMessage {
    pub(super) fn render(&self) -> Markup {
        let Some((what, warning)) = self.0.as_deref().and_then(|text| text.split_once('\n')) else {
            return html! {};
        };
        html! {
            (alert(Level::Good, &html! { (what) }))
            @if !warning.is_empty() {
                (alert(Level::Reduced, &html! { strong { "Warning: " } (warning) "." }))
            }
        }
    }
}

/// Redirects to `path`, with `what` and the warning in `changed` as the flash message.
pub(super) fn redirect(path: &str, what: &str, changed: &Changed) -> Response {
    let text = format!("{what}\n{}", strip_cli_advice(changed.warning.as_deref().unwrap_or("")));
    let text = text.get(..text.floor_char_boundary(TEXT_BYTES_MAX)).unwrap_or_default();
    let value = BASE64URL_NOPAD.encode(text.as_bytes());
    let cookie = format!("{COOKIE}={value}; Path=/; HttpOnly; SameSite=Lax; Max-Age=30");
    ([(header::SET_COOKIE, cookie)], Redirect::to(path)).into_response()
}

/// Redirects to `path` after an edit form, with a flash message that states whether anything
/// changed.
pub(super) fn redirect_after_save(path: &str, changed: &Changed) -> Response {
    let what = if changed.changed > 0 { "The changes were saved." } else { "Nothing has changed." };
    redirect(path, what, changed)
}

/// Deletes the flash cookie in the response to the GET request that displays it, so that the
/// message appears once.
pub(super) async fn clear_flash_cookie(request: Request, next: Next) -> Response {
    let is_shown = request.method() == Method::GET && cookie(request.headers()).is_some();
    let mut response = next.run(request).await;
    if is_shown && let Ok(gone) = HeaderValue::try_from(format!("{COOKIE}=; Path=/; Max-Age=0")) {
        response.headers_mut().append(header::SET_COOKIE, gone);
    }
    response
}

fn cookie(headers: &HeaderMap) -> Option<&[u8]> {
    let lines = headers.get_all(header::COOKIE).iter().filter_map(|value| value.to_str().ok());
    let mut cookies = lines.flat_map(|line| line.split(';'));
    cookies.find_map(|one| one.trim().strip_prefix(COOKIE)?.strip_prefix('=')).map(str::as_bytes)
}

/// Removes command-line advice from an error or warning of an admin call. Such messages state what
/// happened, and give the advice after a semicolon.
pub(super) fn strip_cli_advice(message: &str) -> String {
    let sentence = |sentence: &str| {
        let is_command = |clause: &str| clause.contains("`mxfleet ") || clause.contains(" --");
        let clauses = sentence.split("; ").enumerate();
        let kept = clauses.filter(|(at, clause)| *at == 0 || !is_command(clause));
        kept.map(|(_, clause)| clause).collect::<Vec<_>>().join("; ")
    };
    message.split(". ").map(sentence).collect::<Vec<_>>().join(". ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_is_kept_unless_it_needs_a_shell() {
        let two = "it has no contact; add one: `mxfleet customer set a --contact ...`. It is; ask";
        assert_eq!(strip_cli_advice(two), "it has no contact. It is; ask");
        assert_eq!(strip_cli_advice("a --b is unknown; omit --component"), "a --b is unknown");
    }
}
