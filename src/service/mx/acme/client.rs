//! Sends the requests to the ACME server, each with a deadline and on a connection of its own.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::header::{HOST, HeaderValue, RETRY_AFTER};
use hyper::{Request, Response};
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use mxfleet_base::system::http_client;
use parking_lot::Mutex;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

/// The time limit for one request, from the name lookup to the end of the answer. All orders wait
/// for it, because they are placed one after another.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum size of an answer. The largest, a certificate chain, has about 5 KB.
const ANSWER_BYTES_MAX: usize = 1 << 20;
const HTTPS_PORT: u16 = 443;

/// The HTTP client for one order. Clones share their state.
#[derive(Clone)]
pub(super) struct Client {
    tls: Arc<ClientConfig>,
    retry_after: Arc<Mutex<Option<Duration>>>,
}

impl Client {
    pub(super) fn new(tls: Arc<ClientConfig>) -> Self {
        Self { tls, retry_after: Arc::default() }
    }

    /// Returns how long the last answer has asked us to wait (RFC 8555 section 6.6).
    pub(super) fn retry_after(&self) -> Option<Duration> {
        *self.retry_after.lock()
    }

    async fn send(&self, request: Request<BodyWrapper<Bytes>>) -> anyhow::Result<BytesResponse> {
        let (mut head, body) = request.into_parts();
        let url = std::mem::take(&mut head.uri);
        let server = url.authority().filter(|_| url.scheme_str() == Some("https"));
        let server = server.with_context(|| format!("{url} is no HTTPS URL"))?;
        head.uri = url.path_and_query().map_or("/", |path| path.as_str()).parse()?;
        head.headers.insert(HOST, HeaderValue::from_str(server.as_str())?);
        let request = Request::from_parts(head, Full::new(body.collect().await?.to_bytes()));

        let host = server.host().trim_matches(['[', ']']);
        let stream = TcpStream::connect((host, server.port_u16().unwrap_or(HTTPS_PORT))).await?;
        let connector = TlsConnector::from(Arc::clone(&self.tls));
        let stream = connector.connect(ServerName::try_from(host.to_owned())?, stream).await?;
        let (response, _connection) = http_client::send(stream, request).await?;

        let (head, body) = response.into_parts();
        let value = head.headers.get(RETRY_AFTER).and_then(|value| value.to_str().ok());
        *self.retry_after.lock() = value.and_then(|value| delay(value, jiff::Timestamp::now()));
        let body = Limited::new(body, ANSWER_BYTES_MAX).collect().await;
        let body = body.map_err(|error| anyhow::anyhow!(error))?.to_bytes();
        Ok(Response::from_parts(head, Full::new(body)).into())
    }
}

impl HttpClient for Client {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let client = self.clone();
        Box::pin(async move {
            let late = |_| Err(anyhow::anyhow!("no answer within {} s", TIMEOUT.as_secs()));
            let answer = timeout(TIMEOUT, client.send(request)).await.unwrap_or_else(late);
            answer.map_err(|error| Error::Other(format!("{error:#}").into()))
        })
    }
}

/// Parses the value of `Retry-After`: seconds, or a date (RFC 9110 section 10.2.3).
fn delay(value: &str, now: jiff::Timestamp) -> Option<Duration> {
    let date =
        || jiff::fmt::rfc2822::parse(value).ok()?.timestamp().duration_since(now).try_into().ok();
    value.parse().ok().map(Duration::from_secs).or_else(date)
}

#[cfg(test)]
mod tests {
    use mxfleet_delivery::client::{Roots, verifying_tls_config};
    use tokio::net::TcpListener;

    use super::*;

    #[test]
    fn a_server_asks_for_seconds_or_for_a_date() {
        let now = "2027-01-05T10:00:00Z".parse().unwrap();
        for (value, seconds) in [
            ("120", Some(120)),
            ("Tue, 05 Jan 2027 11:00:00 GMT", Some(3600)),
            ("Tue, 05 Jan 2027 09:00:00 GMT", None),
            ("soon", None),
        ] {
            assert_eq!(delay(value, now), seconds.map(Duration::from_secs), "{value}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_to_a_silent_server_ends() {
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("https://{}/dir", silent.local_addr().unwrap());
        let client = Client::new(verifying_tls_config(&Roots::System).unwrap());
        let answer = client.request(Request::get(url).body(BodyWrapper::default()).unwrap()).await;
        assert_eq!(answer.err().unwrap().to_string(), "no answer within 30 s");
    }
}
