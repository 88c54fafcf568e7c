//! Collects rejected recipients before they are written. Attacks cause thousands in a second, so
//! only some of each client and customer are recorded one by one, and the others are counted.

use std::borrow::Cow;
use std::collections::HashMap;
use std::net::IpAddr;

use mxfleet_base::smtp::{Recipient, RejectionKind};
use mxfleet_base::telemetry::delivery_log::Rejection;
use mxfleet_state::OwnerId;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::junk::{JunkShares, Share};
use super::record::truncate_reply;
use super::value;

/// The maximum number of detailed rejection rows for one client and customer between two writes.
const PER_CLIENT_MAX: usize = 8;
/// The maximum number of client and customer pairs with detailed rejections between two writes,
/// which need about 30 MiB.
const CLIENTS_MAX: usize = 50_000;
/// The placeholder for the sender and the recipient's local part in rejections that were only
/// counted.
pub(super) const ANY: &str = "*";
/// The space that a message to one recipient and its result take in the trace, measured in rejections.
const RECORDS_PER_MESSAGE: u64 = 3;
/// The reason shown for guessed recipients that were accepted, failed later, and were only counted.
const GUESS_REASON: &str =
    "unknown recipients that were accepted, and that their server has rejected";
/// The placeholder for the sender and recipient of a session that ended before the client sent any.
const UNKNOWN_ADDRESS: &str = "(unknown)";

/// Rejections with the same client, sender domain, recipient and reason.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RejectionRow {
    /// The client's IP address, or `None` if the row sums up many clients.
    pub(super) client: Option<IpAddr>,
    /// The sender's address, or only the domain if there were several senders, or [`ANY`] if the
    /// rejections were only counted.
    pub(super) sender: String,
    /// The recipient's address. Rejections that were only counted have [`ANY`] at the configured
    /// domain, or `None` if they concern no such domain.
    pub(super) recipient: Option<String>,
    /// The customer who may see these rejections.
    pub(super) owner: Option<OwnerId>,
    /// The name of the check that caused the rejections.
    pub(super) reason: Cow<'static, str>,
    /// The SMTP reply of the first rejection; empty if the rejections were only counted.
    pub(super) reply: String,
    pub(super) count: u64,
    pub(super) first_us: u64,
    pub(super) last_us: u64,
}

/// The rejections that have not been written to the trace yet.
pub(super) struct Rejections(Mutex<Pending>);

struct Pending {
    shares: JunkShares,
    rows: HashMap<(Option<IpAddr>, Option<OwnerId>), Vec<RejectionRow>>,
}

impl Pending {
    /// Counts a rejection without its sender and recipient.
    fn count(
        &mut self,
        client: Option<IpAddr>,
        domain: Option<(&str, OwnerId)>,
        reason: &'static str,
        at_us: u64,
    ) {
        let (name, owner) = domain.unzip();
        let rows = self.rows.entry((client, owner)).or_default();
        let is_same = |row: &&mut RejectionRow| {
            row.sender == ANY
                && row.reason == reason
                && row.recipient.as_deref().map(self::domain) == name
        };
        match rows.iter_mut().find(is_same) {
            Some(row) => (row.count, row.last_us) = (row.count + 1, at_us),
            None => rows.push(RejectionRow {
                client,
                sender: ANY.to_owned(),
                recipient: name.map(|name| format!("{ANY}@{name}")),
                owner,
                reason: reason.into(),
                reply: String::new(),
                count: 1,
                first_us: at_us,
                last_us: at_us,
            }),
        }
    }
}

/// Returns the sender and recipient to record for a rejected recipient or a failed TLS handshake.
/// Other rejections give `None`: a message has a record of its own, and the rest appear only in the
/// delivery log.
fn addresses<'a>(rejection: &Rejection<'a>) -> Option<(&'a str, &'a str)> {
    let is_handshake = rejection.kind == RejectionKind::TLS_HANDSHAKE;
    let addresses = rejection.addresses.filter(|_| rejection.id.is_none());
    addresses.or(is_handshake.then_some((UNKNOWN_ADDRESS, UNKNOWN_ADDRESS)))
}

impl Rejections {
    /// Creates the buffer of rejections for a trace whose size limit is `bytes_max`.
    pub(super) fn new(bytes_max: u64) -> Self {
        Self(Mutex::new(Pending { shares: JunkShares::new(bytes_max), rows: HashMap::new() }))
    }

    /// Records a rejection with its details, or only counts it if there are too many.
    pub(super) fn record(&self, rejection: &Rejection<'_>, at_us: u64) {
        let Some((from, to)) = addresses(rejection) else { return };
        let (reason, pending) = (rejection.kind.name, &mut *self.0.lock());
        let (client, owner) = (Some(rejection.client), rejection.domain.map(|(_, owner)| owner));
        let has_room = pending.rows.len() < CLIENTS_MAX
            && pending.shares.has_room(Share::Recipients(owner), at_us);
        if !has_room {
            return pending.count(None, rejection.domain, reason, at_us);
        }
        let rows = pending.rows.entry((client, owner)).or_default();
        let is_same = |row: &&mut RejectionRow| {
            row.reason == reason
                && row.recipient.as_deref() == Some(to)
                && domain(&row.sender) == domain(from)
        };
        if let Some(row) = rows.iter_mut().find(is_same) {
            if row.sender != from && row.sender.contains('@') {
                domain(from).clone_into(&mut row.sender);
            }
            return (row.count, row.last_us) = (row.count + 1, at_us);
        }
        if rows.len() >= PER_CLIENT_MAX {
            return pending.count(client, rejection.domain, reason, at_us);
        }
        pending.shares.take(Share::Recipients(owner), 1, at_us);
        rows.push(RejectionRow {
            client,
            sender: from.to_owned(),
            recipient: Some(to.to_owned()),
            owner,
            reason: reason.into(),
            reply: truncate_reply(rejection.reply),
            count: 1,
            first_us: at_us,
            last_us: at_us,
        });
    }

    /// Counts a rejection without its details.
    pub(super) fn count(&self, rejection: &Rejection<'_>, at_us: u64) {
        if addresses(rejection).is_some() {
            self.0.lock().count(None, rejection.domain, rejection.kind.name, at_us);
        }
    }

    /// Returns whether `to` is an unknown recipient whose customer has used up its share of junk.
    /// Such a recipient is recorded only with its first result, and not at all if its mailbox does
    /// not exist.
    pub(super) fn is_beyond_share(&self, to: &Recipient, at_us: u64) -> bool {
        to.is_unknown && !self.0.lock().shares.has_room(Share::Recipients(to.owner), at_us)
    }

    /// Returns whether the "no such user" failure of `to` should be recorded in full. If the share
    /// of junk is used up, the failure is counted here instead.
    pub(super) fn admit_unknown_user_failure(&self, to: &Recipient, at_us: u64) -> bool {
        let mut pending = self.0.lock();
        let is_kept = !to.is_unknown
            || pending.shares.take(Share::Recipients(to.owner), RECORDS_PER_MESSAGE, at_us);
        if !is_kept {
            pending.count(
                None,
                to.owner.map(|owner| (to.domain_or_wildcard(), owner)),
                GUESS_REASON,
                at_us,
            );
        }
        is_kept
    }

    /// Returns whether a message that was rejected after its text should be recorded in full. If no
    /// customer among the `recipients` has room for it, it is counted here instead.
    pub(super) fn admit_message(
        &self,
        recipients: &[Recipient],
        reason: &'static str,
        at_us: u64,
    ) -> bool {
        let (mut pending, records) = (self.0.lock(), RECORDS_PER_MESSAGE * recipients.len() as u64);
        let mut shares = recipients.iter().map(|to| Share::Messages(to.owner));
        let is_kept = shares.any(|share| pending.shares.take(share, records, at_us));
        for to in recipients.iter().filter(|_| !is_kept) {
            let domain = to.owner.map(|owner| (to.domain_or_wildcard(), owner));
            pending.count(None, domain, reason, at_us);
        }
        is_kept
    }

    /// Returns whether no rejections are waiting to be written.
    pub(super) fn is_empty(&self) -> bool {
        self.0.lock().rows.is_empty()
    }

    /// Removes and returns all pending rejections, with their addresses normalized for storage.
    pub(super) fn take(&self) -> Vec<RejectionRow> {
        let rows = std::mem::take(&mut self.0.lock().rows);
        let stored = |row: RejectionRow| RejectionRow {
            sender: match row.sender.contains('@') {
                true => value::stored_address(&row.sender).into_owned(),
                false => value::stored_domain(&row.sender).into_owned(),
            },
            recipient: row.recipient.map(|to| value::stored_address(&to).into_owned()),
            ..row
        };
        rows.into_values().flatten().map(stored).collect()
    }
}

/// Returns the domain of `sender`, which is an address or already a domain.
fn domain(sender: &str) -> &str {
    sender.rsplit_once('@').map_or(sender, |(_, domain)| domain)
}
