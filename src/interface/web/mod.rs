//! What the console, the customer pages and the status page are made of.

mod form;
mod layout;
pub(crate) mod mail;
pub(crate) mod when;

use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use maud::html;

pub(crate) use form::fields;
pub(crate) use layout::{Level, Shell, class, mark, paragraphs, query_value, time};

const STYLE: &str = include_str!("style.css");
/// The version avoids an outdated style in browser caches.
const STYLE_PATH: &str = concat!("/style.css?v=", env!("CARGO_PKG_VERSION"));

pub(crate) async fn style() -> Response {
    let headers = [
        (header::CONTENT_TYPE, "text/css; charset=utf-8"),
        (header::CACHE_CONTROL, "public, max-age=86400"),
    ];
    (headers, STYLE).into_response()
}

pub(crate) async fn icon() -> Response {
    let picture = html! {
        svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 16 16" {
            rect width="16" height="16" rx="3" fill="#1f5fae" {}
            path d="M3 5h10v7H3zl5 4 5-4" fill="none" stroke="#fff" {}
        }
    };
    let headers = [
        (header::CONTENT_TYPE, "image/svg+xml; charset=utf-8"),
        (header::CACHE_CONTROL, "public, max-age=86400"),
    ];
    (headers, picture.into_string()).into_response()
}
