//! Gives a form that is sent twice, as by a double click, the effect and the answer of sending it
//! once.
//!
//! Each rendering of a form has a random key. The first request with that key and those values runs
//! to its end, even if the browser drops it, and later ones get a copy of its answer.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::http::{Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use maud::{Markup, html};
use mxfleet_util::random_id;
use parking_lot::Mutex;
use ring::digest::{Context, SHA256};
use tokio::sync::OnceCell;
use tokio::time::timeout;

use super::form::{FORM_TIMEOUT, LONG_FORM_BYTES_MAX};

/// How long an answer is kept, which also covers a reload of its page.
const LIFETIME: Duration = Duration::from_mins(10);
/// The most answers that are kept. Only accepted forms count, which the quotas of their senders
/// limit.
const ANSWERS_MAX: usize = 2000;
/// The start of each body that [`post_form`] sends.
const KEY_FIELD: &[u8] = b"once=";

/// Renders a form that changes something. `class` is for the style sheet.
pub(crate) fn post_form(class: Option<&str>, action: &str, content: &Markup) -> Markup {
    html! {
        form class=[class] action=(action) method="post" {
            input type="hidden" name="once" value=(format!("{:032x}", random_id()));
            (content)
        }
    }
}

/// Renders a form that has only a button, and sends the hidden `fields`.
pub(crate) fn post_button(action: &str, fields: &[(&str, &str)], button: &Markup) -> Markup {
    post_form(None, action, &html! { (hidden_fields(fields)) (button) })
}

pub(crate) fn hidden_fields(fields: &[(&str, &str)]) -> Markup {
    html! { @for (name, value) in fields { input type="hidden" name=(name) value=(value); } }
}

type Answer = Arc<OnceCell<Response<Bytes>>>;

/// The forms that this listener is running or has accepted, oldest first.
#[derive(Clone, Default)]
pub(crate) struct SentForms(Arc<Mutex<VecDeque<SentForm>>>);

struct SentForm {
    digest: Vec<u8>,
    at: Instant,
    answer: Answer,
}

impl SentForms {
    fn answer_to(&self, digest: Vec<u8>) -> Answer {
        let mut sent = self.0.lock();
        sent.retain(|form| form.at.elapsed() < LIFETIME);
        if let Some(form) = sent.iter().find(|form| form.digest == digest) {
            return Arc::clone(&form.answer);
        }
        let answer = Answer::default();
        sent.push_back(SentForm { digest, at: Instant::now(), answer: Arc::clone(&answer) });
        answer
    }

    /// Forgets a refused form, so that it can be tried again, and so that strangers take no room.
    fn settle(&self, answer: &Answer, status: StatusCode) {
        let mut sent = self.0.lock();
        if status.is_client_error() || status.is_server_error() {
            sent.retain(|form| !Arc::ptr_eq(&form.answer, answer));
        } else if sent.len() > ANSWERS_MAX {
            sent.pop_front();
        }
    }
}

/// The middleware that runs each form once.
pub(crate) async fn run_once(
    State(sent): State<SentForms>,
    request: Request,
    next: Next,
) -> Response {
    if request.method() != Method::POST {
        return next.run(request).await;
    }
    let (parts, body) = request.into_parts();
    let body = match timeout(FORM_TIMEOUT, to_bytes(body, LONG_FORM_BYTES_MAX)).await {
        Ok(Ok(body)) => body,
        Ok(Err(_)) => return StatusCode::PAYLOAD_TOO_LARGE.into_response(),
        Err(_) => return StatusCode::REQUEST_TIMEOUT.into_response(),
    };
    if !body.starts_with(KEY_FIELD) {
        return next.run(Request::from_parts(parts, body.into())).await;
    }
    let mut digest = Context::new(&SHA256);
    let session = super::cookie(&parts.headers, super::SESSION_COOKIE).unwrap_or_default();
    digest.update(format!("{}\n{session}\n", parts.uri).as_bytes());
    digest.update(&body);
    let answer = sent.answer_to(digest.finish().as_ref().to_vec());

    // A browser closes its first request at the second click, which would drop the handler.
    let run = tokio::spawn(async move {
        let first = async || {
            let (head, body) = next.run(Request::from_parts(parts, body.into())).await.into_parts();
            Response::from_parts(head, to_bytes(body, usize::MAX).await.unwrap_or_default())
        };
        let response = answer.get_or_init(first).await.clone();
        sent.settle(&answer, response.status());
        response.map(Body::from)
    });
    run.await.unwrap_or_else(|_| StatusCode::INTERNAL_SERVER_ERROR.into_response())
}
