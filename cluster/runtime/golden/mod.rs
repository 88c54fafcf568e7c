//! Compares the encoding of everything that is stored or sent with that of earlier versions.
//!
//! A difference means that two versions could not communicate, or that a node could not read its
//! own disk after an upgrade. `GOLDEN=1 tests/run golden` writes the files that are missing. Those
//! that exist are frozen.

mod commands;
mod largest;
mod messages;
mod releases;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use data_encoding::HEXLOWER;
use mxfleet_state::blacklist::{BlacklistCommand, MessageKey, RecipientEvent};
use mxfleet_state::{Command, Purpose, Request, State};
use mxfleet_util::codec;
use mxfleet_util::codec::Kind;
use mxfleet_util::testing::at_ms;
use openraft::{EntryPayload, Membership};
use serde::Serialize;

use self::commands::commands;
use crate::raft::log_id;
use crate::raft::{Batch, Entry, Peer, SnapshotMeta, Vote};

/// The content of a golden file. If `GOLDEN` is set, a missing one is written first.
fn golden(name: &str, found: &[u8]) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(name);
    if std::env::var_os("GOLDEN").is_some() && !path.exists() {
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, HEXLOWER.encode(found) + "\n").unwrap();
    }
    std::fs::read_to_string(&path).unwrap().trim_end().to_owned()
}

fn check<T: Serialize>(name: &str, kind: Kind, value: &T) {
    let found = codec::encode(kind, value).unwrap();
    let golden = golden(name, &found);
    assert_eq!(HEXLOWER.encode(&found), golden, "the format of {name} has changed");
}

/// Data compressed by an earlier version must be readable, but a new version may compress
/// differently.
#[test]
fn compressed_data_of_earlier_versions_is_readable() {
    let reply = "550 5.1.1 <nobody@acme.test>: Recipient address rejected: User unknown";
    let event = |n| RecipientEvent::Rejected {
        address: format!("u{n}@acme.test"),
        at: at_ms(n),
        reply: reply.to_owned(),
        message: MessageKey { node: 1, accepted_us: 0 },
        owner: Default::default(),
    };
    let events = (0..200).map(event).collect();
    let report = BlacklistCommand::Report { node: 1, id: 3, events };
    let report = Command::Blacklist(report);
    let batch = codec::encode(Kind::Batch, &[Request::new(7, "mx1", at_ms(9), report)]).unwrap();
    let found = codec::pack(Kind::PackedBatch, &batch).unwrap();
    let golden = HEXLOWER.decode(golden("packed_batch", &found).as_bytes()).unwrap();
    assert!(golden.len() * 2 < batch.len() && codec::has_kind(Kind::PackedBatch, &golden));
    assert_eq!(codec::unpack(Kind::PackedBatch, &golden), Ok(batch));
}

fn requests() -> Vec<Request> {
    let request = |(id, command)| Request::new(id, "ops", at_ms(1_700_000_000_000), command);
    let mut all: Vec<_> = (1..).zip(commands()).map(request).collect();
    all[0].expected_version = Some(0);
    all
}

fn entry() -> Entry {
    let batch = Batch::new(&requests()[..1]).unwrap();
    Entry { log_id: log_id(3, 2, 40), payload: EntryPayload::Normal(batch) }
}

fn meta() -> SnapshotMeta {
    let address = "192.0.2.1:7946".to_owned();
    let peer = Peer { name: "mx1".to_owned(), address, key: [5; 32] };
    let members = Membership::new(vec![BTreeSet::from([1])], BTreeMap::from([(1, peer)])).unwrap();
    SnapshotMeta {
        last_log_id: Some(log_id(3, 2, 40)),
        last_membership: crate::raft::Membership::new(Some(log_id(1, 1, 1)), members),
        snapshot_id: "3-40".to_owned(),
    }
}

/// One command of version 19 makes a batch contain the fields that this version has added to all
/// others.
#[test]
fn a_batch_of_cluster_version_19_keeps_its_format() {
    let owner = serde_json::from_str("5").unwrap();
    let remove = Command::from(BlacklistCommand::Remove { address: "gone@acme.test".to_owned() });
    let mut batch = requests();
    batch.push(Request::new(0, "customer acme", at_ms(9), remove.by_owner(owner)));
    check("requests_19", Kind::Batch, &batch);
}

#[test]
fn stored_data_keeps_its_format() {
    check("requests", Kind::Batch, &requests());
    check("entry", Kind::Entry, &entry());
    check("vote", Kind::Meta, &Vote::new_committed(3, 2));
    check("log_id", Kind::Meta, &log_id(3, 2, 40));
    check("snapshot_meta", Kind::SnapshotHead, &meta());
    let mut state = State::default();
    for (index, request) in (1..).zip(requests()) {
        let _ = state.apply(index, &request); // refusals are part of the state too
    }
    for (table, pieces) in state.pieces(Purpose::Digest) {
        let (name, found) = (format!("table_{table}"), pieces.concat());
        assert_eq!(HEXLOWER.encode(&found), golden(&name, &found), "{name} has changed");
    }
}
