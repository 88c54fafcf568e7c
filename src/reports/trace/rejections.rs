//! Counts rejected recipients before they are written. Attacks cause thousands in a second, so only
//! some of each client are recorded one by one.

use std::borrow::Cow;
use std::collections::HashMap;
use std::net::IpAddr;

use mxfleet_base::smtp::rejections::RejectionKind;
use mxfleet_base::telemetry::delivery_log::Rejection;
use mxfleet_cluster::OwnerId;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::record::cut;
use super::value;

/// Rejections of a client that are recorded with their recipients, in one interval.
const PER_CLIENT_MAX: usize = 8;
/// Clients whose rejections are recorded, in one interval.
const CLIENTS_MAX: usize = 500;
/// Takes the place of the addresses of a session that has ended before the client sent any.
const NOT_SENT: &str = "(unknown)";

/// Rejections with the same client, sender domain, recipient and reason.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RejectionRow {
    /// `None` stands for many clients.
    pub(super) client: Option<IpAddr>,
    /// The sender; only its domain if there were several.
    pub(super) sender: String,
    /// `None` stands for many recipients.
    pub(super) recipient: Option<String>,
    /// The customer who may see it.
    pub(super) owner: Option<OwnerId>,
    /// The name of the check.
    pub(super) reason: Cow<'static, str>,
    /// The last reply.
    pub(super) reply: String,
    pub(super) count: u64,
    pub(super) first_us: u64,
    pub(super) last_us: u64,
}

/// Rejections that are not written yet.
#[derive(Default)]
pub(super) struct Rejections {
    clients: Mutex<HashMap<Option<IpAddr>, Vec<RejectionRow>>>,
}

impl Rejections {
    /// Count a rejected recipient or a failed handshake. Other rejections are in the delivery log
    /// only.
    pub(super) fn record(&self, rejection: &Rejection<'_>, at_us: u64) {
        let is_handshake = rejection.kind == RejectionKind::TLS_HANDSHAKE;
        let addresses = rejection.addresses.or(is_handshake.then_some((NOT_SENT, NOT_SENT)));
        let Some((from, to)) = addresses else { return };

        let mut clients = self.clients.lock();
        let client = Some(rejection.client);
        let client =
            client.filter(|_| clients.len() < CLIENTS_MAX || clients.contains_key(&client));
        let rows = clients.entry(client).or_default();
        let reason = rejection.kind.name;
        let is_same = |row: &&mut RejectionRow| {
            row.reason == reason
                && row.recipient.as_deref().is_none_or(|known| {
                    known == to
                        && row.owner == rejection.owner
                        && domain(&row.sender) == domain(from)
                })
        };
        if let Some(row) = rows.iter_mut().find(is_same) {
            if row.recipient.is_some() && row.sender != from && row.sender.contains('@') {
                domain(from).clone_into(&mut row.sender);
            }
            row.count += 1;
            row.last_us = at_us;
            return;
        }
        // The last place is for all others with the same reason.
        let is_alone = client.is_some() && rows.len() < PER_CLIENT_MAX;
        rows.push(RejectionRow {
            client,
            sender: if is_alone { from.to_owned() } else { String::new() },
            recipient: is_alone.then(|| to.to_owned()),
            owner: rejection.owner.filter(|_| is_alone),
            reason: reason.into(),
            reply: if is_alone { cut(rejection.reply).to_owned() } else { String::new() },
            count: 1,
            first_us: at_us,
            last_us: at_us,
        });
    }

    /// Whether there is nothing to write.
    pub(super) fn is_empty(&self) -> bool {
        self.clients.lock().is_empty()
    }

    /// Take all rejections since the last call.
    pub(super) fn take(&self) -> Vec<RejectionRow> {
        let clients = std::mem::take(&mut *self.clients.lock());
        let stored = |row: RejectionRow| RejectionRow {
            sender: match row.sender.contains('@') {
                true => value::stored_address(&row.sender).into_owned(),
                false => value::stored_domain(&row.sender).into_owned(),
            },
            recipient: row.recipient.map(|to| value::stored_address(&to).into_owned()),
            ..row
        };
        clients.into_values().flatten().map(stored).collect()
    }
}

/// The domain of a sender, which may be a domain already.
fn domain(sender: &str) -> &str {
    sender.rsplit_once('@').map_or(sender, |(_, domain)| domain)
}
