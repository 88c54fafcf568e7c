//! Asks Rspamd about a message, with the HTTP protocol of its normal worker (`/checkv2`).

mod report;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::channel::{Channel, Sender};
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use hyper::header::CONTENT_LENGTH;
use hyper::http::request::Builder;
use hyper::{Request, Response, StatusCode};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;

pub(super) use self::report::{Action, Report, read};
use mxfleet_base::config::Limits;
use mxfleet_base::share::{Party, Pool, Resource};
use mxfleet_base::smtp::Envelope;
use mxfleet_base::smtp::dots::Unstuffer;

use super::entry::Reader;
use super::error::FilterError;
use super::field::Field;
use super::text::{PieceReader, Text};

/// The number of pieces of message text that may be buffered on their way to Rspamd.
const BUFFERED_PIECES: usize = 2;
/// The size up to which short parts of the text are joined into one write.
const JOINED_BYTES: usize = 64 * 1024;
/// The maximum size of Rspamd's JSON answer for one message. An answer with many matching rules has
/// about 10 KB.
const ANSWER_BYTES_MAX: usize = 1024 * 1024;

/// An HTTP client for Rspamd that reuses its connections.
pub(super) struct Rspamd {
    client: Client<HttpConnector, Channel<Bytes>>,
    checks: Pool,
}

/// The metadata that is sent to Rspamd with the text of a message.
#[derive(Debug, Clone, Copy)]
pub(super) struct Metadata<'a> {
    /// The name of this host, sent as `MTA-Name`.
    pub(super) hostname: &'a str,
    /// The name of the client, according to DNS.
    pub(super) client_name: Option<&'a str>,
    /// The message's queue ID, sent as `Queue-Id`.
    pub(super) id: &'a str,
    pub(super) envelope: &'a Envelope,
}

impl Rspamd {
    pub(super) fn new(limits: &Limits) -> Self {
        let mut connector = HttpConnector::new();
        // The request and its body are separate packets. With Nagle's algorithm, a small message
        // could wait for 40 ms.
        connector.set_nodelay(true);
        let checks = Pool::new(Resource::FilterCalls, limits.rspamd_checks_max);
        Self { client: Client::builder(TokioExecutor::new()).build(connector), checks }
    }

    /// Checks that the Rspamd worker at `url` answers a ping.
    pub(super) async fn test(&self, url: &str) -> Result<(), FilterError> {
        let (_, body) = Channel::new(1);
        self.ask(Request::get(format!("{url}/ping")).header(CONTENT_LENGTH, 0), body).await?;
        Ok(())
    }

    /// Sends a message to the Rspamd worker at `url`, and returns its report.
    pub(super) async fn check(
        &self,
        url: &str,
        about: Metadata<'_>,
        text: &mut Text<'_>,
    ) -> Result<Report, FilterError> {
        let _turn = self.checks.take(Party::of_origin(about.envelope)).await;
        let fields = text.header.seen_by(Reader::Rspamd).map(Field::unstuffed);
        let header = fields.chain([text.separator()]).collect::<Vec<_>>().concat();
        let bytes = header.len() as u64 + text.body_bytes;
        let body = text.body().await.map_err(FilterError::Text)?;
        let (sender, channel) = Channel::new(BUFFERED_PIECES);
        let response = self.ask(request(url, about).header(CONTENT_LENGTH, bytes), channel);
        let (sent, response) = tokio::join!(send(header.into(), body, sender), response);
        sent.map_err(FilterError::Text)?;
        let answer = Limited::new(response?.into_body(), ANSWER_BYTES_MAX).collect().await;
        read(&answer.map_err(|error| FilterError::invalid(error.to_string()))?.to_bytes())
    }

    fn ask(
        &self,
        request: Builder,
        body: Channel<Bytes>,
    ) -> BoxFuture<'_, Result<Response<Incoming>, FilterError>> {
        Box::pin(async move {
            let request = request.body(body).map_err(|error| connection_error(&error))?;
            let response =
                self.client.request(request).await.map_err(|error| connection_error(&error))?;
            match response.status() {
                StatusCode::OK => Ok(response),
                status => Err(FilterError::Status(status)),
            }
        })
    }
}

/// Builds a connection error from the root cause of `error`, such as `Connection refused`. The
/// outer errors only name the HTTP client.
fn connection_error(error: &dyn std::error::Error) -> FilterError {
    let mut cause = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    FilterError::Connection(format!("no connection: {cause}"))
}

/// Builds the `/checkv2` request. A value that is invalid in an HTTP header fails the request, so
/// that no message is checked with incomplete metadata.
fn request(url: &str, Metadata { hostname, client_name, id, envelope }: Metadata<'_>) -> Builder {
    let origin = &envelope.origin;
    let (ip, tls) = (origin.ip.map(|ip| ip.to_string()), origin.tls.as_deref());
    let values = [
        ("MTA-Name", Some(hostname)),
        ("Queue-Id", Some(id)),
        ("IP", ip.as_deref()),
        ("Helo", Some(origin.helo.as_str())),
        ("Hostname", client_name),
        ("From", envelope.mail_from.as_ref().map(|from| from.as_str())),
        ("TLS-Version", tls),
        ("TLS-Cipher", tls),
    ];
    let recipients = envelope.recipients.iter().map(|to| ("Rcpt", Some(to.address.as_str())));
    let values = values.into_iter().chain(recipients);
    let values = values.filter_map(|(name, value)| Some((name, value?.as_bytes())));
    let request = Request::post(format!("{url}/checkv2"));
    values.fold(request, |request, (name, value)| request.header(name, value))
}

/// Streams the text to Rspamd without dot-stuffing. A request that has ended early is no error
/// here, because its own result decides.
async fn send(
    header: Bytes,
    mut body: Box<dyn PieceReader>,
    mut sender: Sender<Bytes>,
) -> std::io::Result<()> {
    if sender.send_data(header).await.is_err() {
        return Ok(());
    }
    let mut dots = Unstuffer::default();
    while let Some(piece) = body.next().await? {
        let mut rest = &piece[..];
        while let Some(mut part) = dots.next(&mut rest).map(|part| piece.slice_ref(part)) {
            // Parts are joined so that each line that begins with a dot does not cost a write.
            if !rest.is_empty() {
                let mut joined = part.to_vec();
                while joined.len() < JOINED_BYTES
                    && let Some(more) = dots.next(&mut rest)
                {
                    joined.extend_from_slice(more);
                }
                part = joined.into();
            }
            if sender.send_data(part).await.is_err() {
                return Ok(());
            }
        }
    }
    Ok(())
}
