//! What all SMTP sessions of a node share: the hostname, the limits, the banner and EHLO replies,
//! and the memory budgets for envelopes and headers.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use mxfleet_base::config::Limits;
use mxfleet_base::smtp::{GREETING, Recipient};

/// The memory that each envelope may use outside the shared budget. If the budget is used up,
/// ordinary mail still passes, and only long lists of recipients are deferred.
const ENVELOPE_BYTES_FREE: usize = 4 * 1024;
/// One envelope may use the remaining shared memory divided by this number, so that clients
/// together cannot use up all of it.
const ENVELOPE_SHARE_DIVISOR: usize = 256;
/// The memory that each header may use outside the shared budget. Hardly any genuine header is
/// larger.
const HEADER_BYTES_FREE: usize = 64 * 1024;

/// The hostname, banner, limits and memory budgets that all SMTP sessions of a node share.
#[derive(Debug)]
pub struct ServerIdentity {
    hostname: String,
    limits: Arc<Limits>,
    banner: String,
    /// Memory of all open envelopes beyond [`ENVELOPE_BYTES_FREE`] each.
    envelopes_bytes: AtomicUsize,
    /// Memory of all headers beyond [`HEADER_BYTES_FREE`] each.
    headers_bytes: AtomicUsize,
}

/// Memory of one open envelope, released on drop.
#[derive(Debug)]
pub(super) struct EnvelopeMemory {
    server: Arc<ServerIdentity>,
    /// The total length of the envelope's recipient addresses.
    text_bytes: usize,
    bytes: usize,
}

impl EnvelopeMemory {
    pub(super) fn new(server: &Arc<ServerIdentity>) -> Self {
        Self { server: Arc::clone(server), text_bytes: 0, bytes: 0 }
    }

    /// Returns whether the memory limits allow another recipient with an address of `text_bytes`.
    pub(super) fn has_room(&self, text_bytes: usize) -> bool {
        let limits = &self.server.limits;
        let total = budgeted_bytes(self.bytes + recipient_memory(text_bytes));
        let all = self.server.envelopes_bytes.load(Ordering::Relaxed);
        let part = limits.all_envelopes_bytes_max.saturating_sub(all) / ENVELOPE_SHARE_DIVISOR;
        self.text_bytes + text_bytes <= limits.envelope_bytes_max && total <= part
    }

    /// Counts the memory of a new recipient with an address of `text_bytes`.
    pub(super) fn grow(&mut self, text_bytes: usize) {
        let before = budgeted_bytes(self.bytes);
        self.text_bytes += text_bytes;
        self.bytes += recipient_memory(text_bytes);
        let grown = budgeted_bytes(self.bytes) - before;
        self.server.envelopes_bytes.fetch_add(grown, Ordering::Relaxed);
    }
}

impl Drop for EnvelopeMemory {
    fn drop(&mut self) {
        self.server.envelopes_bytes.fetch_sub(budgeted_bytes(self.bytes), Ordering::Relaxed);
    }
}

/// Counts the memory of one message's header, which is held until the message's checks end.
/// Dropping the value releases the count.
#[derive(Debug)]
pub(super) struct HeaderMemory {
    server: Arc<ServerIdentity>,
    bytes: usize,
}

impl HeaderMemory {
    pub(super) fn new(server: &Arc<ServerIdentity>) -> Self {
        Self { server: Arc::clone(server), bytes: 0 }
    }

    /// Counts `bytes` more of the header. Returns `false` and counts nothing if
    /// `all_headers_bytes_max` would be exceeded.
    pub(super) fn grow(&mut self, bytes: usize) -> bool {
        let grown = (self.bytes + bytes).saturating_sub(self.bytes.max(HEADER_BYTES_FREE));
        let most = self.server.limits.all_headers_bytes_max;
        let add = |all: usize| Some(all + grown).filter(|all| *all <= most);
        let (all, relaxed) = (&self.server.headers_bytes, Ordering::Relaxed);
        let fits = grown == 0 || all.fetch_update(relaxed, relaxed, add).is_ok();
        self.bytes += if fits { bytes } else { 0 };
        fits
    }
}

impl Drop for HeaderMemory {
    fn drop(&mut self) {
        let counted = self.bytes.saturating_sub(HEADER_BYTES_FREE);
        self.server.headers_bytes.fetch_sub(counted, Ordering::Relaxed);
    }
}

/// Returns the memory used by a recipient with an address of `text_bytes`.
fn recipient_memory(text_bytes: usize) -> usize {
    size_of::<Recipient>() + text_bytes
}

/// Returns the part of an envelope's memory that counts against the shared budget.
fn budgeted_bytes(bytes: usize) -> usize {
    bytes.saturating_sub(ENVELOPE_BYTES_FREE)
}

impl ServerIdentity {
    /// Creates the shared state of a server that greets clients as `hostname`.
    pub fn new(hostname: &str, limits: Arc<Limits>) -> Self {
        Self {
            banner: format!("220 {hostname} {GREETING}\r\n"),
            hostname: hostname.to_owned(),
            limits,
            envelopes_bytes: AtomicUsize::new(0),
            headers_bytes: AtomicUsize::new(0),
        }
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
