//! Filters mail before it is accepted: rules about senders and clients, DNS lists and milters at
//! RCPT, and DMARC, milters and Rspamd at the end of the text. All rejections happen during the
//! SMTP session, so this relay never has to bounce filtered mail.
//!
//! Mail that a filter cannot check is deferred, as in Postfix. While a filter fails its health
//! test, a domain can have its mail accepted and marked instead.

mod authors;
mod body;
mod breaker;
mod chain;
mod dmarc;
mod dns_lists;
mod edit;
mod entry;
mod envelope;
mod error;
mod field;
pub mod fuzzing;
mod header;
mod milter;
mod quarantine;
mod reachable;
mod rspamd;
mod rules;
mod sample;
mod screening;
mod senders;
#[cfg(test)]
mod tests;
mod text;

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use breaker::Breaker;
pub use breaker::FilterCounts;
pub use chain::ArrivedMessage;
use dns_lists::DnsLists;
pub use milter::ConnectionInfo;
use milter::{Milter, Session};
use mxfleet_base::authentication::Authenticator;
use mxfleet_base::config::Limits;
use mxfleet_base::resolver::Dns;
use mxfleet_base::share::{Pool, Resource};
use mxfleet_base::smtp::{Enhanced, Recipient, Reply};
use mxfleet_state::settings::FilterKind;
use mxfleet_state::{State, StateView, settings};
use parking_lot::Mutex;
pub(crate) use quarantine::{excerpt, has_quarantine};
use rspamd::Rspamd;
pub use sample::{Filter, FilterFault};
pub use screening::Screening;
pub use senders::blocked_by_rules;
pub use text::{PieceReader, RereadableText, memory_reader};

/// The maximum length of the text in one line of a filter's reply to the client. With its codes,
/// the line must fit into 512 bytes (RFC 5321 section 4.5.3.1.5).
const REPLY_BYTES_MAX: usize = 400;

/// The maximum wait for a filter's answer to anything but the message text. The value equals
/// `milter_command_timeout` in Postfix.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);

/// The mail filters of a node. Clones share their state.
#[derive(Clone)]
pub struct Filters {
    view: Arc<dyn StateView>,
    authenticator: Authenticator,
    dns: Dns,
    dns_lists: DnsLists,
    rspamd: Arc<Rspamd>,
    /// The name of this host, as it is reported to milters and Rspamd.
    hostname: Arc<str>,
    /// The circuit breaker for Rspamd, created on first use.
    rspamd_breaker: Arc<OnceLock<Breaker>>,
    /// The milters that have been used so far, by address.
    milters: Arc<Mutex<HashMap<String, Arc<Milter>>>>,
    /// The memory for replacement bodies from filters, in bytes.
    body_memory: Pool,
    limits: Arc<Limits>,
}

/// A filter's decision to reject or defer mail.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// The SMTP reply to the client: 5xx to reject, or 4xx to defer.
    pub reply: Reply,
    /// The filter that refused the mail.
    pub check: FilterKind,
}

impl Filters {
    /// Creates the filters, which query DNS lists with `dns`, and look up senders with
    /// `authenticator`.
    pub fn new(
        view: impl StateView,
        dns: Dns,
        authenticator: Authenticator,
        hostname: &str,
        limits: Arc<Limits>,
    ) -> Self {
        Self {
            view: Arc::new(view),
            authenticator,
            dns_lists: DnsLists::new(dns.clone()),
            dns,
            rspamd: Arc::new(Rspamd::new(&limits)),
            hostname: hostname.into(),
            rspamd_breaker: Arc::default(),
            milters: Arc::default(),
            body_memory: Pool::new(Resource::FilterMemory, limits.filter_body_bytes_max),
            limits,
        }
    }

    /// Returns whether any configured filter reads the text of messages.
    pub fn checks_text(&self) -> bool {
        self.view.state().filters().text
    }

    /// Returns why the DNS lists regard `client` as a source of spam, or `None` if they do not.
    async fn check_dns_lists(&self, state: &State, client: IpAddr) -> Option<String> {
        let lists = state.settings().get(settings::filter::DNS_LISTS);
        // The address is unspecified when an operator tests a recipient without naming a client.
        if lists.is_empty() || client.is_unspecified() {
            return None;
        }
        let threshold = state.settings().get(settings::filter::DNS_THRESHOLD);
        self.dns_lists.check(client, &lists, threshold).await
    }

    /// Looks up the hostname of a client in DNS.
    async fn client_name(&self, client: IpAddr) -> Option<String> {
        self.authenticator.client_name(client).await
    }

    fn rspamd_breaker(&self) -> &Breaker {
        self.rspamd_breaker.get_or_init(|| Breaker::new(FilterKind::Rspamd.to_string()))
    }

    /// Creates a session for each milter in `addresses`, the comma-separated value of
    /// `filter.milters`.
    fn milter_sessions(&self, addresses: &str) -> Vec<Session> {
        addresses.split(',').map(|address| Session::new(self.milter(address.trim()))).collect()
    }

    fn milter(&self, address: &str) -> Arc<Milter> {
        let new = || Arc::new(Milter::new(address, &self.limits));
        Arc::clone(self.milters.lock().entry(address.to_owned()).or_insert_with(new))
    }
}

/// Returns how long a filter may take for a recipient, or for a health check.
fn command_timeout(state: &State) -> Duration {
    state.settings().get(settings::filter::TIMEOUT).min(COMMAND_TIMEOUT)
}

/// Returns whether a recipient belongs to a customer's domain. Only such recipients are filtered.
fn is_customer_recipient(state: &State, to: &Recipient) -> bool {
    state.domains().get(to.domain_or_wildcard()).is_some()
}

/// Returns whether a message to these recipients may be rejected because of its author. Mail to
/// postmasters is exempt, so that rejected senders can ask for help (RFC 5321 section 4.5.1).
fn may_reject_author(state: &State, recipients: &[Recipient]) -> bool {
    recipients.iter().any(|to| is_customer_recipient(state, to) && !to.address.is_postmaster())
}

/// Logs that the text of message `id` cannot be read for `check`, and returns a temporary refusal.
fn unreadable(id: &str, check: FilterKind, error: &std::io::Error) -> Refusal {
    tracing::warn!("cannot read the message {id} for filters: {error}");
    let why = "the message could not be stored, try again later";
    Refusal { reply: Reply::new(451, Enhanced(4, 3, 0), why), check }
}

/// Truncates a filter's text so that it fits into one line of an SMTP reply.
fn reply_text(text: &str) -> String {
    text[..text.floor_char_boundary(REPLY_BYTES_MAX)].to_owned()
}
