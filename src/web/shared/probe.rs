//! Streams the results of testing a domain's servers, as each node reports them.

use std::time::Duration;

use axum::body::Body;
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use http_body_util::channel::{Channel, SendError, Sender};
use maud::{Markup, html};
use mxfleet_admin::probe::RunningProbe;
use mxfleet_state::names::NamesView;
use tokio::time::timeout;

use crate::components::side_by_side::{COLUMNS_OPEN_TAG, node_column, summary_banner};
use crate::components::{HTML, card, mx_records};

/// The maximum number of chunks of a streamed page that are buffered for a slow client.
const BUFFERED_CHUNKS_MAX: usize = 4;
/// How long a client may take to read a streamed page.
const STREAM_TIMEOUT: Duration = Duration::from_secs(60);
/// Marks the place of the results in a page. Outside text is escaped, so it cannot contain this.
const RESULTS_MARK: &str = "<!-- results -->";

/// Returns the response that streams the results of `probe`. `around` wraps content in a complete
/// page, and `note` introduces the results.
pub(crate) fn stream(
    probe: RunningProbe,
    names: NamesView<'_>,
    note: &str,
    around: impl FnOnce(&Markup) -> Markup,
) -> Response {
    let page = around(&html! {
        p .aside { (note) }
        @if let Some(check) = &probe.records { (card("MX records", &mx_records::render(names, check))) }
        (maud::PreEscaped(RESULTS_MARK))
    });
    let (sender, body) = Channel::<Bytes>::new(BUFFERED_CHUNKS_MAX);
    // The test also ends, and frees its permit, if the client disconnects or does not read the page
    // in time.
    tokio::spawn(timeout(probe.patience + STREAM_TIMEOUT, write(probe, sender, page.0)));
    let headers = [(header::CONTENT_TYPE, HTML), (header::CACHE_CONTROL, "no-store")];
    (headers, Body::new(body)).into_response()
}

async fn write(
    probe: RunningProbe,
    mut sender: Sender<Bytes>,
    page: String,
) -> Result<(), SendError> {
    let RunningProbe { tool, records, mut reports, permit: _permit, .. } = probe;
    let (before, after) = page.split_once(RESULTS_MARK).unwrap_or((&page, ""));
    sender.send_data(format!("{before}{COLUMNS_OPEN_TAG}").into()).await?;
    let mut received = Vec::new();
    while let Some(one) = reports.receiver.recv().await {
        sender.send_data(node_column(&reports.nodes, &one).into_string().into()).await?;
        received.push(one);
    }
    let conclusion = summary_banner(tool, records.as_ref(), reports.nodes, &received);
    sender.send_data(format!("</div>{}{after}", conclusion.0).into()).await
}
