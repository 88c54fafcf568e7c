//! Tests whether a filter works, for the health of the host.
//!
//! A filter may accept connections and still fail on every message, for example without its virus
//! scanner. What it does with a sender's message proves nothing, because the sender may intend
//! that. So the test uses a message of our own, from this host, which greylisting exempts.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::{fmt, io};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use mxfleet_base::share::Party;
use mxfleet_base::smtp::command::Mail;
use mxfleet_base::smtp::{Address, Envelope, date};
use mxfleet_base::system::clock::wall_us;
use mxfleet_state::settings;

use super::Filters;
use super::body::BodyBuilder;
use super::breaker::{FilterCounts, with_timeout};
use super::edit::Changes;
use super::error::FilterError;
use super::milter::{ConnectionInfo, Modifications, Request, Session, SessionInfo, Verdict};
use super::rspamd::{Action, Metadata, Scan};
use super::text::{PieceReader, RereadableText, Text, memory_reader};

/// The queue ID under which the test message appears in the logs of filters.
const SAMPLE_QUEUE_ID: &str = "HEALTHCHECK";
/// The maximum size of the body with which a filter may replace that of the test message.
const BODY_BYTES_MAX: u64 = 64 << 10;

/// A program that checks the text of messages.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Filter {
    /// The filter is the milter at this address.
    Milter(String),
    /// The filter is the Rspamd worker at this URL.
    Rspamd(String),
}

impl fmt::Display for Filter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Milter(address) => write!(f, "the milter {address}"),
            Self::Rspamd(url) => write!(f, "Rspamd at {url}"),
        }
    }
}

/// Why a filter does not work.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FilterFault {
    /// The filter fails its health test, so `filter.on_failure` decides about mail.
    #[error("does not answer: {0}")]
    Down(String),
    /// The filter passes its health test but defers or fails on the test message. All mail that it
    /// does not judge is deferred.
    #[error("answers, but does not accept a harmless message: {0}")]
    Defers(String),
    /// Rspamd judges the test message, but not its virus scanner. `filter.on_failure` decides about
    /// mail.
    #[error("answers, but its virus scanner does not")]
    ScannerDown,
}

struct Sample(Bytes);

impl RereadableText for Sample {
    fn open(&mut self) -> BoxFuture<'_, io::Result<Box<dyn PieceReader>>> {
        Box::pin(async { Ok(memory_reader(self.0.clone())) })
    }
}

impl Filters {
    /// Returns each configured milter and Rspamd, with its message counts so far.
    pub fn counts(&self) -> Vec<(Filter, FilterCounts)> {
        let state = self.view.state();
        let milters = state.settings().get(settings::filter::MILTERS).into_iter();
        let milters = milters.flat_map(|all| all.split(',')).map(str::trim).map(|address| {
            (Filter::Milter(address.to_owned()), self.milter(address).breaker.tally())
        });
        let rspamd = state.settings().get(settings::filter::RSPAMD);
        let rspamd =
            rspamd.map(|url| (Filter::Rspamd(url.to_owned()), self.rspamd_breaker().tally()));
        milters.chain(rspamd).collect()
    }

    /// Tests whether a filter answers and, if `with_sample` is set, whether it judges a test
    /// message.
    ///
    /// # Errors
    ///
    /// Returns [`FilterFault::Down`] if the filter does not answer, and [`FilterFault::Defers`] if
    /// it defers the test message, fails on it or times out. A rejection of the test message is no
    /// error.
    pub fn check_health<'a>(
        &'a self,
        filter: &'a Filter,
        with_sample: bool,
    ) -> BoxFuture<'a, Result<(), FilterFault>> {
        Box::pin(async move {
            // Allow as much time as at RCPT, because a slow filter still works.
            let wait = super::command_timeout(&self.view.state());
            let greeted = match filter {
                Filter::Milter(address) => with_timeout(wait, self.milter(address).test()).await,
                Filter::Rspamd(url) => with_timeout(wait, self.rspamd.test(url)).await,
            };
            greeted.map_err(|error| FilterFault::Down(error.to_string()))?;
            if !with_sample {
                return Ok(());
            }
            match with_timeout(wait, Box::pin(self.send_sample(filter))).await {
                Ok(fault) => fault.map_or(Ok(()), Err),
                Err(error) => Err(FilterFault::Defers(error.to_string())),
            }
        })
    }

    /// Sends the test message to `filter`. Returns what is wrong with its answer, if anything.
    async fn send_sample(&self, filter: &Filter) -> Result<Option<FilterFault>, FilterError> {
        let (hostname, now_us) = (&*self.hostname, wall_us());
        let address = Address::parse(&format!("postmaster@{hostname}"), true)
            .map_err(|error| FilterError::invalid(error.to_string()))?;
        // Scanners skip plain text, and remember what they have seen.
        let sample = format!(
            "From: <{address}>\r\nTo: <{address}>\r\nDate: {}\r\n\
             Message-ID: <{now_us}.health@{hostname}>\r\nSubject: Health check\r\n\
             MIME-Version: 1.0\r\nContent-Type: application/octet-stream\r\n\
             Content-Disposition: attachment; filename=\"health-check\"\r\n\r\n\
             This message of {now_us} tests the filter, and is not delivered.\r\n",
            date(now_us)
        );
        // Filters do not see the first field, which is normally our Received field.
        let sample = format!("Received: by {hostname}\r\n{sample}");
        let (bytes, mut sample) = (sample.len() as u64, Sample(sample.into()));
        let text = &mut Text::read(&mut sample, bytes).await.map_err(FilterError::Text)?;
        let mut envelope = Envelope::for_generated([&address], hostname, now_us, true, false);
        (envelope.mail_from, envelope.origin.ip) =
            (Some(address), Some(Ipv4Addr::LOCALHOST.into()));
        match filter {
            Filter::Milter(milter) => self.ask_milter(milter, &envelope, text).await,
            Filter::Rspamd(url) => {
                let about = Metadata {
                    hostname,
                    client_name: None,
                    id: SAMPLE_QUEUE_ID,
                    envelope: &envelope,
                };
                let report = self.rspamd.check(url, about, text, &mut self.sample_body()).await?;
                let words = report.text.unwrap_or_else(|| "soft reject".to_owned());
                Ok(match (report.action, report.scan) {
                    (Action::Defer, _) => Some(FilterFault::Defers(words)),
                    (_, Scan::Failed) => Some(FilterFault::ScannerDown),
                    _ => None,
                })
            }
        }
    }

    fn sample_body(&self) -> BodyBuilder {
        BodyBuilder::new(self.body_memory.portion(Party::Notifications), BODY_BYTES_MAX)
    }

    async fn ask_milter(
        &self,
        address: &str,
        envelope: &Envelope,
        text: &mut Text<'_>,
    ) -> Result<Option<FilterFault>, FilterError> {
        let local = SocketAddr::from((Ipv4Addr::LOCALHOST, 25));
        let opening = &SessionInfo {
            hostname: Arc::clone(&self.hostname),
            link: ConnectionInfo { client: local, server: local, tls: None },
            client_name: Some("localhost".to_owned()),
            helo: self.hostname.to_string(),
            mail: Mail { from: envelope.mail_from.clone(), parameters: Default::default() },
        };
        let ending = &mut Modifications { changes: Changes::default(), body: self.sample_body() };
        let (state, recipients) = (&*self.view.state(), &envelope.recipients);
        let request = Request { state, opening, id: SAMPLE_QUEUE_ID, recipients, text, ending };
        Ok(match Session::new(self.milter(address)).check_sample(request).await? {
            Verdict::Refuse(reply) if reply.is_transient() => {
                Some(FilterFault::Defers(reply.to_string()))
            }
            Verdict::Refuse(_) | Verdict::Accept => None,
        })
    }
}
