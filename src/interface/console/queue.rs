//! Queued mail by destination.

use axum::Router;
use axum::extract::Request;
use axum::response::{IntoResponse as _, Redirect};
use axum::routing::get;
use maud::html;
use serde::Deserialize;

use super::session::Session;
use super::{Console, Shown, page};
use crate::delivery::queue::DestinationState;
use crate::interface::admin::call::Call;
use crate::interface::admin::queue::{
    FromHosts, QueueCall, QueueChanged, QueuesCall, QueuesSummary, Selection,
};
use crate::interface::web::when::age;
use crate::interface::web::{Level, mark};

/// Destinations that are shown, those with the most mail.
const SHOWN_MAX: usize = 100;

pub(super) fn router() -> Router<Console> {
    Router::new().route("/queue", get(show).post(retry))
}

/// `GET /queue`
async fn show(session: Session) -> Shown {
    let call = Call::Queues(QueuesCall { host: None, call: QueueCall::Summary });
    let FromHosts { result: queue, problems }: FromHosts<QueuesSummary> =
        session.call(call).await?;
    let waiting = queue.destinations.iter().filter(|found| found.row.messages > 0);
    let content = html! {
        h1 { "Queue" }
        p {
            (queue.messages) " messages"
            @if let Some(seconds) = queue.oldest_seconds { ", the oldest for " (age(seconds)) }
            @if queue.held > 0 { "; operators hold " (queue.held) }
            "."
        }
        @if queue.without_copy > 0 {
            p {
                (mark(Level::Reduced)) " " (queue.without_copy)
                " messages have no copy on another host. They would be lost with their host."
            }
        }
        @for problem in &problems { p .aside { (mark(Level::Reduced)) " " (problem) } }
        ul .findings {
            @for found in waiting.take(SHOWN_MAX) {
                @let row = &found.row;
                li {
                    @let is_ok = row.state == DestinationState::Ok;
                    (mark(if is_ok { Level::Good } else { Level::Issue }))
                    strong { (row.domain) }
                    span {
                        (row.messages) " on " (found.host)
                        @if let Some(seconds) = row.oldest_seconds { " for " (age(seconds)) }
                    }
                    span .detail {
                        @if let Some(reply) = row.error.as_ref().or(row.last_reply.as_ref()) {
                            (reply)
                        }
                    }
                    form .inline action="/queue" method="post" {
                        button .quiet name="domain" value=(row.domain)
                            aria-label={ "Deliver mail to " (row.domain) " now" } { "Deliver now" }
                    }
                }
            }
        }
    };
    Ok(page(&session, "Queue", "/queue", &content))
}

#[derive(Deserialize)]
struct Retried {
    domain: String,
}

/// `POST /queue`
async fn retry(session: Session, request: Request) -> Shown {
    let Retried { domain } = session.fields(request).await?;
    let selection = Selection { domain: Some(domain), ..Selection::default() };
    let call = Call::Queues(QueuesCall { host: None, call: QueueCall::Retry(selection) });
    session.call::<FromHosts<QueueChanged>>(call).await?;
    Ok(Redirect::to("/queue").into_response())
}
