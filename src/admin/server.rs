//! The HTTP server of the admin API, on a Unix socket that only the node's user can open.

use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::path::Path;
use std::sync::Arc;

use axum::extract::{ConnectInfo, DefaultBodyLimit, State};
use axum::http::header::WWW_AUTHENTICATE;
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::{IntoResponse as _, Response};
use axum::routing::post;
use axum::{Json, Router};
use futures_util::future::BoxFuture;
use mxfleet_util::random_id;
use serde_json::Value;
use tokio::net::UnixListener;
use tokio_util::sync::CancellationToken;

use super::actor::SocketUser;
use super::call::{Call, PostedCall};
use super::protocol::{
    ACTOR_HEADER, ApiError, BODY_BYTES_MAX, CALL_PATH, CallOptions, EXPECTED_VERSION_HEADER,
    REQUEST_ID_HEADER,
};
use super::{Admin, Answer};
use crate::http::until_stopped;

/// Binds the admin socket with mode 0600. A stale socket file from a process that has ended is
/// replaced.
///
/// # Errors
///
/// Returns `AddrInUse` if another node listens on the socket. Also fails if the path exists and is
/// not a socket, or if the socket cannot be replaced, bound or given its mode.
pub fn bind(socket: &Path) -> std::io::Result<UnixListener> {
    if std::os::unix::net::UnixStream::connect(socket).is_ok() {
        return Err(std::io::Error::new(
            std::io::ErrorKind::AddrInUse,
            "another node uses this socket",
        ));
    }
    match std::fs::symlink_metadata(socket) {
        Ok(found) if found.file_type().is_socket() => std::fs::remove_file(socket)?,
        Ok(_) => return Err(std::io::Error::other("the file exists and is not a socket")),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    let listener = UnixListener::bind(socket)?;
    std::fs::set_permissions(socket, std::fs::Permissions::from_mode(0o600))?;
    Ok(listener)
}

/// Serves the admin API on `listener` until `stop` is canceled.
///
/// # Errors
///
/// Passes on an I/O error that ends the HTTP server. A failed call or connection does not end the
/// server.
pub fn serve(
    listener: UnixListener,
    admin: Arc<Admin>,
    stop: CancellationToken,
) -> BoxFuture<'static, std::io::Result<()>> {
    Box::pin(async move {
        let router = Router::new()
            .route(CALL_PATH, post(answer))
            .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
            .with_state(admin);
        let server =
            axum::serve(listener, router.into_make_service_with_connect_info::<SocketUser>());
        until_stopped(server.with_graceful_shutdown(stop.clone().cancelled_owned()), stop).await
    })
}

async fn answer(
    State(admin): State<Arc<Admin>>,
    ConnectInfo(caller): ConnectInfo<SocketUser>,
    headers: HeaderMap,
    Json(PostedCall(call)): Json<PostedCall>,
) -> Response {
    respond(run(&admin, caller, &headers, call).await)
}

async fn run(admin: &Admin, caller: SocketUser, headers: &HeaderMap, call: Call) -> Answer<Value> {
    let id = headers.get(REQUEST_ID_HEADER).and_then(|value| value.to_str().ok());
    let id = id.map(|text| u128::from_str_radix(text, 16)).transpose();
    let id = id.map_err(|_| ApiError::invalid("a request ID is a hexadecimal number"))?;
    let options = options_from_headers(headers, id)?;
    let actor = caller.actor_name(&admin.node, &options.actor);
    options
        .run_with_request_id(actor, |options| async move { admin.answer(call, &options).await })
        .await
}

/// Converts the result of a call into a JSON response with the matching HTTP status.
pub fn respond(answer: Answer<Value>) -> Response {
    let error = match answer {
        Ok(value) => return Json(value).into_response(),
        Err(error) => error,
    };
    let status = error.kind.status();
    let mut response = error.with_retry_after((status, Json(&error)).into_response());
    if status == StatusCode::UNAUTHORIZED {
        // A 401 response must have a `WWW-Authenticate` header (RFC 9110 section 15.5.2).
        response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    }
    response
}

impl CallOptions {
    /// Runs `call` on behalf of `actor`, with a random request ID if the client gave none. A call
    /// that makes several changes derives their IDs from this ID, so the error names this ID for a
    /// retry if the outcome of any change is unknown.
    ///
    /// # Errors
    ///
    /// Returns the error of `call`, with its request ID replaced.
    pub async fn run_with_request_id<F>(
        self,
        actor: String,
        call: impl FnOnce(Self) -> F,
    ) -> Answer<Value>
    where
        F: Future<Output = Answer<Value>>,
    {
        let id = self.request_id.unwrap_or_else(random_id);
        let answer = call(Self { actor, request_id: Some(id), ..self }).await;
        answer.map_err(|error| {
            let request_id = error.request_id.map(|_| format!("{id:032x}"));
            ApiError { request_id, ..error }
        })
    }
}

/// Reads the options of a call from its HTTP headers.
///
/// # Errors
///
/// Returns an `Invalid` error if the `x-expected-version` header is not a whole number.
pub fn options_from_headers(
    headers: &HeaderMap,
    request_id: Option<u128>,
) -> Result<CallOptions, ApiError> {
    let read = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    let expected_version = read(EXPECTED_VERSION_HEADER).map(str::parse);
    Ok(CallOptions {
        is_restricted: false,
        customer: None,
        actor: read(ACTOR_HEADER).unwrap_or_default().to_owned(),
        request_id,
        expected_version: expected_version
            .transpose()
            .map_err(|_| ApiError::invalid("a version is a whole number"))?,
    })
}
