//! The style sheet, script and icon that pages load. These files are compiled into the program.

use std::sync::LazyLock;

use axum::Router;
use axum::http::header;
use axum::routing::{MethodRouter, get};

const STYLE: &str = concat!(
    include_str!("style/base.css"),
    include_str!("style/components.css"),
    include_str!("style/site.css"),
);
const SCRIPT: &str = include_str!("copy.js");
const ICON: &str = "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 16 16\">\
    <rect width=\"16\" height=\"16\" rx=\"3\" fill=\"#1f5fae\"/>\
    <path d=\"M3 5h10v7H3zl5 4 5-4\" fill=\"none\" stroke=\"#fff\"/></svg>";

/// A checksum of the style sheet and script. It is part of their URLs, so that browsers do not use
/// outdated cached files.
pub(super) static VERSION: LazyLock<u32> =
    LazyLock::new(|| crc32fast::hash([STYLE, SCRIPT].concat().as_bytes()));

/// Returns the routes that serve the style sheet, the script and the icon.
pub(crate) fn assets<S: Clone + Send + Sync + 'static>() -> Router<S> {
    Router::new()
        .route("/style.css", static_file("text/css; charset=utf-8", STYLE))
        .route("/copy.js", static_file("text/javascript; charset=utf-8", SCRIPT))
        .route("/icon.svg", static_file("image/svg+xml; charset=utf-8", ICON))
}

fn static_file<S: Clone + Send + Sync + 'static>(
    kind: &'static str,
    content: &'static str,
) -> MethodRouter<S> {
    let headers = [(header::CONTENT_TYPE, kind), (header::CACHE_CONTROL, "public, max-age=86400")];
    get(move || std::future::ready((headers.clone(), content)))
}
