//! The buttons with which operators retry, hold and release a queued message.

use axum::Router;
use axum::extract::Path;
use axum::response::Redirect;
use axum::routing::post;
use mxfleet_admin::protocol::{ApiError, Changed};
use mxfleet_admin::queue::{FromHosts, QueueCall, QueueChanged, Selection};

use super::Console;
use super::session::Session;
use crate::components::{Flash, percent_encode};
use crate::shared::{PageResult, Visit as _, results};

/// What an action has done, and what to say if there was nothing to do.
const HELD: (&str, &str) =
    ("The message is on hold until you release it.", "The message was on hold already.");
const RELEASED: (&str, &str) =
    ("The message is no longer on hold.", "The message was not on hold.");
const UNCONFIRMED: &str = "The host with its copy does not know this yet";

pub(super) fn router() -> Router<Console> {
    Router::new().route("/mail/{id}/{action}", post(change_message).get(redirect_to_message))
}

/// Handles `POST /mail/ID/ACTION`: retries, holds or releases the message.
async fn change_message(
    session: Session,
    Path((id, action)): Path<(String, String)>,
) -> PageResult {
    let selection = Selection { ids: vec![id.clone()], ..Selection::default() };
    let (call, texts) = match action.as_str() {
        "retry" => (QueueCall::Retry(selection), None),
        "hold" => (QueueCall::Hold(selection), Some(HELD)),
        "release" => (QueueCall::Release(selection), Some(RELEASED)),
        _ => return Err(session.failed_read(&ApiError::not_found("There is no such action."))),
    };
    let done: FromHosts<QueueChanged> = session.call(session.queue_call(call)).await?;
    let flash = texts.map_or_else(
        || results::retried(&done),
        |(text, not_needed)| {
            let changed = Changed { changed: done.result.changed, warning: None };
            let unconfirmed = (done.result.unconfirmed > 0).then_some(UNCONFIRMED);
            Flash::of(&changed, text, not_needed).warn(unconfirmed)
        },
    );
    Ok(flash.redirect(&format!("/mail/{}", percent_encode(&id))))
}

/// Redirects a GET of the form's URL to the message's page, because a restarted browser repeats a
/// submitted form as a GET.
async fn redirect_to_message(Path((id, _)): Path<(String, String)>) -> Redirect {
    Redirect::to(&format!("/mail/{}", percent_encode(&id)))
}
