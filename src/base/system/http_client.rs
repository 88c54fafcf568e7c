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

/// The response, whose body can be read until the second value is dropped. That closes the
/// connection. The caller limits the time.
pub async fn send(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    mut request: Request<Full<Bytes>>,
) -> hyper::Result<(Response<Incoming>, AbortOnDropHandle<hyper::Result<()>>)> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    // The connection makes progress only while it is polled. The request returns its errors.
    let connection = AbortOnDropHandle::new(tokio::spawn(connection));
    let program = HeaderValue::from_static(concat!("mxfleet/", env!("CARGO_PKG_VERSION")));
    request.headers_mut().insert(USER_AGENT, program);
    Ok((sender.send_request(request).await?, connection))
}
