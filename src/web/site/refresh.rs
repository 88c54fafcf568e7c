//! Caches the most requested public documents. Each is rendered once per snapshot of the fleet's
//! status, for all visitors.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use axum::body::Bytes;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use crc32fast::hash;
use mxfleet_admin::backend::{Backend, CopyStatus, Member};
use mxfleet_base::system::clock::wall_time;
use mxfleet_util::Ticks;

use super::board::{Snapshot, StatusBoard};
use super::{api, badge, delivery, feed, home};
use crate::components::HTML;

/// How often a new snapshot of the fleet's status is taken.
const SNAPSHOT_EVERY: Duration = Duration::from_secs(2);
/// The number of snapshots between two queries to all hosts about their copies of mail.
const SNAPSHOTS_PER_COPY_QUERY: usize = 5;
/// The `Cache-Control` value that limits how long browsers and caches may keep a document.
const MAX_AGE: &str = "public, max-age=5";

/// A rendered response body, with its content type and ETag.
#[derive(Clone)]
pub(super) struct Document {
    kind: &'static str,
    text: Bytes,
    tag: String,
}

impl Document {
    fn new(kind: &'static str, text: String) -> Self {
        let tag = format!("\"{:08x}-{:x}\"", hash(text.as_bytes()), text.len());
        Self { kind, text: text.into(), tag }
    }

    /// Returns the document, or 304 Not Modified if the request's `If-None-Match` header has its
    /// ETag.
    pub(super) fn answer(&self, asked: &HeaderMap) -> Response {
        let cached = asked.get(header::IF_NONE_MATCH).and_then(|tags| tags.to_str().ok());
        let headers = [(header::ETAG, self.tag.as_str()), (header::CACHE_CONTROL, MAX_AGE)];
        if cached.is_some_and(|tags| tags.split(',').any(|tag| tag.trim() == self.tag)) {
            return (StatusCode::NOT_MODIFIED, headers).into_response();
        }
        (headers, [(header::CONTENT_TYPE, self.kind)], self.text.clone()).into_response()
    }
}

/// The public documents that were rendered from one snapshot of the fleet's status.
pub(super) struct Documents {
    pub(super) board: StatusBoard,
    pub(super) home: Document,
    pub(super) feed: Document,
    pub(super) json: Document,
    pub(super) badge: Document,
    pub(super) delivery: Document,
    pub(super) delivery_json: Document,
    pub(super) delivery_text: Document,
}

/// Documents that are rendered when the first visitor asks for one. Most snapshots have no visitor.
pub(super) type LazyDocuments = LazyLock<Documents, Box<dyn FnOnce() -> Documents + Send>>;

impl Documents {
    fn on_demand(snapshot: Snapshot) -> Arc<LazyDocuments> {
        Arc::new(LazyLock::new(Box::new(|| Self::render(snapshot))))
    }

    fn render(snapshot: Snapshot) -> Self {
        let board = StatusBoard::new(snapshot);
        let hosts = board.snapshot.state.delivery_hosts(board.snapshot.now);
        Self {
            home: Document::new(HTML, home::render(&board).into_string()),
            feed: Document::new("application/atom+xml; charset=utf-8", feed::render(&board)),
            json: Document::new("application/json", api::render(&board)),
            badge: Document::new("image/svg+xml; charset=utf-8", badge::render(&board)),
            delivery: Document::new(HTML, delivery::render(&board, &hosts).into_string()),
            delivery_json: Document::new("application/json", serde_json::json!(hosts).to_string()),
            delivery_text: Document::new(
                "text/plain; charset=utf-8",
                delivery::render_text(&hosts),
            ),
            board,
        }
    }
}

/// Keeps the latest public documents. Serving them needs no quorum, and a visitor never waits for
/// another host.
#[derive(Clone)]
pub(super) struct Renderer {
    backend: Backend,
    last: Arc<ArcSwap<LazyDocuments>>,
}

impl Renderer {
    /// Creates the renderer. Its documents list no hosts until the first refresh.
    pub(super) fn new(backend: Backend) -> Self {
        let first = snapshot(&backend, Vec::new(), CopyStatus::default());
        Self { backend, last: Arc::new(ArcSwap::new(Documents::on_demand(first))) }
    }

    pub(super) fn latest(&self) -> Arc<LazyDocuments> {
        self.last.load_full()
    }

    pub(super) async fn run(self) {
        let mut pause = Ticks::new(SNAPSHOT_EVERY);
        let mut copies = CopyStatus::default();
        for round in (0..SNAPSHOTS_PER_COPY_QUERY).cycle() {
            if !pause.tick().await {
                break;
            }
            let members = self.backend.members().await;
            let next = snapshot(&self.backend, members.clone(), copies.clone());
            self.last.store(Documents::on_demand(next));
            if round == 0 {
                copies = self.backend.copy_status(&members).await;
            }
        }
    }
}

fn snapshot(backend: &Backend, members: Vec<Member>, copies: CopyStatus) -> Snapshot {
    Snapshot {
        state: backend.view(),
        members,
        health: backend.health(),
        copies,
        from: backend.node().to_owned(),
        agreed_ago: backend.state_age(),
        now: wall_time(),
    }
}
