//! Forms: their fields, and reading what was submitted.

use std::time::Duration;

use axum::extract::{Form, FromRequest as _, Request};
use axum::http::{HeaderMap, StatusCode};
use http_body_util::Limited;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

/// The size of a form.
const FORM_BYTES_MAX: usize = 4096;
/// How long it may take to arrive.
const FORM_TIMEOUT: Duration = Duration::from_secs(10);
/// The header in which browsers report the origin of a form.
const FETCH_SITE: &str = "sec-fetch-site";

pub(crate) type Refused = (StatusCode, &'static str);

/// Read the fields of a form. An `Err` has the error message.
pub(crate) async fn fields<T: DeserializeOwned>(request: Request) -> Result<T, Refused> {
    if is_from_elsewhere(request.headers()) {
        return Err((StatusCode::FORBIDDEN, "This form was submitted from another site."));
    }
    let request = request.map(|body| axum::body::Body::new(Limited::new(body, FORM_BYTES_MAX)));
    match timeout(FORM_TIMEOUT, Form::<T>::from_request(request, &())).await {
        Ok(Ok(Form(fields))) => Ok(fields),
        Ok(Err(rejection)) => Err(match rejection.status() {
            StatusCode::PAYLOAD_TOO_LARGE => {
                (StatusCode::PAYLOAD_TOO_LARGE, "The form is too long.")
            }
            StatusCode::UNSUPPORTED_MEDIA_TYPE => {
                (StatusCode::UNSUPPORTED_MEDIA_TYPE, "The encoding of the form is not supported.")
            }
            _ => (StatusCode::BAD_REQUEST, "Please fill in the form."),
        }),
        Err(_) => Err((StatusCode::REQUEST_TIMEOUT, "The form took too long to arrive.")),
    }
}

fn is_from_elsewhere(headers: &HeaderMap) -> bool {
    headers.get(FETCH_SITE).is_some_and(|site| site.as_bytes() == b"cross-site")
}
