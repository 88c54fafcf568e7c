//! The part of a record that recovery needs, and its encoding in a segment's index file (sidecar).

use std::collections::HashSet;

use mxfleet_base::share::Author;
use mxfleet_base::smtp::{Destination, Envelope, Generated};
use mxfleet_state::OwnerId;

use super::codec::{Input, put_length_prefixed, stored_len};
use super::format::{Kind, Location, RecordHeader};
use super::record::{self, ChunkLocation, EntryMeta};
use super::state::{RecipientOutcome, StatusUpdate};
use super::{EntryId, Ownership};

/// The summary of a spool record that recovery needs, without text or envelope.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Item {
    pub(super) id: EntryId,
    /// The offset of the record in its segment.
    pub(super) at: u32,
    /// The length of the record.
    pub(super) bytes: u32,
    pub(super) what: ItemKind,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ItemKind {
    IndexEntry(EntryItem),
    /// The record updates an entry that was in segment `home`. `ends` is set if the update ended
    /// the entry.
    Update {
        home: u32,
        ends: bool,
        update: UpdateItem,
    },
    Removal {
        home: u32,
    },
}

/// A status update as the index needs it, without the server's reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum UpdateItem {
    Final { recipient: u32, outcome: RecipientOutcome },
    Deferred { recipient: u32, attempts: u32, due_us: u64, warned: bool },
    Ownership(Ownership),
}

impl From<&StatusUpdate> for UpdateItem {
    fn from(update: &StatusUpdate) -> Self {
        match *update {
            StatusUpdate::Final { recipient, outcome, .. } => Self::Final { recipient, outcome },
            StatusUpdate::Deferred { recipient, attempts, due_us, warned, .. } => {
                Self::Deferred { recipient, attempts, due_us, warned }
            }
            StatusUpdate::Ownership(ownership) => Self::Ownership(ownership),
        }
    }
}

/// Who has written a message, and the customer of each of its recipients.
#[derive(Debug, Clone)]
pub(super) struct Parties {
    pub(super) author: Author,
    pub(super) owners: Vec<Option<OwnerId>>,
}

impl Parties {
    pub(super) fn of(envelope: &Envelope) -> Self {
        let owners = envelope.recipients.iter().map(|recipient| recipient.owner).collect();
        Self { author: Author::of(envelope), owners }
    }
}

/// A message as recovery needs it, without its text and full envelope.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct EntryItem {
    pub(super) size: u64,
    pub(super) ownership: Ownership,
    /// The recipients' status updates from before the entry's record was written.
    pub(super) updates: Vec<UpdateItem>,
    pub(super) parts: Vec<ChunkLocation>,
    /// The indexes of the recipients in the envelope, grouped by destination.
    pub(super) destinations: Vec<(Destination, Vec<u32>)>,
    /// The details of mail that the relay wrote in response to another message, or `None` for other
    /// mail.
    pub(super) generated: Option<Generated>,
    /// The queue ID and recipient indexes of the kept message that this one was requeued from.
    /// Generated mail is never kept, so this field and `generated` are never both set.
    pub(super) requeued_from: Option<Box<(String, Vec<u32>)>>,
}

impl EntryItem {
    pub(super) fn parties(&self) -> Parties {
        let count = self.destinations.iter().map(|(_, recipients)| recipients.len()).sum();
        let mut owners = vec![None; count];
        for (destination, recipients) in &self.destinations {
            for at in recipients.iter().map(|at| *at as usize).filter(|at| *at < count) {
                owners[at] = destination.owner();
            }
        }
        let is_generated = self.destinations.iter().any(|(to, _)| to.relayed_domain().is_none());
        Parties { author: Author::new(is_generated, self.generated.as_ref()), owners }
    }
}

impl Item {
    /// Returns the location of the record, which is in `segment`.
    pub(super) fn location(&self, segment: u32) -> Location {
        Location { segment, offset: self.at, bytes: self.bytes }
    }

    /// Returns whether `chunks` has the offsets of all the entry's chunks in `segment`. Chunks can
    /// be missing after an unfinished sync.
    pub(super) fn is_complete(&self, segment: u32, chunks: &HashSet<u32>) -> bool {
        let ItemKind::IndexEntry(entry) = &self.what else { return true };
        let mut here = entry.parts.iter().filter(|part| part.segment == segment);
        here.all(|part| chunks.contains(&part.offset))
    }
}

/// Parses the record at offset `at` into an item. Returns `Ok(None)` for a chunk.
pub(super) fn read(
    at: u32,
    header: &RecordHeader,
    meta: &[u8],
) -> Result<Option<Item>, InvalidRecord> {
    let what = match header.kind {
        Kind::Chunk => return Ok(None),
        Kind::Message | Kind::Commit => {
            ItemKind::IndexEntry(read_entry(header, meta).ok_or(InvalidRecord)?)
        }
        Kind::Update => {
            let (home, update) = record::decode_update_meta(meta).ok_or(InvalidRecord)?;
            ItemKind::Update { home, ends: header.ends, update: UpdateItem::from(&update) }
        }
        Kind::Removal => {
            ItemKind::Removal { home: record::decode_removal_meta(meta).ok_or(InvalidRecord)? }
        }
    };
    Ok(Some(Item { id: header.id, at, bytes: header.stored_bytes(), what }))
}

/// The error for a record whose checksum is correct, but whose content cannot be decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct InvalidRecord;

fn read_entry(header: &RecordHeader, meta: &[u8]) -> Option<EntryItem> {
    let meta = EntryMeta::decode(meta)?;
    let envelope: Envelope = serde_json::from_slice(meta.envelope).ok()?;
    let size = match header.kind {
        Kind::Message => u64::from(header.text_bytes),
        _ => meta.parts.iter().map(|part| u64::from(part.size)).sum(),
    };
    Some(EntryItem {
        size,
        ownership: meta.ownership,
        updates: meta.updates.iter().map(UpdateItem::from).collect(),
        parts: meta.parts,
        destinations: envelope.by_destination(|_| true),
        generated: envelope.generated,
        requeued_from: envelope.requeued_from,
    })
}

const TAG_ENTRY: u8 = 1;
const TAG_UPDATE: u8 = 2;
const TAG_REMOVAL: u8 = 3;
/// The sidecar tag of an entry that is followed by its [`Generated`] value.
const TAG_GENERATED: u8 = 4;
/// The sidecar tag of an entry that is followed by its `requeued_from` value.
const TAG_REQUEUED: u8 = 5;

impl Item {
    /// Appends the item to `out`, except for the length of its record.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.push(match self.what {
            ItemKind::IndexEntry(EntryItem { generated: Some(_), .. }) => TAG_GENERATED,
            ItemKind::IndexEntry(EntryItem { requeued_from: Some(_), .. }) => TAG_REQUEUED,
            ItemKind::IndexEntry(_) => TAG_ENTRY,
            ItemKind::Update { .. } => TAG_UPDATE,
            ItemKind::Removal { .. } => TAG_REMOVAL,
        });
        out.extend_from_slice(&self.id.micros().to_le_bytes());
        out.extend_from_slice(&self.id.node().to_le_bytes());
        out.extend_from_slice(&self.at.to_le_bytes());
        match &self.what {
            ItemKind::IndexEntry(entry) => entry.encode(out),
            ItemKind::Update { home, ends, update } => {
                out.extend_from_slice(&home.to_le_bytes());
                out.push(u8::from(*ends));
                update.encode(out);
            }
            ItemKind::Removal { home } => out.extend_from_slice(&home.to_le_bytes()),
        }
    }

    /// Decodes an item whose record has the length `bytes`.
    pub(super) fn decode(input: &mut Input<'_>, bytes: u32) -> Option<Self> {
        let tag = input.u8()?;
        let micros = input.u64()?;
        let id = EntryId::new(micros, input.u16()?)?;
        let at = input.u32()?;
        let what = match tag {
            TAG_ENTRY => ItemKind::IndexEntry(EntryItem::decode(input)?),
            TAG_GENERATED => {
                let entry = EntryItem::decode(input)?;
                let generated = serde_json::from_slice(input.length_prefixed()?).ok()?;
                ItemKind::IndexEntry(EntryItem { generated: Some(generated), ..entry })
            }
            TAG_REQUEUED => {
                let entry = EntryItem::decode(input)?;
                let requeued_from = serde_json::from_slice(input.length_prefixed()?).ok()?;
                ItemKind::IndexEntry(EntryItem { requeued_from, ..entry })
            }
            TAG_UPDATE => {
                let (home, ends) = (input.u32()?, input.u8()? != 0);
                ItemKind::Update { home, ends, update: UpdateItem::decode(input)? }
            }
            TAG_REMOVAL => ItemKind::Removal { home: input.u32()? },
            _ => return None,
        };
        Some(Self { id, at, bytes, what })
    }
}

impl UpdateItem {
    fn encode(self, out: &mut Vec<u8>) {
        match self {
            Self::Final { recipient, outcome } => {
                out.push(1);
                out.extend_from_slice(&recipient.to_le_bytes());
                out.push(record::outcome_code(outcome));
            }
            Self::Deferred { recipient, attempts, due_us, warned } => {
                out.push(if warned { 4 } else { 2 });
                out.extend_from_slice(&recipient.to_le_bytes());
                out.extend_from_slice(&attempts.to_le_bytes());
                out.extend_from_slice(&due_us.to_le_bytes());
            }
            Self::Ownership(ownership) => {
                out.push(3);
                ownership.encode(out);
            }
        }
    }

    fn decode(input: &mut Input<'_>) -> Option<Self> {
        let kind = input.u8()?;
        Some(match kind {
            1 => {
                let recipient = input.u32()?;
                Self::Final { recipient, outcome: record::outcome_of(input.u8()?)? }
            }
            2 | 4 => {
                let (recipient, attempts) = (input.u32()?, input.u32()?);
                let (due_us, warned) = (input.u64()?, kind == 4);
                Self::Deferred { recipient, attempts, due_us, warned }
            }
            3 => Self::Ownership(Ownership::decode(input)?),
            _ => return None,
        })
    }
}

impl EntryItem {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.size.to_le_bytes());
        self.ownership.encode(out);
        out.extend_from_slice(&stored_len(self.updates.len()).to_le_bytes());
        self.updates.iter().for_each(|update| update.encode(out));
        out.extend_from_slice(&stored_len(self.parts.len()).to_le_bytes());
        for part in &self.parts {
            for field in [part.segment, part.offset, part.size] {
                out.extend_from_slice(&field.to_le_bytes());
            }
        }
        out.extend_from_slice(&stored_len(self.destinations.len()).to_le_bytes());
        for (destination, recipients) in &self.destinations {
            put_length_prefixed(out, destination.to_string().as_bytes());
            out.extend_from_slice(&stored_len(recipients.len()).to_le_bytes());
            recipients.iter().for_each(|index| out.extend_from_slice(&index.to_le_bytes()));
        }
        if let Some(generated) = &self.generated {
            // Numbers and strings can always be serialized.
            put_length_prefixed(out, &serde_json::to_vec(generated).unwrap_or_default());
        } else if let Some(original) = &self.requeued_from {
            put_length_prefixed(out, &serde_json::to_vec(original).unwrap_or_default());
        }
    }

    fn decode(input: &mut Input<'_>) -> Option<Self> {
        let mut entry =
            Self { size: input.u64()?, ownership: Ownership::decode(input)?, ..Self::default() };
        for _ in 0..input.u32()? {
            entry.updates.push(UpdateItem::decode(input)?);
        }
        for _ in 0..input.u32()? {
            let (segment, offset, size) = (input.u32()?, input.u32()?, input.u32()?);
            entry.parts.push(ChunkLocation { segment, offset, size });
        }
        for _ in 0..input.u32()? {
            let destination = Destination::from(str::from_utf8(input.length_prefixed()?).ok()?);
            let mut recipients = Vec::new();
            for _ in 0..input.u32()? {
                recipients.push(input.u32()?);
            }
            entry.destinations.push((destination, recipients));
        }
        Some(entry)
    }
}

#[cfg(test)]
mod tests {
    use mxfleet_base::smtp::{DsnKind, GeneratedKind};

    use super::*;

    #[test]
    fn items_can_be_decoded_unless_they_are_cut() {
        let generated = Generated {
            kind: GeneratedKind::Dsn(DsnKind::Delayed),
            id: "4fXnrs05rqv01".into(),
            recipients: vec![2],
        };
        let entry = EntryItem {
            size: 7,
            destinations: vec![("generated:a.test".into(), vec![0])],
            ..EntryItem::default()
        };
        let update = |warned| {
            let update = UpdateItem::Deferred { recipient: 1, attempts: 2, due_us: 3, warned };
            ItemKind::Update { home: 4, ends: false, update }
        };
        let report = EntryItem { generated: Some(generated), ..entry.clone() };
        for what in
            [ItemKind::IndexEntry(entry), ItemKind::IndexEntry(report), update(false), update(true)]
        {
            let item = Item { id: EntryId::new(5, 6).unwrap(), at: 7, bytes: 8, what };
            let mut bytes = Vec::new();
            item.encode(&mut bytes);
            assert_eq!(Item::decode(&mut Input(&bytes), 8).as_ref(), Some(&item));
            for size in 0..bytes.len() {
                assert_eq!(Item::decode(&mut Input(&bytes[..size]), 8), None, "{item:?}");
            }
        }
    }
}
