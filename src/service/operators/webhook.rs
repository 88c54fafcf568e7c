//! Sends alerts to the operators' webhook. Its URL may contain a secret: it is read from a file for
//! each request and never appears in errors, logs or metrics.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::{Request, StatusCode, Uri};
use mxfleet_base::system::{http_client, text_file};
use mxfleet_delivery::client::{self, ClientError, Roots};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// The time limit for a webhook request, from connecting until the response status arrives.
const TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum length of the URL.
const URL_BYTES_MAX: u64 = 4096;

/// An HTTP client that posts alerts to the operators' webhook.
#[derive(Clone)]
pub struct Webhook {
    url_file: Arc<Path>,
    tls: Arc<ClientConfig>,
}

/// Why a webhook cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum WebhookError {
    /// The URL file cannot be read, or holds no usable URL.
    #[error("webhook URL in {}: {why}", path.display())]
    Address {
        /// The file that should hold the webhook's URL.
        path: PathBuf,
        /// What is wrong with the file or the URL. The text never quotes the URL.
        why: String,
    },
    /// TLS cannot be set up with the trusted root certificates.
    #[error(transparent)]
    Tls(#[from] ClientError),
}

/// Why the webhook did not accept an alert. The messages never include the URL.
#[derive(Debug, thiserror::Error)]
pub enum PostError {
    /// The webhook's URL cannot be read from its file.
    #[error(transparent)]
    Address(#[from] WebhookError),
    /// The connection or the TLS handshake failed.
    #[error("the webhook cannot be reached: {0}")]
    Unreached(std::io::ErrorKind),
    /// The response is not HTTP.
    #[error("the webhook does not speak HTTP")]
    Http,
    /// The webhook did not respond within the time limit.
    #[error("the webhook did not respond within {} s", TIMEOUT.as_secs())]
    Late,
    /// The webhook responded with a status other than 2xx.
    #[error("the webhook responded with {0}")]
    Refused(StatusCode),
}

/// The parts of the webhook's URL.
struct WebhookUrl {
    host: String,
    port: u16,
    is_https: bool,
    path: String,
}

impl Webhook {
    /// Creates a client for the webhook whose URL is the first line of `url_file`.
    ///
    /// # Errors
    ///
    /// Fails if TLS cannot be set up with `roots`, the file cannot be read, or its first line is
    /// not an HTTP or HTTPS URL without a user name.
    pub fn open(url_file: &Path, roots: &Roots) -> Result<Self, WebhookError> {
        let webhook = Self { url_file: url_file.into(), tls: client::verifying_tls_config(roots)? };
        webhook.read_url()?;
        Ok(webhook)
    }

    /// Posts `json` to the webhook, and returns the 2xx status of the response.
    ///
    /// # Errors
    ///
    /// Returns `Refused` for any other status. The other variants mean that the URL file is
    /// unusable or that no HTTP response arrived in time; the webhook may still have received the
    /// request.
    pub async fn post(&self, json: Vec<u8>) -> Result<StatusCode, PostError> {
        let this = self.clone();
        let read = tokio::task::spawn_blocking(move || this.read_url());
        let place = read.await.map_err(|_| PostError::Unreached(std::io::ErrorKind::Other))??;
        let asked = tokio::time::timeout(TIMEOUT, self.send_request(&place, json));
        match asked.await.map_err(|_| PostError::Late)?? {
            status if status.is_success() => Ok(status),
            status => Err(PostError::Refused(status)),
        }
    }

    async fn send_request(
        &self,
        place: &WebhookUrl,
        json: Vec<u8>,
    ) -> Result<StatusCode, PostError> {
        let host = place.host.trim_matches(['[', ']']);
        let stream = TcpStream::connect((host, place.port)).await.map_err(connection_error)?;
        let request = Request::post(&place.path)
            .header("host", format!("{}:{}", place.host, place.port))
            .header("content-type", "application/json")
            .header("connection", "close")
            .body(Full::new(Bytes::from(json)))
            .map_err(|_| PostError::Http)?;
        let sent = if place.is_https {
            let unfit = |_| PostError::Unreached(std::io::ErrorKind::InvalidInput);
            let name = ServerName::try_from(host.to_owned()).map_err(unfit)?;
            let connector = TlsConnector::from(Arc::clone(&self.tls));
            let stream = connector.connect(name, stream).await.map_err(connection_error)?;
            http_client::send(stream, request).await
        } else {
            http_client::send(stream, request).await
        };
        sent.map(|(response, _)| response.status()).map_err(|_| PostError::Http)
    }

    fn read_url(&self) -> Result<WebhookUrl, WebhookError> {
        let bad = |why: String| WebhookError::Address { path: self.url_file.to_path_buf(), why };
        let file = std::fs::File::open(&self.url_file).map_err(|error| bad(error.to_string()))?;
        let mut bytes = Vec::new();
        std::io::Read::read_to_end(&mut std::io::Read::take(file, URL_BYTES_MAX), &mut bytes)
            .map_err(|error| bad(error.to_string()))?;
        let (text, _) = text_file::decode(&bytes).map_err(|error| bad(error.to_string()))?;
        parse_url(text.lines().next().unwrap_or_default().trim()).map_err(|why| bad(why.to_owned()))
    }
}

/// Converts a connection error, keeping only its kind, because the text of a system or TLS error
/// may reveal the host name.
#[expect(clippy::needless_pass_by_value, reason = "the shape `map_err` wants")]
fn connection_error(error: std::io::Error) -> PostError {
    PostError::Unreached(error.kind())
}

/// Parses a webhook URL. The error texts never quote the URL, which may be secret.
fn parse_url(url: &str) -> Result<WebhookUrl, &'static str> {
    let uri: Uri = url.parse().map_err(|_| "the first line is not a URL")?;
    let is_https = match uri.scheme_str() {
        Some("https") => true,
        Some("http") => false,
        _ => return Err("it must begin with https:// (or http:// in a trusted network)"),
    };
    let authority = uri.authority().ok_or("it has no host")?;
    if authority.as_str().contains('@') {
        return Err("it must not have a user name");
    }
    let path = uri.path_and_query().map_or("/", |path| path.as_str()).to_owned();
    let port = authority.port_u16().unwrap_or(if is_https { 443 } else { 80 });
    Ok(WebhookUrl { host: authority.host().to_owned(), port, is_https, path })
}

impl std::fmt::Debug for Webhook {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Webhook").field("url_file", &self.url_file).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    fn opened(url: &str) -> Result<(Webhook, tempfile::TempDir), WebhookError> {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("webhook");
        std::fs::write(&file, url).unwrap();
        Ok((Webhook::open(&file, &Roots::unrelated())?, dir))
    }

    #[test]
    fn an_invalid_url_is_reported_without_showing_it() {
        for url in
            ["", "hooks.test/sEcReT", "ftp://x.test/sEcReT", "https://u:sEcReT@x.test/", "/x"]
        {
            let error = opened(url).unwrap_err().to_string();
            assert!(error.starts_with("webhook URL in /"), "{error}");
            assert!(!error.contains("sEcReT"), "{error}");
        }
        let (webhook, _dir) = opened("https://hooks.test/sEcReT\n").unwrap();
        assert!(!format!("{webhook:?}").contains("sEcReT"));
        let at = parse_url("https://[2001:db8::1]/a?b=c").unwrap();
        assert_eq!((&*at.host, at.port, &*at.path), ("[2001:db8::1]", 443, "/a?b=c"));
    }

    #[tokio::test]
    async fn only_2xx_accepts_an_alert_and_no_error_shows_the_url() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let at = listener.local_addr().unwrap();
        let (webhook, _dir) = opened(&format!("http://{at}/sEcReT?x=y")).unwrap();
        for (answer, expected) in [
            ("HTTP/1.1 200 OK\r\n\r\n", "200 OK"),
            ("HTTP/1.1 202 Accepted\r\nContent-Length: 0\r\n\r\n", "202 Accepted"),
            ("HTTP/1.1 503 sEcReT\r\n\r\n", "the webhook responded with 503 Service Unavailable"),
            (
                "HTTP/1.1 301 x\r\nLocation: /y\r\n\r\n",
                "the webhook responded with 301 Moved Permanently",
            ),
            ("220 mail.test ESMTP\r\n", "the webhook does not speak HTTP"),
            ("", "the webhook does not speak HTTP"),
        ] {
            let serve = async {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut request = Vec::new();
                while !request.ends_with(b"{\"a\":1}") {
                    assert!(stream.read_buf(&mut request).await.unwrap() > 0);
                }
                stream.write_all(answer.as_bytes()).await.unwrap();
                String::from_utf8(request).unwrap()
            };
            let (request, posted) = tokio::join!(serve, webhook.post(b"{\"a\":1}".to_vec()));
            assert!(request.starts_with("POST /sEcReT?x=y HTTP/1.1\r\n"), "{request}");
            let result = posted.map_or_else(|error| error.to_string(), |status| status.to_string());
            assert_eq!(result, expected);
        }
        drop(listener);
        let error = webhook.post(Vec::new()).await.unwrap_err().to_string();
        assert!(error.starts_with("the webhook cannot be reached: "), "{error}");
        assert!(!error.contains("sEcReT"));
    }
}
