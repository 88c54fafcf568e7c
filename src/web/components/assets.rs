//! The style sheet, script and logo that pages load.

use std::sync::LazyLock;

use axum::Router;
use axum::http::header;
use axum::routing::{MethodRouter, get};
use bytes::Bytes;
use mxfleet_base::config::LogoFile;

const STYLE: &str = concat!(
    include_str!("style/base.css"),
    include_str!("style/components.css"),
    include_str!("style/site.css"),
);
const SCRIPT: &str = include_str!("page.js");
const ICON: &str = "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 16 16\">\
    <rect width=\"16\" height=\"16\" rx=\"3\" fill=\"#1f5fae\"/>\
    <path d=\"M3 5h10v7H3zl5 4 5-4\" fill=\"none\" stroke=\"#fff\"/></svg>";

/// A checksum of the style sheet and script. It is part of their URLs, so that browsers do not use
/// outdated cached files.
pub(super) static VERSION: LazyLock<u32> =
    LazyLock::new(|| crc32fast::hash([STYLE, SCRIPT].concat().as_bytes()));

/// The picture in the header of each page, which is also its icon.
#[derive(Clone)]
pub struct Logo {
    media_type: &'static str,
    bytes: Bytes,
}

impl Default for Logo {
    fn default() -> Self {
        Self { media_type: "image/svg+xml", bytes: ICON.into() }
    }
}

impl Logo {
    /// Reads the operator's own logo, if there is one. A logo that cannot be read must not stop the
    /// mail, so ours takes its place.
    pub fn load(file: Option<&LogoFile>) -> Self {
        let Some(LogoFile { path, media_type }) = file else { return Self::default() };
        let read = std::fs::read(path).map(|bytes| Self { media_type, bytes: bytes.into() });
        read.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read pages.logo_file {}", path.display());
            Self::default()
        })
    }
}

/// Returns the routes that serve the style sheet, the script and the logo.
pub(crate) fn assets<S: Clone + Send + Sync + 'static>(logo: Logo) -> Router<S> {
    Router::new()
        .route("/style.css", static_file("text/css; charset=utf-8", STYLE.into()))
        .route("/page.js", static_file("text/javascript; charset=utf-8", SCRIPT.into()))
        .route("/logo", static_file(logo.media_type, logo.bytes))
}

fn static_file<S: Clone + Send + Sync + 'static>(
    kind: &'static str,
    content: Bytes,
) -> MethodRouter<S> {
    let headers = [(header::CONTENT_TYPE, kind), (header::CACHE_CONTROL, "public, max-age=3600")];
    get(move || std::future::ready((headers.clone(), content.clone())))
}
