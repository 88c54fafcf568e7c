//! The lines of the outbox: `crc32 json`, one record each, so that an operator can read them.

use mxfleet_base::smtp::is_unprintable;
use mxfleet_cluster::{MessageKey, RecipientEvent, UnixTime};
use mxfleet_spool::EntryId;
use serde::{Deserialize, Serialize};

/// The length at which a server's reply is truncated when it is stored with a rejection.
const REPLY_BYTES_MAX: usize = 120;

/// A blacklist event, with the message and recipient that it is about.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// The queue ID of the message.
    pub entry: EntryId,
    /// The index of the recipient in the envelope.
    pub recipient: u32,
    /// The event as the fleet counts it. Its address is canonical.
    pub event: RecipientEvent,
}

/// The queue ID and recipient index, by which a repeated event is recognized after a crash.
pub(super) type EventKey = (EntryId, u32);

impl Event {
    /// Creates the event for a recipient that was rejected as unknown. Only the start of `reply` is
    /// kept.
    pub fn rejected(
        entry: EntryId,
        recipient: u32,
        address: String,
        at: UnixTime,
        reply: &str,
    ) -> Self {
        let (reply, message) = (excerpt(reply), message_key(entry));
        let event = RecipientEvent::Rejected { address, at, reply, message };
        Self { entry, recipient, event }
    }

    /// Creates the event for a recipient whose server accepted the message.
    pub fn accepted(entry: EntryId, recipient: u32, address: String) -> Self {
        Self { entry, recipient, event: RecipientEvent::Accepted { address } }
    }

    pub(super) fn key(&self) -> EventKey {
        (self.entry, self.recipient)
    }

    pub(super) fn is_rejection(&self) -> bool {
        matches!(self.event, RecipientEvent::Rejected { .. })
    }

    pub(super) fn address(&self) -> &str {
        match &self.event {
            RecipientEvent::Rejected { address, .. } | RecipientEvent::Accepted { address } => {
                address
            }
        }
    }

    /// Returns an upper bound on the event's size in a Raft command.
    pub(super) fn encoded_bytes_max(&self) -> usize {
        let reply = match &self.event {
            RecipientEvent::Rejected { reply, .. } => reply.len(),
            RecipientEvent::Accepted { .. } => 0,
        };
        self.address().len() + reply + 36
    }
}

/// Converts a queue ID to the key by which the replicated state identifies the message.
fn message_key(entry: EntryId) -> MessageKey {
    MessageKey { node: entry.node(), accepted_us: entry.micros() }
}

/// Returns the start of a server's reply, with control characters replaced by `?`.
pub fn excerpt(reply: &str) -> String {
    let start = reply.get(..reply.floor_char_boundary(REPLY_BYTES_MAX)).unwrap_or_default();
    start.chars().map(|c| if is_unprintable(c) { '?' } else { c }).collect()
}

/// A range of events that are proposed together, and retried unchanged until the outcome is known.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Batch {
    pub(super) incarnation: u64,
    pub(super) sequence: u64,
    /// The request ID in hexadecimal.
    pub(super) request: String,
    /// The number of the first event in the batch.
    pub(super) first: u64,
    /// The number of the last event in the batch.
    pub(super) last: u64,
}

/// One line of an outbox file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Record {
    /// A new event was recorded under this number, which is never reused.
    Event(u64, Event),
    /// This batch is about to be proposed to the fleet.
    Batch(Batch),
    /// All events up to this number were counted or dropped.
    Done(u64),
    /// This event was copied from an older file, so that a repetition is recognized after a crash.
    Seen(Event),
}

impl Record {
    /// Appends the record to `out` as a line with a checksum.
    pub(super) fn write_to(&self, out: &mut Vec<u8>) -> Result<(), serde_json::Error> {
        let json = serde_json::to_vec(self)?;
        out.extend_from_slice(format!("{:08x} ", crc32fast::hash(&json)).as_bytes());
        out.extend_from_slice(&json);
        out.push(b'\n');
        Ok(())
    }

    /// Parses a line without its newline. Returns `None` if the line is damaged.
    pub(super) fn read(line: &[u8]) -> Option<Self> {
        let (crc, json) = line.split_at_checked(9)?;
        let crc = std::str::from_utf8(crc).ok()?.strip_suffix(' ')?;
        let crc = u32::from_str_radix(crc, 16).ok()?;
        (crc == crc32fast::hash(json)).then(|| serde_json::from_slice(json).ok())?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_is_read_back_unless_its_line_is_damaged() {
        let id = EntryId::new(1_700_000_000_000_000, 1).unwrap();
        let event =
            Event::rejected(id, 7, "a@b.test".into(), UnixTime::from_ms(5), "550 5.1.1 \r\nno ü");
        for record in [
            Record::Event(3, event),
            Record::Done(9),
            Record::Seen(Event::accepted(id, 1, "a@b.test".into())),
            Record::Batch(Batch {
                incarnation: 1,
                sequence: 2,
                request: "ff".into(),
                first: 3,
                last: 4,
            }),
        ] {
            let mut line = Vec::new();
            record.write_to(&mut line).unwrap();
            let line = line.strip_suffix(b"\n").unwrap();
            assert_eq!(Record::read(line), Some(record));
            for cut in 0..line.len() {
                assert_eq!(Record::read(&line[..cut]), None);
            }
        }
    }
}
