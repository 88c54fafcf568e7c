//! Encodes and decodes the metadata of spool records: envelopes, status updates and removals.
//!
//! The envelope is JSON, which operators can read and later versions can extend. The rest is
//! binary, since there are several updates for each message.

use mxfleet_base::smtp::{Cause, Enhanced, FailureKind, Stage};

use super::codec::{Input, put_length_prefixed};
use super::format::{Kind, Location, RECORD_HEADER_BYTES, RecordHeader};
use super::state::{RecipientOutcome, RecipientState, StatusUpdate};
use super::{EntryId, Ownership, codec};

/// The length at which a server's reply is truncated in a status update.
const REPLY_BYTES_MAX: usize = 4096;

const TAG_FINAL: u8 = 1;
const TAG_DEFERRED: u8 = 2;
const TAG_OWNERSHIP: u8 = 3;
/// The tag of a deferral whose sender was notified of the delay. The fields are those of
/// `TAG_DEFERRED`.
const TAG_WARNED: u8 = 4;
/// The tag of the stage and cause of a failure, which precede a `TAG_DEFERRED` or `TAG_WARNED`
/// update.
const TAG_FAILURE: u8 = 5;

/// A chunk of a large message: the position of its record and the size of its text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ChunkLocation {
    pub(super) segment: u32,
    pub(super) offset: u32,
    pub(super) size: u32,
}

impl ChunkLocation {
    /// Returns the location of the chunk's whole record.
    pub(super) fn record(self) -> Location {
        let bytes = self.size.saturating_add(RECORD_HEADER_BYTES);
        Location { segment: self.segment, offset: self.offset, bytes }
    }
}

/// The metadata of a `Message` or `Commit` record.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct EntryMeta<'a> {
    pub(super) ownership: Ownership,
    /// The status updates from before this record was written. Only entries copied by compaction or
    /// from another host have any.
    pub(super) updates: Vec<StatusUpdate>,
    /// The chunks of a large message, in order.
    pub(super) parts: Vec<ChunkLocation>,
    /// The envelope as JSON.
    pub(super) envelope: &'a [u8],
}

impl<'a> EntryMeta<'a> {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.envelope.len() + 16 + self.parts.len() * 12);
        self.ownership.encode(&mut out);
        out.extend_from_slice(&codec::stored_len(self.updates.len()).to_le_bytes());
        let mut update_bytes = Vec::new();
        for update in &self.updates {
            update_bytes.clear();
            encode_update(update, &mut update_bytes);
            put_length_prefixed(&mut out, &update_bytes);
        }
        out.extend_from_slice(&codec::stored_len(self.parts.len()).to_le_bytes());
        for part in &self.parts {
            for field in [part.segment, part.offset, part.size] {
                out.extend_from_slice(&field.to_le_bytes());
            }
        }
        out.extend_from_slice(self.envelope);
        out
    }

    pub(super) fn decode(meta: &'a [u8]) -> Option<Self> {
        let mut input = Input(meta);
        let ownership = Ownership::decode(&mut input)?;
        // The counts are untrusted, so no capacity is reserved from them.
        let mut updates = Vec::new();
        for _ in 0..input.u32()? {
            updates.push(decode_update(input.length_prefixed()?)?);
        }
        let mut parts = Vec::new();
        for _ in 0..input.u32()? {
            let (segment, offset, size) = (input.u32()?, input.u32()?, input.u32()?);
            parts.push(ChunkLocation { segment, offset, size });
        }
        Some(Self { ownership, updates, parts, envelope: input.0 })
    }
}

/// Encodes the metadata of an `Update` record: the entry's current segment `home`, and the update.
///
/// An update that ends its entry must be kept as long as segment `home` exists, or the entry would
/// reappear at the next start.
pub(super) fn encode_update_meta(home: u32, update: &StatusUpdate) -> Vec<u8> {
    let mut out = Vec::with_capacity(96);
    out.extend_from_slice(&home.to_le_bytes());
    encode_update(update, &mut out);
    out
}

pub(super) fn decode_update_meta(meta: &[u8]) -> Option<(u32, StatusUpdate)> {
    let mut input = Input(meta);
    let home = input.u32()?;
    Some((home, decode_update(input.0)?))
}

/// Why an entry was removed before all recipients had a result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RemovalReason {
    /// The entry is damaged and was moved to the folder `corrupt`.
    Corrupt = 1,
    /// The client disconnected before our 250, so it will send the message again.
    Abandoned = 2,
    /// Another host has the message, so this host no longer needs it.
    Transferred = 3,
}

/// A status update or removal of an entry. Its record is written with the next batch, and needs no
/// sync of its own.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum EntryChange {
    Update(StatusUpdate),
    Removal(RemovalReason),
}

/// Encodes the metadata of a `Removal` record: the entry's segment `home`, and the reason.
pub(super) fn encode_removal_meta(home: u32, reason: RemovalReason) -> Vec<u8> {
    let mut out = home.to_le_bytes().to_vec();
    out.push(reason as u8);
    out
}

/// Returns the removed entry's segment number from the metadata of a `Removal` record.
pub(super) fn decode_removal_meta(meta: &[u8]) -> Option<u32> {
    Input(meta).u32()
}

/// Builds the header of a record, computing the checksums of `meta` and `text`.
pub(super) fn header(kind: Kind, id: EntryId, meta: &[u8], text: &[u8]) -> RecordHeader {
    header_with_crc(kind, id, meta, (codec::stored_len(text.len()), crc32fast::hash(text)))
}

/// Builds the header of a record whose text size and checksum are already known.
pub(super) fn header_with_crc(
    kind: Kind,
    id: EntryId,
    meta: &[u8],
    (text_bytes, text_crc): (u32, u32),
) -> RecordHeader {
    RecordHeader {
        kind,
        ends: kind == Kind::Removal,
        id,
        meta_bytes: codec::stored_len(meta.len()),
        text_bytes,
        meta_crc: crc32fast::hash(meta),
        text_crc,
    }
}

/// Returns the length of a change's record.
pub(super) fn change_bytes(change: &EntryChange) -> u64 {
    match change {
        EntryChange::Update(update) => update_size(update),
        EntryChange::Removal(reason) => {
            u64::from(RECORD_HEADER_BYTES) + encode_removal_meta(0, *reason).len() as u64
        }
    }
}

/// Returns the length of an update's record.
pub(super) fn update_size(update: &StatusUpdate) -> u64 {
    u64::from(RECORD_HEADER_BYTES) + encode_update_meta(0, update).len() as u64
}

fn encode_update(update: &StatusUpdate, out: &mut Vec<u8>) {
    match update {
        StatusUpdate::Final { recipient, outcome, dsn, reply, at_us } => {
            out.push(TAG_FINAL);
            out.extend_from_slice(&recipient.to_le_bytes());
            out.push(outcome_code(*outcome));
            encode_reply(*dsn, *at_us, reply, out);
        }
        StatusUpdate::Deferred {
            recipient,
            attempts,
            due_us,
            dsn,
            reply,
            at_us,
            failure,
            warned,
        } => {
            if let Some(FailureKind { stage, cause }) = *failure {
                out.extend_from_slice(&[TAG_FAILURE, stage as u8, cause as u8]);
            }
            out.push(if *warned { TAG_WARNED } else { TAG_DEFERRED });
            out.extend_from_slice(&recipient.to_le_bytes());
            out.extend_from_slice(&attempts.to_le_bytes());
            out.extend_from_slice(&due_us.to_le_bytes());
            encode_reply(*dsn, *at_us, reply, out);
        }
        StatusUpdate::Ownership(ownership) => {
            out.push(TAG_OWNERSHIP);
            ownership.encode(out);
        }
    }
}

fn encode_reply(dsn: Enhanced, at_us: u64, reply: &str, out: &mut Vec<u8>) {
    out.push(dsn.0);
    out.extend_from_slice(&dsn.1.to_le_bytes());
    out.extend_from_slice(&dsn.2.to_le_bytes());
    out.extend_from_slice(&at_us.to_le_bytes());
    out.extend_from_slice(&reply.as_bytes()[..reply.floor_char_boundary(REPLY_BYTES_MAX)]);
}

fn decode_update(bytes: &[u8]) -> Option<StatusUpdate> {
    let mut input = Input(bytes);
    let (mut tag, mut failure) = (input.u8()?, None);
    if tag == TAG_FAILURE {
        // A later version may write stages or causes that this one does not know, which are
        // ignored.
        let known = Stage::from_number(input.u8()?).zip(Cause::from_number(input.u8()?));
        (tag, failure) = (input.u8()?, known.map(|(stage, cause)| FailureKind { stage, cause }));
    }
    match tag {
        TAG_FINAL => {
            let (recipient, outcome) = (input.u32()?, outcome_of(input.u8()?)?);
            let (dsn, at_us, reply) = decode_reply(&mut input)?;
            Some(StatusUpdate::Final { recipient, outcome, dsn, reply, at_us })
        }
        TAG_DEFERRED | TAG_WARNED => {
            let warned = tag == TAG_WARNED;
            let (recipient, attempts, due_us) = (input.u32()?, input.u32()?, input.u64()?);
            let (dsn, at_us, reply) = decode_reply(&mut input)?;
            Some(StatusUpdate::Deferred {
                recipient,
                attempts,
                due_us,
                dsn,
                reply,
                at_us,
                failure,
                warned,
            })
        }
        TAG_OWNERSHIP => Some(StatusUpdate::Ownership(Ownership::decode(&mut input)?)),
        _ => None,
    }
}

fn decode_reply(input: &mut Input<'_>) -> Option<(Enhanced, u64, String)> {
    let dsn = Enhanced(input.u8()?, input.u16()?, input.u16()?);
    let at_us = input.u64()?;
    Some((dsn, at_us, str::from_utf8(input.0).ok()?.to_owned()))
}

pub(super) fn outcome_code(outcome: RecipientOutcome) -> u8 {
    match outcome {
        RecipientOutcome::Delivered => 1,
        RecipientOutcome::Failed => 2,
        RecipientOutcome::Suppressed => 3,
        RecipientOutcome::Removed => 4,
        RecipientOutcome::Kept => 5,
        RecipientOutcome::KeptAfterBounce => 6,
        RecipientOutcome::Quarantined => 7,
    }
}

pub(super) fn outcome_of(code: u8) -> Option<RecipientOutcome> {
    Some(match code {
        1 => RecipientOutcome::Delivered,
        2 => RecipientOutcome::Failed,
        3 => RecipientOutcome::Suppressed,
        4 => RecipientOutcome::Removed,
        5 => RecipientOutcome::Kept,
        6 => RecipientOutcome::KeptAfterBounce,
        7 => RecipientOutcome::Quarantined,
        _ => return None,
    })
}

/// Returns the states of `count` recipients after `updates` are applied in order.
pub(super) fn states_after(count: usize, updates: &[StatusUpdate]) -> Vec<RecipientState> {
    let mut states = vec![RecipientState::default(); count];
    for update in updates {
        if let Some(state) = recipient_of(update).and_then(|index| states.get_mut(index)) {
            state.apply(update);
        }
    }
    states
}

/// Returns the index of the recipient that an update concerns, or `None` for an ownership update.
pub(super) fn recipient_of(update: &StatusUpdate) -> Option<usize> {
    match update {
        StatusUpdate::Final { recipient, .. } | StatusUpdate::Deferred { recipient, .. } => {
            usize::try_from(*recipient).ok()
        }
        StatusUpdate::Ownership(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn updates() -> Vec<StatusUpdate> {
        vec![
            StatusUpdate::Final {
                recipient: 1,
                outcome: RecipientOutcome::Suppressed,
                dsn: Enhanced(5, 1, 1),
                reply: "no such user ü".into(),
                at_us: 44,
            },
            StatusUpdate::Deferred {
                recipient: 0,
                attempts: 3,
                due_us: 1 << 60,
                dsn: Enhanced(4, 2, 999),
                reply: String::new(),
                at_us: u64::MAX,
                failure: None,
                warned: false,
            },
            StatusUpdate::Deferred {
                recipient: 0,
                attempts: 4,
                due_us: 1 << 60,
                dsn: Enhanced(4, 2, 1),
                reply: "busy".into(),
                at_us: 7,
                failure: Some(FailureKind { stage: Stage::FinalDot, cause: Cause::Timeout }),
                warned: true,
            },
            StatusUpdate::Ownership(Ownership::new(7, Some(300)).with_held(true)),
        ]
    }

    #[test]
    fn the_meta_of_an_entry_can_be_decoded() {
        let meta = EntryMeta {
            ownership: Ownership::new(2, None),
            updates: updates(),
            parts: vec![ChunkLocation { segment: 1, offset: 4096, size: 65_536 }],
            envelope: b"{}",
        };
        assert_eq!(EntryMeta::decode(&meta.encode()), Some(meta));
    }

    #[test]
    fn updates_can_be_decoded_unless_they_are_cut() {
        for update in updates() {
            let meta = encode_update_meta(5, &update);
            assert_eq!(decode_update_meta(&meta), Some((5, update.clone())));
            for size in 0..meta.len() {
                assert_ne!(decode_update_meta(&meta[..size]), Some((5, update.clone())));
            }
        }
    }

    #[test]
    fn a_wrong_count_allocates_no_memory() {
        let mut meta = Vec::new();
        Ownership::default().encode(&mut meta);
        meta.extend_from_slice(&u32::MAX.to_le_bytes());
        assert_eq!(EntryMeta::decode(&meta), None);
    }

    #[test]
    fn the_first_final_update_of_a_recipient_counts() {
        let again = StatusUpdate::Final {
            recipient: 1,
            outcome: RecipientOutcome::Delivered,
            dsn: Enhanced(2, 0, 0),
            reply: "ok".into(),
            at_us: 45,
        };
        let states = states_after(2, &[updates(), vec![again]].concat());
        assert_eq!(states[1].outcome, Some(RecipientOutcome::Suppressed));
        assert_eq!((states[0].attempts, states[0].warned), (4, true));
    }

    #[test]
    fn a_long_reply_is_cut_at_a_character() {
        let update = StatusUpdate::Deferred {
            recipient: 0,
            attempts: 1,
            due_us: 0,
            dsn: Enhanced(4, 0, 0),
            reply: "ü".repeat(REPLY_BYTES_MAX),
            at_us: 0,
            failure: None,
            warned: false,
        };
        let (_, read) = decode_update_meta(&encode_update_meta(1, &update)).unwrap();
        let StatusUpdate::Deferred { reply, .. } = read else { panic!("another update") };
        assert_eq!(reply.len(), REPLY_BYTES_MAX);
    }
}
