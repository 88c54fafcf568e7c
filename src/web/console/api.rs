//! The HTTP API, which offers the calls of the admin API to clients with a bearer token.
//!
//! ```text
//! POST /api/v1/customer/add
//! Authorization: Bearer TOKEN
//!
//! {"id": "acme", "contacts": ["ops@acme.test"]}
//! ```

use std::time::Duration;

use axum::body::to_bytes;
use axum::extract::{Path, Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::map_response;
use axum::response::{IntoResponse as _, Response};
use axum::routing::{any, get, post};
use axum::{Json, Router};
use mxfleet_admin::Answer;
use mxfleet_admin::call::{Call, PostedCall};
use mxfleet_admin::credential::{Credential, hash_secret};
use mxfleet_admin::http::Visitor;
use mxfleet_admin::permission::Permission;
use mxfleet_admin::protocol::{ApiError, BODY_BYTES_MAX, ErrorKind, IDEMPOTENCY_KEY};
use mxfleet_admin::server::{options_from_headers, respond};
use ring::digest::{SHA256, digest};
use serde_json::{Map, Value};
use tokio::time::timeout;

use super::{Console, openapi};

/// The maximum size of a request body. Operators who may provision domains have a higher limit,
/// because recipient lists can be long.
const DEFAULT_BODY_BYTES_MAX: usize = 1 << 20;
/// The time limit for receiving a request body.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) fn router() -> Router<Console> {
    Router::new()
        .route("/api/v1/{subject}", post(handle_without_verb))
        .route("/api/v1/{subject}/{verb}", post(handle_with_verb))
        .route_layer(map_response(super::forbid_caching))
        .route(openapi::PATH, get(openapi::describe))
        .method_not_allowed_fallback(|| async {
            unknown_route_response(StatusCode::METHOD_NOT_ALLOWED)
        })
        .route("/api/{*path}", any(|| async { unknown_route_response(StatusCode::NOT_FOUND) }))
}

fn unknown_route_response(status: StatusCode) -> Response {
    let why = format!("send a POST request to a path that {} lists", openapi::PATH);
    (status, Json(ApiError::not_found(why))).into_response()
}

async fn handle_without_verb(
    State(console): State<Console>,
    Path(subject): Path<String>,
    request: Request,
) -> Response {
    respond(answer(&console, &subject, None, request).await)
}

async fn handle_with_verb(
    State(console): State<Console>,
    Path((subject, verb)): Path<(String, String)>,
    request: Request,
) -> Response {
    respond(answer(&console, &subject, Some(verb), request).await)
}

/// Authenticates an API request and runs its call. The token is checked before the body is read, so
/// that unauthenticated clients cannot use up memory.
async fn answer(
    console: &Console,
    subject: &str,
    verb: Option<String>,
    request: Request,
) -> Answer<Value> {
    let (parts, body) = request.into_parts();
    let authorization = parts.headers.get(header::AUTHORIZATION);
    let token = authorization.and_then(|value| value.to_str().ok()?.split_once(' '));
    // The authentication scheme is case-insensitive (RFC 9110 section 11.1).
    let token = token.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
    let (Some((_, token)), Some(&Visitor(client))) = (token, parts.extensions.get::<Visitor>())
    else {
        let why = "the token is missing: send `Authorization: Bearer TOKEN`";
        return Err(ApiError::new(why, ErrorKind::Unauthorized));
    };
    let credential = Credential::Token(hash_secret(token.trim()));
    let caller = &console.backend.caller(credential, client).await?;
    caller.count_request()?;
    let key = parts.headers.get(IDEMPOTENCY_KEY).filter(|key| !key.is_empty());
    let options = options_from_headers(
        &parts.headers,
        key.map(|key| request_id(caller.operator_name(), key.as_bytes())),
    )?;
    let sends_lists =
        caller.identity().customer.is_none() && caller.identity().has(Permission::Provision);
    let bytes_max = if sends_lists { BODY_BYTES_MAX } else { DEFAULT_BODY_BYTES_MAX };
    let body = timeout(BODY_TIMEOUT, to_bytes(body, bytes_max)).await;
    let body = body.map_err(|_| ApiError::invalid("the body took too long to arrive"))?;
    let body = body.map_err(|error| ApiError::invalid(format!("cannot read the body: {error}")))?;
    let call = parse_call(subject, verb, &body)?;
    options.run_with_request_id(caller.actor(), |options| caller.answer(call, options)).await
}

/// Derives a request ID from an idempotency key. A key of 32 hex digits, as an error returns it, is
/// the ID itself. Other keys are hashed with the operator's name, so that the keys of two operators
/// never collide.
fn request_id(operator: &str, key: &[u8]) -> u128 {
    let id = str::from_utf8(key).ok().filter(|text| text.len() == 32);
    id.and_then(|text| u128::from_str_radix(text, 16).ok()).unwrap_or_else(|| {
        let hash = digest(&SHA256, &[operator.as_bytes(), b"\n", key].concat());
        hash.as_ref().iter().take(16).fold(0, |id, byte| (id << 8) | u128::from(*byte))
    })
}

/// Builds an admin call from the `subject` and `verb` of the URL path and the JSON `body`.
pub(super) fn parse_call(
    subject: &str,
    verb: Option<String>,
    body: &[u8],
) -> Result<Call, ApiError> {
    let mut fields: Map<String, Value> = match body.trim_ascii() {
        [] => Map::new(),
        body => serde_json::from_slice(body).map_err(|error| {
            ApiError::invalid(format!("the body is not a JSON object: {error}"))
        })?,
    };
    let path = verb.as_ref().map_or(subject.to_owned(), |verb| format!("{subject}/{verb}"));
    openapi::check_field_names(&path, fields.keys())?;
    openapi::check_types(&path, &fields)?;
    fields.insert("call".to_owned(), openapi::admin_call_name(subject).into());
    if let Some(verb) = verb {
        fields.insert("verb".to_owned(), verb.replace('-', "_").into());
    }
    let posted: Result<PostedCall, _> = serde_json::from_value(Value::Object(fields));
    posted.map(|PostedCall(call)| call).map_err(|error| ApiError::invalid(error.to_string()))
}

#[cfg(test)]
mod tests {
    use mxfleet_admin::customers::CustomerCall;
    use mxfleet_admin::names::{CertificateCall, NameCall};
    use mxfleet_admin::queue::QueueCall;

    use super::*;

    #[test]
    fn a_path_and_a_body_make_a_call() {
        let verb = |verb: &str| Some(verb.to_owned());
        let show = Call::Customer(CustomerCall::Show { id: "acme".to_owned() });
        assert_eq!(parse_call("customer", verb("show"), br#"{"id":"acme"}"#), Ok(show));
        let summary = Call::Queues(QueueCall::Summary(Default::default()).into());
        assert_eq!(parse_call("queue", verb("summary"), b" "), Ok(summary));
        assert!(matches!(parse_call("trace", None, b"{}"), Ok(Call::Trace(_))));
        let list = Call::Name(NameCall::Cert(CertificateCall::List));
        assert_eq!(parse_call("name", verb("cert"), br#"{"list":null}"#), Ok(list));
        let text = br#"{"address":"a@acme.test","reason":"x","until":30}"#;
        let refused = parse_call("blacklist", verb("allow"), text).unwrap_err().error;
        assert_eq!(refused, "until: expected string or null, not integer");
        let typo = r#"{"id":"acme","nmae":"Acme"}"#;
        for (subject, body) in
            [("customer", "[]"), ("nothing", "{}"), ("customer", "{}"), ("customer", typo)]
        {
            assert!(
                parse_call(subject, verb("show"), body.as_bytes()).is_err(),
                "{subject} {body}"
            );
        }
    }
}
