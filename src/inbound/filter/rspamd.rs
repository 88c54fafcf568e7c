//! Asks Rspamd about a message, with the HTTP protocol of its normal worker (`/checkv2`).

mod report;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::BodyExt as _;
use http_body_util::channel::{Channel, Sender};
use hyper::body::Incoming;
use hyper::header::CONTENT_LENGTH;
use hyper::http::request::Builder;
use hyper::{Request, Response, StatusCode};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;

pub(super) use self::report::{Action, Report, Scan, read};
use mxfleet_base::config::Limits;
use mxfleet_base::share::{Party, Pool, Resource};
use mxfleet_base::smtp::dots::Unstuffer;
use mxfleet_base::smtp::{Envelope, Recipient};

use super::body::BodyBuilder;
use super::error::FilterError;
use super::field::Field;
use super::text::{PieceReader, Text};

/// The number of pieces of message text that may be buffered on their way to Rspamd.
const BUFFERED_PIECES: usize = 2;
/// The size up to which short parts of the text are joined into one write.
const JOINED_BYTES: usize = 64 * 1024;
/// The maximum size of Rspamd's JSON answer for one message. An answer with many matching rules has
/// about 10 KB, but it also lists up to 10,240 hosts and addresses that the text names.
const ANSWER_BYTES_MAX: usize = 8 << 20;
/// What we ask of Rspamd: a new body as its milter would get it, the groups of the symbols, and
/// all checks. Otherwise a high score can skip the virus scan, and a rule may then lift the score.
const FLAGS: &str = "milter,body_block,groups,pass_all";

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

    /// Sends a message to the Rspamd worker at `url`, and returns its report. If Rspamd replaces
    /// the body, `new_body` receives it.
    pub(super) async fn check(
        &self,
        url: &str,
        about: Metadata<'_>,
        text: &mut Text<'_>,
        new_body: &mut BodyBuilder,
    ) -> Result<Report, FilterError> {
        let _turn = self.checks.take(Party::of_origin(about.envelope)).await;
        let fields = text.header.seen().map(Field::unstuffed);
        let header = fields.chain([text.separator()]).collect::<Vec<_>>().concat();
        let bytes = header.len() as u64 + text.body_bytes;
        let body = text.body().await.map_err(FilterError::Text)?;
        let (sender, channel) = Channel::new(BUFFERED_PIECES);
        let response = self.ask(request(url, about).header(CONTENT_LENGTH, bytes), channel);
        let (sent, response) = tokio::join!(send(header.into(), body, sender), response);
        sent.map_err(FilterError::Text)?;
        read(&receive(response?, new_body).await?)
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
    // An address that Rspamd cannot parse costs 8 points here. Its own milter leaves it out.
    let from = match &envelope.mail_from {
        Some(from) => from.is_strict().then(|| from.as_str()),
        None => Some("<>"),
    };
    let recipients = envelope.recipients.iter().map(Recipient::given_address);
    let recipients = recipients.map(|to| ("Rcpt", to.is_strict().then(|| to.as_str())));
    let values = [
        ("Flags", Some(FLAGS)),
        ("MTA-Name", Some(hostname)),
        ("Queue-Id", Some(id)),
        ("IP", ip.as_deref()),
        ("Helo", Some(origin.helo.as_str())),
        ("Hostname", client_name),
        ("From", from),
        ("TLS-Version", tls),
        ("TLS-Cipher", tls),
    ];
    let values = values.into_iter().chain(recipients);
    let values = values.filter_map(|(name, value)| Some((name, value?.as_bytes())));
    let request = Request::post(format!("{url}/checkv2"));
    values.fold(request, |request, (name, value)| request.header(name, value))
}

/// Returns the JSON of an answer. What follows it from `Message-Offset` on is a new body.
async fn receive(
    response: Response<Incoming>,
    new_body: &mut BodyBuilder,
) -> Result<Vec<u8>, FilterError> {
    let offset = response.headers().get("Message-Offset").map(|value| {
        let offset = value.to_str().ok().and_then(|value| value.parse::<usize>().ok());
        offset.ok_or_else(|| FilterError::invalid("its Message-Offset is no number"))
    });
    let (offset, mut frames, mut json) = (offset.transpose()?, response.into_body(), Vec::new());
    while new_body.check_size().is_ok()
        && let Some(frame) = frames.frame().await
    {
        let data = frame.map_err(|error| connection_error(&error))?.into_data().unwrap_or_default();
        let missing = offset.map_or(usize::MAX, |offset| offset - json.len());
        let (more_json, body) = data.split_at(missing.min(data.len()));
        json.extend_from_slice(more_json);
        if json.len() > ANSWER_BYTES_MAX {
            return Err(FilterError::invalid(format!("it has over {ANSWER_BYTES_MAX} bytes")));
        }
        if offset == Some(json.len()) {
            new_body.push(body)?;
        }
    }
    Ok(json)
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
