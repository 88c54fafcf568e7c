//! The client of the admin API.

use std::path::PathBuf;

use anyhow::{Context as _, bail};
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Bytes;
use hyper::{Request, StatusCode};
use mxfleet_base::system::http_client;
use serde::de::DeserializeOwned;
use tokio::net::UnixStream;

use super::call::Call;
use super::dispatch::check_answer_type;
use super::protocol::{
    ACTOR_HEADER, ApiError, BODY_BYTES_MAX, CALL_PATH, CallOptions, EXPECTED_VERSION_HEADER,
    REQUEST_ID_HEADER,
};

/// The path of the admin socket of a node that was installed from a package.
const DEFAULT_SOCKET: &str = "/var/lib/mxfleet/admin.sock";

/// A client that sends calls to the admin socket of a node.
#[derive(Debug, Clone)]
pub struct AdminClient {
    socket: PathBuf,
    options: CallOptions,
}

/// Why an admin call failed.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The node refused the call.
    #[error(transparent)]
    Api(#[from] ApiError),
    /// The connection to the admin socket failed.
    #[error("no node answers at {socket}")]
    Connect {
        socket: PathBuf,
        /// The operating system's reason for the failed connection.
        source: std::io::Error,
    },
    /// The connection broke, or the response is not valid for the admin API.
    #[error("cannot read the node's response: {0}")]
    Response(String),
}

impl AdminClient {
    /// Creates a client for `socket`, or by default for the node that is installed on this host.
    ///
    /// # Errors
    ///
    /// Fails if `socket` is `None` and the default socket does not exist.
    pub fn new(socket: Option<PathBuf>, options: CallOptions) -> anyhow::Result<Self> {
        let default = || Some(PathBuf::from(DEFAULT_SOCKET)).filter(|path| path.exists());
        let socket = socket.or_else(default).context(
            "which node? Set --admin or MXFLEET_ADMIN to its admin socket (`mxfleet dev` prints \
             the paths)",
        )?;
        Ok(Self { socket, options })
    }

    /// Sends a call and blocks until the answer arrives.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::call_async`], or if no async runtime can be started.
    pub fn call<T: DeserializeOwned + 'static>(&self, call: &Call) -> anyhow::Result<T> {
        Ok(decode(call, &self.send_blocking(call)?)?)
    }

    /// Sends a call and returns the answer. Unlike [`Self::call`], this works inside an async
    /// runtime.
    ///
    /// # Errors
    ///
    /// Returns [`ClientError::Connect`] if the socket cannot be opened, and [`ClientError::Api`] if
    /// the node reports an error. After [`ClientError::Response`], a change may have been applied.
    pub async fn call_async<T: DeserializeOwned + 'static>(
        &self,
        call: &Call,
    ) -> Result<T, ClientError> {
        decode(call, &self.send(call).await?)
    }

    fn send_blocking(&self, call: &Call) -> anyhow::Result<Bytes> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        Ok(runtime.block_on(self.send(call))?)
    }

    /// Sends a call and returns the raw JSON answer, so that only [`decode`] is compiled for each
    /// answer type.
    fn send<'a>(&'a self, call: &'a Call) -> BoxFuture<'a, Result<Bytes, ClientError>> {
        Box::pin(async move {
            let stream = UnixStream::connect(&self.socket)
                .await
                .map_err(|source| ClientError::Connect { socket: self.socket.clone(), source })?;
            let body = serde_json::to_vec(call).map_err(|e| response_error(&e))?;
            let (status, bytes) = post(stream, body, &self.options)
                .await
                .map_err(|e| response_error(&format!("{e:#}")))?;
            if status.is_success() {
                return Ok(bytes);
            }
            match serde_json::from_slice::<ApiError>(&bytes) {
                Ok(error) => Err(error.into()),
                Err(_) => {
                    Err(response_error(&format!("{status}: {}", String::from_utf8_lossy(&bytes))))
                }
            }
        })
    }
}

fn decode<T: DeserializeOwned + 'static>(call: &Call, answer: &[u8]) -> Result<T, ClientError> {
    check_answer_type::<T>(call);
    serde_json::from_slice(answer).map_err(|e| response_error(&e))
}

async fn post(
    stream: UnixStream,
    body: Vec<u8>,
    options: &CallOptions,
) -> anyhow::Result<(StatusCode, Bytes)> {
    let mut request = Request::post(CALL_PATH)
        .header("host", "mxfleet")
        .header("content-type", "application/json");
    if !options.actor.is_empty() {
        request = request.header(ACTOR_HEADER, &options.actor);
    }
    if let Some(id) = options.request_id {
        request = request.header(REQUEST_ID_HEADER, format!("{id:032x}"));
    }
    if let Some(version) = options.expected_version {
        request = request.header(EXPECTED_VERSION_HEADER, version);
    }
    let request = request.body(Full::new(Bytes::from(body)))?;
    let (response, _connection) = http_client::send(stream, request).await?;
    let status = response.status();
    let body = Limited::new(response.into_body(), BODY_BYTES_MAX).collect().await;
    match body {
        Ok(body) => Ok((status, body.to_bytes())),
        Err(error) => bail!("{error}"),
    }
}

fn response_error(error: &impl ToString) -> ClientError {
    ClientError::Response(error.to_string())
}
