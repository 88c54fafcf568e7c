//! What all SMTP sessions of a node share: the hostname, the limits, the banner and EHLO replies,
//! and the memory budgets for envelopes and headers.

use std::net::IpAddr;
use std::sync::Arc;

use mxfleet_base::config::Limits;
use mxfleet_base::share::{Party, Pool, Portion, Resource};
use mxfleet_base::smtp::GREETING;

/// The memory that each envelope may use outside the shared budget. If the budget is used up,
/// ordinary mail still passes, and only long lists of recipients are deferred.
const ENVELOPE_BYTES_FREE: usize = 4 * 1024;
/// The memory that each header may use outside the shared budget. Hardly any genuine header is
/// larger.
const HEADER_BYTES_FREE: usize = 64 * 1024;

/// The hostname, banner, limits and memory budgets that all SMTP sessions of a node share.
#[derive(Debug)]
pub struct ServerIdentity {
    hostname: String,
    limits: Arc<Limits>,
    banner: String,
    envelopes: Pool,
    headers: Pool,
}

/// The memory of one envelope or header, which is charged to the client's network until it is
/// dropped.
#[derive(Debug)]
pub(super) struct Memory {
    portion: Portion,
    free_bytes: usize,
}

impl Memory {
    /// Returns whether the envelope or header may have `bytes` in all, and reserves them if so.
    pub(super) fn reserve(&mut self, bytes: usize) -> bool {
        self.portion.grow_to(bytes.saturating_sub(self.free_bytes) as u64)
    }
}

impl ServerIdentity {
    /// Creates the shared state of a server that greets clients as `hostname`.
    pub fn new(hostname: &str, limits: Arc<Limits>) -> Self {
        Self {
            banner: format!("220 {hostname} {GREETING}\r\n"),
            hostname: hostname.to_owned(),
            envelopes: Pool::new(Resource::EnvelopeMemory, limits.all_envelopes_bytes_max),
            headers: Pool::new(Resource::HeaderMemory, limits.all_headers_bytes_max),
            limits,
        }
    }

    pub(super) fn envelope_memory(&self, client: IpAddr) -> Memory {
        let portion = self.envelopes.portion(Party::of_client(client));
        Memory { portion, free_bytes: ENVELOPE_BYTES_FREE }
    }

    pub(super) fn header_memory(&self, client: IpAddr) -> Memory {
        let portion = self.headers.portion(Party::of_client(client));
        Memory { portion, free_bytes: HEADER_BYTES_FREE }
    }

    /// Returns the name in the banner, in the EHLO reply and in Received fields.
    pub fn hostname(&self) -> &str {
        &self.hostname
    }

    /// Returns the node's configured limits.
    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    pub(super) fn banner(&self) -> &str {
        &self.banner
    }

    /// Builds the reply to EHLO or HELO. `offers_tls` must be false once TLS is active (RFC 3207
    /// section 4.2).
    pub(super) fn hello_reply(&self, extended: bool, offers_tls: bool, bytes_max: u64) -> String {
        let Self { hostname, limits, .. } = self;
        if !extended {
            return format!("250 {hostname}\r\n");
        }
        let starttls = if offers_tls { "250-STARTTLS\r\n" } else { "" };
        // LIMITS (RFC 9422) lets clients avoid rejections.
        format!(
            "250-{hostname}\r\n250-PIPELINING\r\n250-SIZE {bytes_max}\r\n250-8BITMIME\r\n\
             250-SMTPUTF8\r\n250-ENHANCEDSTATUSCODES\r\n250-DSN\r\n250-CHUNKING\r\n250-ETRN\r\n\
             {starttls}250 LIMITS RCPTMAX={} MAILMAX={}\r\n",
            limits.recipients_max, limits.session_messages_max,
        )
    }
}
