//! Flash messages: the result of a submitted form, which the next page shows once.
//!
//! A cookie carries the message across the redirect. A message in the URL would stay in bookmarks,
//! and would let any link make a page claim that something has happened.

use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, Method, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Redirect, Response};
use data_encoding::BASE64URL_NOPAD;
use maud::{Markup, html};
use mxfleet_admin::protocol::Changed;
use mxfleet_state::shorten_reply;
use serde::{Deserialize, Serialize};

use super::layout::Level;
use super::parts::alert;
use super::prose::{link_queue_id, prose, sentence, strip_cli_advice};

const COOKIE: &str = "mxfleet_done";
/// The size of all texts of a message. Browsers drop a cookie of more than 4096 bytes, and both
/// JSON and Base64 make it longer.
const TEXT_BYTES_MAX: usize = 1400;

/// What an action has done, and what it has not.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Flash(Vec<(Level, String)>);

impl Flash {
    pub(crate) fn new(level: Level, text: impl Into<String>) -> Self {
        Self(vec![(level, text.into())])
    }

    /// Reports the answer of a call: `done` if it has changed something, and else `not_needed`.
    pub(crate) fn of(changed: &Changed, done: &str, not_needed: &str) -> Self {
        let first = match changed.changed {
            0 => Self::new(Level::Planned, not_needed),
            _ => Self::new(Level::Good, done),
        };
        first.warn(&changed.warning)
    }

    /// Reports the answer of a call that saves values.
    pub(crate) fn saved(changed: &Changed, done: &str) -> Self {
        Self::of(changed, done, "Nothing has changed, because that was already so.")
    }

    #[must_use]
    pub(crate) fn and(mut self, next: Self) -> Self {
        self.0.extend(next.0);
        self
    }

    /// Adds the warnings of a call.
    #[must_use]
    pub(crate) fn warn(mut self, warnings: impl IntoIterator<Item: AsRef<str>>) -> Self {
        let sentences = warnings.into_iter().map(|it| sentence(&strip_cli_advice(it.as_ref())));
        let text = Vec::from_iter(sentences).join(" ");
        self.0.extend((!text.is_empty()).then_some((Level::Reduced, text)));
        self
    }

    pub(crate) fn from_request(headers: &HeaderMap) -> Self {
        let bytes = cookie(headers, COOKIE).and_then(|it| BASE64URL_NOPAD.decode(it.as_ref()).ok());
        bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
    }

    /// Renders the message on a page below the URL path `base`.
    pub(crate) fn render(&self, base: &str) -> Markup {
        let text = |text| link_queue_id(text, &format!("{base}/mail/")).unwrap_or(prose(text));
        html! { @for (level, words) in &self.0 { (alert(*level, &text(words))) } }
    }

    /// Redirects to `url`, whose page shows the message.
    pub(crate) fn redirect(mut self, url: &str) -> Response {
        let bytes_max = TEXT_BYTES_MAX / self.0.len().max(1);
        self.0.iter_mut().for_each(|(_, text)| *text = shorten_reply(text, bytes_max));
        let value = BASE64URL_NOPAD.encode(serde_json::json!(self).to_string().as_bytes());
        let path = url.split(['?', '#']).next().unwrap_or(url);
        let cookie = format!("{COOKIE}={value}; Path={path}; HttpOnly; SameSite=Lax; Max-Age=30");
        ([(header::SET_COOKIE, cookie)], Redirect::to(url)).into_response()
    }
}

/// Deletes the flash cookie in the response to the GET request that displays it, so that the
/// message appears once.
pub(crate) async fn clear_flash(request: Request, next: Next) -> Response {
    let is_shown = request.method() == Method::GET && cookie(request.headers(), COOKIE).is_some();
    let gone = is_shown.then(|| format!("{COOKIE}=; Path={}; Max-Age=0", request.uri().path()));
    let mut response = next.run(request).await;
    if let Some(Ok(gone)) = gone.map(HeaderValue::try_from) {
        response.headers_mut().append(header::SET_COOKIE, gone);
    }
    response
}

/// Returns the value of the cookie `name`, unless it is empty.
pub(crate) fn cookie<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let lines = headers.get_all(header::COOKIE).iter().filter_map(|value| value.to_str().ok());
    let mut cookies = lines.flat_map(|line| line.split(';'));
    let value = cookies.find_map(|one| one.trim().strip_prefix(name)?.strip_prefix('='));
    value.filter(|value| !value.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after_redirect(flash: Flash) -> (String, Flash) {
        let set = flash.redirect("/queue?find=x").headers()[header::SET_COOKIE].clone();
        let (sent, attributes) = set.to_str().unwrap().split_once("; ").unwrap();
        assert!(sent.len() < 4096);
        let headers = HeaderMap::from_iter([(header::COOKIE, sent.try_into().unwrap())]);
        (attributes.to_owned(), Flash::from_request(&headers))
    }

    #[test]
    fn a_result_reaches_only_the_next_page_and_fits_into_a_cookie() {
        let flash = Flash::new(Level::Good, "Done.").warn(["no copy; run `mxfleet doctor`"]);
        let (attributes, shown) = after_redirect(flash.clone());
        assert!(attributes.starts_with("Path=/queue;") && shown == flash);
        assert!(shown.render("").0.contains("No copy.<"));
        after_redirect(Flash::new(Level::Good, "\"".repeat(9000)));
    }

    #[test]
    fn a_call_that_has_changed_nothing_is_no_success() {
        let flash = Flash::of(&Changed::default(), "Removed.", "It was not there.");
        assert_eq!(flash, Flash::new(Level::Planned, "It was not there."));
    }
}
