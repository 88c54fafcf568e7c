//! Files in the current format stay readable, and the format does not change by accident.

use mxfleet_base::smtp::Envelope;

use super::support::*;
use crate::codec::Input;
use crate::format::{Cut, Kind, RecordHeader, SegmentHeader};
use crate::item::{self, Item};
use crate::record::{
    ChunkLocation, EntryMeta, RemovalReason, encode_removal_meta, encode_update_meta, header,
};
use crate::sidecar::{Position, Sidecar};
use crate::{EntryId, Ownership, StatusUpdate, read_segment};

const SALT: u64 = 0x0123_4567_89ab_cdef;
const SEGMENT: &[u8] = include_bytes!("golden/segment-v2.bin");
const SIDECAR: &[u8] = include_bytes!("golden/sidecar-v3-lengths.bin");
/// The sidecar of the same segment, as 1.0.0-rc.3 writes it: without the lengths of the records.
const SIDECAR_WITHOUT_LENGTHS: &[u8] = include_bytes!("golden/sidecar-v3.bin");

fn id(number: u64) -> EntryId {
    EntryId::new(1_780_000_000_000_000 + number, 3).unwrap()
}

/// One record of each kind.
fn segment_and_sidecar() -> (Vec<u8>, Vec<u8>) {
    let cuts = vec![Cut { segment: 6, end: 5000 }];
    let mut bytes =
        SegmentHeader { segment: 7, node: 3, salt: SALT, id_floor: id(0).micros(), cuts }.encode();
    let mut sidecar = Sidecar::new(7, SALT, 0);
    let json = serde_json::to_vec(&envelope(&["a@one.test", "b@two.test"])).unwrap();
    let updates = vec![delivered(0), deferred(1, 4, 9_000_000)];
    let parts = vec![ChunkLocation { segment: 7, offset: 4096, size: 5 }];
    let whole = EntryMeta { envelope: &json, ..EntryMeta::default() };
    let ownership = Ownership::new(2, None).with_owner(3).with_parked(true).with_held(true);
    let large = EntryMeta { ownership, updates, parts, envelope: &json };
    let update = |update: StatusUpdate| encode_update_meta(7, &update);
    let records: [(_, _, _, _, &[u8]); 7] = [
        (Kind::Chunk, false, 1, Vec::new(), b"chunk"),
        (Kind::Commit, false, 1, large.encode(), b""),
        (Kind::Message, false, 2, whole.encode(), b"Subject: hi\r\n\r\n..text\r\n"),
        (Kind::Update, false, 2, update(deferred(0, 1, 5_000_000)), b""),
        (Kind::Update, false, 2, update(StatusUpdate::Ownership(ownership)), b""),
        (Kind::Update, true, 3, update(delivered(0)), b""),
        (Kind::Removal, true, 4, encode_removal_meta(6, RemovalReason::Abandoned), b""),
    ];
    for (kind, ends, number, meta, text) in records {
        let at = u32::try_from(bytes.len()).unwrap();
        let header = RecordHeader { ends, ..header(kind, id(number), &meta, text) };
        header.encode(SALT, at, &mut bytes);
        bytes.extend_from_slice(&meta);
        bytes.extend_from_slice(text);
        if let Some(item) = item::read(at, &header, &meta).unwrap() {
            sidecar.push(&item);
        }
    }
    (sidecar.end, sidecar.id_max) = (u32::try_from(bytes.len()).unwrap(), id(4).micros());
    (bytes, sidecar.encode())
}

#[test]
fn the_format_has_not_changed() {
    let (segment, sidecar) = segment_and_sidecar();
    assert!(segment == SEGMENT && sidecar == SIDECAR, "a released format has changed");
}

#[test]
fn stored_files_can_be_read() {
    let content = read_segment(SEGMENT).unwrap();
    assert_eq!((content.records, content.damaged, content.torn), (7, 0, false));
    let expected: Envelope = envelope(&["a@one.test", "b@two.test"]);
    assert_eq!(content.messages, [(id(2), expected, b"Subject: hi\r\n\r\n..text\r\n".to_vec())]);
    let sidecar = Sidecar::decode(SIDECAR.to_vec()).unwrap();
    let mut position = Position::default();
    let items: Vec<Item> = std::iter::from_fn(|| sidecar.item_at(&mut position)).collect();
    let ids: Vec<EntryId> = items.iter().map(|item| item.id).collect();
    assert_eq!(ids, [1, 2, 2, 2, 3, 4].map(id));
    let ends = items.iter().skip(1).map(|next| next.at).chain([sidecar.end]);
    assert!(items.iter().map(|item| item.at + item.bytes).eq(ends));
}

#[test]
fn a_sidecar_without_lengths_counts_as_missing() {
    assert_eq!(Sidecar::decode(SIDECAR_WITHOUT_LENGTHS.to_vec()), None);
}

#[test]
fn the_lengths_follow_what_an_earlier_release_reads() {
    let (earlier, _checksum) = SIDECAR_WITHOUT_LENGTHS.split_last_chunk::<4>().unwrap();
    let added = SIDECAR.strip_prefix(earlier).unwrap();
    assert_eq!(Item::decode(&mut Input(added), 0), None);
}

#[test]
fn a_sidecar_with_any_changed_byte_is_invalid() {
    for at in 0..SIDECAR.len() {
        let mut changed = SIDECAR.to_vec();
        changed[at] ^= 4;
        assert_eq!(Sidecar::decode(changed), None, "byte {at}");
        assert_eq!(Sidecar::decode(SIDECAR[..at].to_vec()), None, "cut at {at}");
    }
}
