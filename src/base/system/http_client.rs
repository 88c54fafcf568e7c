//! Sends one HTTP/1.1 request on a connection of its own.

use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper::header::{HeaderValue, USER_AGENT};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::task::AbortOnDropHandle;

/// Sends `request` over `stream`, and returns the response with a handle to the connection.
/// Dropping the handle closes the connection, so read the body first. The caller must set a
/// timeout.
///
/// # Errors
///
/// Fails if the connection breaks before the response header arrives, or the response is not valid
/// HTTP. An error status is not a failure.
pub async fn send(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    mut request: Request<Full<Bytes>>,
) -> hyper::Result<(Response<Incoming>, AbortOnDropHandle<hyper::Result<()>>)> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    // The connection needs its own task, because it makes progress only while it is polled. Its
    // errors surface in `send_request`.
    let connection = AbortOnDropHandle::new(tokio::spawn(connection));
    let program = HeaderValue::from_static(concat!("mxfleet/", env!("CARGO_PKG_VERSION")));
    request.headers_mut().insert(USER_AGENT, program);
    Ok((sender.send_request(request).await?, connection))
}
