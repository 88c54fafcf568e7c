//! The buttons with which operators retry, hold and release a queued message.

use axum::Router;
use axum::extract::Path;
use axum::response::{IntoResponse as _, Redirect};
use axum::routing::post;
use mxfleet_admin::protocol::ApiError;
use mxfleet_admin::queue::{FromHosts, QueueCall, QueueChanged, Selection};

use super::Console;
use super::session::Session;
use crate::components::percent_encode;
use crate::shared::{PageResult, Visit as _};

pub(super) fn router() -> Router<Console> {
    Router::new().route("/mail/{id}/{action}", post(change_message).get(redirect_to_message))
}

/// Handles `POST /mail/ID/ACTION`: retries, holds or releases the message.
async fn change_message(
    session: Session,
    Path((id, action)): Path<(String, String)>,
) -> PageResult {
    let selection = Selection { ids: vec![id.clone()], ..Selection::default() };
    let call = match action.as_str() {
        "retry" => QueueCall::Retry(selection),
        "hold" => QueueCall::Hold(selection),
        "release" => QueueCall::Release(selection),
        _ => return Err(session.failed_read(&ApiError::not_found("There is no such action."))),
    };
    session.call::<FromHosts<QueueChanged>>(session.queue_call(call)).await?;
    Ok(redirect_to_message(Path((id, action))).await.into_response())
}

/// Redirects a GET of the form's URL to the message's page, because a restarted browser repeats a
/// submitted form as a GET.
async fn redirect_to_message(Path((id, _)): Path<(String, String)>) -> Redirect {
    Redirect::to(&format!("/mail/{}", percent_encode(&id)))
}
