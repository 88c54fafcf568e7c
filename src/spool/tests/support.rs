//! Helpers for the tests of the spool.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;

use mxfleet_base::config::Limits;
use mxfleet_base::smtp::envelope::Origin;
use mxfleet_base::smtp::{Address, BodyType, Enhanced, Envelope, Recipient};

use crate::sim_fs::SimFs;
use crate::{
    EntryId, Message, Queued, RecipientOutcome, Recovered, Spool, SpoolConfig, SpoolError,
    StatusUpdate,
};

pub(super) const KIB: usize = 1024;

/// Small segments, which little mail fills.
pub(super) fn limits() -> Limits {
    Limits {
        segment_bytes: 64 * KIB as u64,
        disk_reserve_bytes: 0,
        inline_message_bytes_max: 8 * KIB,
        fresh_message_bytes_max: 16 * KIB,
        compact_bytes_per_second: u64::MAX,
        ..Limits::default()
    }
}

pub(super) fn config(limits: Limits) -> SpoolConfig {
    SpoolConfig { dir: PathBuf::from("/spool"), node_id: 3, limits: Arc::new(limits) }
}

/// Open without an housekeeping thread.
pub(super) fn open(fs: &SimFs) -> (Spool, Recovered) {
    open_with(fs, limits())
}

pub(super) fn open_with(fs: &SimFs, limits: Limits) -> (Spool, Recovered) {
    Spool::open_with_writer(config(limits), Arc::new(fs.clone())).unwrap()
}

pub(super) fn envelope(recipients: &[&str]) -> Envelope {
    Envelope {
        mail_from: Some(Address::parse("sender@elsewhere.test", false).unwrap()),
        recipients: recipients
            .iter()
            .map(|address| Recipient::new(Address::parse(address, false).unwrap()))
            .collect(),
        body: BodyType::EightBitMime,
        origin: Origin {
            ip: Some("192.0.2.1".parse().unwrap()),
            helo: "client.test".into(),
            received_at_us: 1_780_000_000_000_000,
            ..Origin::default()
        },
        ..Envelope::default()
    }
}

/// Text of `bytes`, different for each `seed`.
pub(super) fn text(seed: u64, bytes: usize) -> Vec<u8> {
    let mut random = crate::sim_fs::Random(seed);
    let mut text: Vec<u8> =
        (0..bytes.div_ceil(8)).flat_map(|_| random.next_u64().to_le_bytes()).collect();
    text.truncate(bytes);
    text
}

pub(super) async fn put(
    spool: &Spool,
    recipients: &[&str],
    text: &[u8],
) -> Result<Queued, SpoolError> {
    let mut draft = spool.begin(0)?;
    for piece in text.chunks(5000) {
        draft.push(piece).await?;
    }
    draft.commit(envelope(recipients)).await
}

pub(super) async fn text_of(message: &Message) -> Vec<u8> {
    let mut reader = message.text();
    let mut text = Vec::new();
    while let Some(piece) = reader.next_chunk().await.unwrap() {
        assert!(piece.len() <= 64 * KIB);
        text.extend_from_slice(&piece);
    }
    text
}

pub(super) fn delivered(recipient: u32) -> StatusUpdate {
    StatusUpdate::Final {
        recipient,
        outcome: RecipientOutcome::Delivered,
        dsn: Enhanced(2, 0, 0),
        reply: "250 ok".into(),
        at_us: 5,
    }
}

pub(super) fn deferred(recipient: u32, attempts: u32, due_us: u64) -> StatusUpdate {
    StatusUpdate::Deferred {
        failure: None,
        recipient,
        attempts,
        due_us,
        dsn: Enhanced(4, 2, 1),
        reply: format!("450 busy {attempts}"),
        at_us: 6,
        warned: false,
    }
}

/// Run all pending housekeeping.
pub(super) fn housekeeping(spool: &Spool) {
    while housekeeping_step(spool).unwrap() {}
}

/// Run one task of housekeeping in its own thread.
pub(super) fn housekeeping_step(spool: &Spool) -> io::Result<bool> {
    let shared = &spool.handle.shared;
    let step = || futures_executor::block_on(crate::housekeeping::step(shared));
    thread::scope(|scope| scope.spawn(step).join().unwrap())
}

/// The entries a restart would schedule.
pub(super) fn recovered_ids(recovered: Recovered) -> Vec<EntryId> {
    let mut ids: Vec<EntryId> = recovered.map(|entry| entry.unwrap().id).collect();
    ids.sort();
    ids
}
