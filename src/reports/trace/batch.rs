//! Groups the trace events of less than a second by message. Most messages are delivered within
//! that time, so their rows are written only once.
//!
//! Trace logs store these types as JSON, and other hosts read them.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use mxfleet_base::smtp::{Address, Enhanced, Envelope, Recipient};
use mxfleet_spool::EntryId;
use mxfleet_state::OwnerId;
use serde::{Deserialize, Serialize};

use super::record::{Notification, TraceStatus};
use super::rejections::RejectionRow;
use super::{days, findings, value};

/// The trace event for a message that was accepted here or transferred from another host.
pub(super) struct Accepted {
    pub(super) id: EntryId,
    pub(super) envelope: Arc<Envelope>,
    pub(super) bytes: u64,
    /// For a transferred message, the last result of each recipient on the previous host.
    pub(super) earlier: Vec<AttemptResult>,
}

/// The trace event for the result of a delivery attempt.
pub(super) struct Attempted {
    pub(super) id: EntryId,
    pub(super) envelope: Arc<Envelope>,
    pub(super) result: AttemptResult,
}

/// The result of an attempt for one recipient.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct AttemptResult {
    /// The position of the recipient in the envelope.
    pub(super) recipient: u32,
    pub(super) at_us: u64,
    pub(super) outcome: TraceStatus,
    /// The status code and the kind of failure, as packed by [`value::result_code`].
    pub(super) code: i64,
    /// The server and the encryption of the connection, as packed by [`value::encode_server`].
    pub(super) server: Option<String>,
    pub(super) reply: String,
    /// If this result stands for several attempts, the time of the first attempt and their number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) repeated: Option<(u64, u64)>,
}

/// The trace event for a DSN about one recipient that was sent or suppressed.
#[derive(Serialize, Deserialize)]
pub(super) struct Notified {
    /// The key of the message in the trace, usually its queue ID (see [`days::key`]).
    pub(super) id: EntryId,
    /// The recipient's address, normalized by `stored_address`.
    pub(super) to: String,
    pub(super) dsn: Enhanced,
    pub(super) notification: Notification,
}

/// The parts of an envelope that the trace keeps. Addresses are normalized by `stored_address`.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Head {
    pub(super) from: String,
    /// The address in the From field, unless it is the sender's.
    pub(super) author: Option<String>,
    pub(super) author_name: Option<String>,
    pub(super) client: Option<IpAddr>,
    pub(super) helo: Option<String>,
    pub(super) tls: Option<String>,
    pub(super) message_id: Option<String>,
    /// The header fields that the relay added to the message, and what its filters have found.
    pub(super) fields: Option<String>,
    pub(super) to: Vec<To>,
}

/// A recipient of a message, as the trace stores it.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct To {
    pub(super) address: String,
    /// The address that the client gave, if it is in an alias domain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) original: Option<String>,
    /// The wildcard domain under which the recipient was accepted, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) wildcard: Option<String>,
    /// The customer who may see this recipient in the trace. Generated mail has none.
    pub(super) owner: Option<OwnerId>,
}

impl Head {
    fn of(envelope: &Envelope) -> Self {
        let Envelope { mail_from, recipients, origin, .. } = envelope;
        let stored = |address: &str| value::stored_address(address).into_owned();
        let mail_from = mail_from.as_ref().map_or("", Address::as_str);
        let (name, author) = value::split_from_field(origin.from.as_deref().unwrap_or_default());
        let to = |to: &Recipient| To {
            address: stored(to.address.as_str()),
            original: to.original.as_ref().map(|given| stored(given.as_str())),
            owner: to.owner.filter(|_| !envelope.is_generated()),
            wildcard: to.wildcard.as_deref().map(str::to_owned),
        };
        Self {
            from: stored(mail_from),
            author: author.filter(|author| !author.eq_ignore_ascii_case(mail_from)).map(stored),
            author_name: name.map(str::to_owned),
            client: origin.ip,
            helo: origin.ip.map(|_| origin.helo.clone()),
            tls: origin.tls.clone(),
            message_id: origin.message_id.clone(),
            fields: Some(findings::encode(envelope)).filter(|fields| !fields.is_empty()),
            to: recipients.iter().map(to).collect(),
        }
    }
}

/// The new trace events of one message: its acceptance, its delivery results, or both.
#[derive(Serialize, Deserialize)]
pub(super) struct Change {
    /// The key of the message in the trace, usually its queue ID (see [`days::key`]).
    pub(super) id: EntryId,
    /// The queue ID, if it differs from the key in `id`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) queue_id: Option<EntryId>,
    pub(super) head: Head,
    /// The size of the message in bytes, if this change includes its acceptance.
    pub(super) accepted: Option<u64>,
    /// The last results from the host that had the message before.
    pub(super) earlier: Vec<AttemptResult>,
    pub(super) results: Vec<AttemptResult>,
}

impl Change {
    pub(super) fn new(id: EntryId, envelope: &Envelope) -> Self {
        let (key, head) = (days::key(id, envelope), Head::of(envelope));
        let queue_id = Some(id).filter(|id| *id != key);
        Self { id: key, queue_id, head, accepted: None, earlier: Vec::new(), results: Vec::new() }
    }
}

/// The trace events that are collected between two commits.
#[derive(Default)]
pub(super) struct Batch {
    pub(super) changes: HashMap<EntryId, Change>,
    pub(super) notified: Vec<Notified>,
}

impl Batch {
    pub(super) fn accepted(&mut self, accepted: Accepted) {
        let Accepted { id, envelope, bytes, earlier } = accepted;
        let change = self.change(id, &envelope);
        change.accepted = Some(bytes);
        change.earlier.extend(earlier);
    }

    pub(super) fn rejected(&mut self, rejected: Accepted) {
        let change = self.change(rejected.id, &rejected.envelope);
        (change.accepted, change.results) = (Some(rejected.bytes), rejected.earlier);
    }

    pub(super) fn attempted(&mut self, attempted: Attempted) {
        let Attempted { id, envelope, result } = attempted;
        self.change(id, &envelope).results.push(result);
    }

    /// Adds results that this host has kept as a witness for another host.
    pub(super) fn witnessed(&mut self, mut change: Change) {
        let results = std::mem::take(&mut change.results);
        self.changes.entry(change.id).or_insert(change).earlier.extend(results);
    }

    /// Returns the trace key of the message `id` in this batch, if the key differs from the queue
    /// ID.
    pub(super) fn key_of(&self, id: EntryId) -> Option<EntryId> {
        self.changes.values().find(|change| change.queue_id == Some(id)).map(|change| change.id)
    }

    fn change(&mut self, id: EntryId, envelope: &Envelope) -> &mut Change {
        self.changes.entry(days::key(id, envelope)).or_insert_with(|| Change::new(id, envelope))
    }
}

/// The records to be written to the database of one day.
#[derive(Default)]
pub(super) struct DayRecords {
    /// The changes of messages, sorted by ID so that neighboring rows are written together.
    pub(super) changes: Vec<Change>,
    pub(super) notified: Vec<Notified>,
    pub(super) rejections: Vec<RejectionRow>,
}
