//! The checks of the fuzz targets for bytes from disks and other nodes. The tests below run them on
//! damaged copies of the golden files.
//!
//! Each check uses the bytes as they are, and again in an envelope with a valid checksum, so that
//! they reach the decoder.

use mxfleet_state::hosts::NewHost;
use mxfleet_state::{Command, Request, State};
use mxfleet_util::codec::Kind;
use mxfleet_util::{UnixTime, codec};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::raft::{Entry, Outcomes, Vote, snapshot};
use crate::transport::wire::{Answer, Ask, Call};

/// The maximum number of requests applied from one input.
const REQUESTS_MAX: usize = 64;

/// Every input is refused, or decoded to a value that is encoded and decoded to itself.
pub fn decode(data: &[u8]) {
    round_trip::<Entry>(Kind::Entry, data);
    round_trip::<Vote>(Kind::Meta, data);
    round_trip::<Vec<Request>>(Kind::Batch, data);
    round_trip::<Call>(Kind::Call, data);
    round_trip::<Answer>(Kind::Answer, data);
    round_trip::<Outcomes>(Kind::Answer, data);
    round_trip::<(NewHost, Vec<u8>)>(Kind::Join, data);
}

fn round_trip<T: Serialize + DeserializeOwned>(kind: Kind, data: &[u8]) {
    for bytes in [data.to_vec(), codec::seal(kind, data)] {
        let Ok(value) = codec::decode::<T>(kind, &bytes) else { continue };
        let Ok(once) = codec::encode(kind, &value) else { continue };
        let again: Result<T, _> = codec::decode(kind, &once);
        let twice = again.and_then(|value| codec::encode(kind, &value));
        assert_eq!(Ok(once), twice, "the value changed");
    }
}

/// A call from another node. Its requests can be applied to a state, and the state can be written
/// to parts and read again.
pub fn call(data: &[u8]) {
    let Ok(call) = Call::decode(&codec::seal(Kind::Call, data)) else { return };
    let requests = match call.ask {
        Ask::Propose(request) => vec![Request::clone(&request)],
        Ask::Append(append) => append
            .entries
            .into_iter()
            .filter_map(|entry| match entry.payload {
                openraft::EntryPayload::Normal(batch) => {
                    batch.read().ok().map(|(requests, _)| requests)
                }
                _ => None,
            })
            .flatten()
            .collect(),
        _ => return,
    };
    apply(&requests);
}

/// Requests that share a log entry, as in [`call`].
pub fn requests(data: &[u8]) {
    if let Ok(requests) =
        codec::decode::<Vec<Request>>(Kind::Batch, &codec::seal(Kind::Batch, data))
    {
        apply(&requests);
    }
}

fn apply(requests: &[Request]) {
    let mut state = State::default();
    for (index, request) in (1..).zip(requests.iter().take(REQUESTS_MAX)) {
        let (first, again) = (state.apply(index, request), state.apply(index, request));
        assert_eq!(first, again, "a repeated request has the same outcome");
    }
    assert!(snapshot::digest(&state.restored()).ok() == snapshot::digest(&state).ok());
}

/// A snapshot file, and a piece of rows with a valid checksum, whose first byte selects its place in
/// an empty snapshot. The state that is read from it can apply commands.
pub fn snapshot(data: &[u8]) {
    if let Ok((_, state)) = snapshot::read_from(data, None) {
        assert!(snapshot::digest(&state).is_ok());
    }
    let Some((place, piece)) = data.split_first() else { return };
    let mut parts = State::default().parts();
    parts.insert(usize::from(*place) % parts.len(), codec::seal(Kind::SnapshotPart, piece));
    let Ok(mut state) = State::load(&mut parts.into_iter().map(Ok)) else { return };
    assert!(snapshot::digest(&state).is_ok());
    let tick = Request {
        id: 1,
        actor: "fleet".to_owned(),
        host: None,
        at: UnixTime::from_ms(1_800_000_000_000),
        expected_version: None,
        command: Command::Tick,
    };
    // Any outcome will do.
    let _ = state.apply(state.applied_index().saturating_add(1), &tick);
}

#[cfg(test)]
mod tests {
    use data_encoding::HEXLOWER;
    use mxfleet_state::mix;

    use super::*;

    /// The bodies of all golden files.
    fn corpus() -> Vec<Vec<u8>> {
        let folder = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
        let files = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
        let read = |path| {
            let text = std::fs::read_to_string(path).unwrap();
            HEXLOWER.decode(text.trim_end().as_bytes()).unwrap().split_off(codec::HEAD_BYTES)
        };
        let mut all: Vec<Vec<u8>> = files.map(read).collect();
        all.sort();
        all
    }

    /// A copy of `data` with some bytes changed, inserted or removed.
    fn damaged(data: &[u8], seed: u64) -> Vec<u8> {
        let mut next = seed;
        let mut below = |end: usize| {
            next = mix(next.wrapping_add(1));
            usize::try_from(next % (end as u64).max(1)).unwrap()
        };
        let mut copy = data.to_vec();
        for _ in 0..=below(4) {
            let at = below(copy.len());
            match below(4) {
                0 if at < copy.len() => copy[at] ^= 1 << below(8),
                1 if at < copy.len() => copy[at] = [0, 1, 0x7f, 0xfb, 0xfc, 0xfd, 0xff][below(7)],
                2 => copy.insert(at, [0, 253, 255][below(3)]),
                _ => copy.truncate(copy.len() - below(copy.len().min(8) + 1)),
            }
        }
        copy
    }

    #[test]
    fn damaged_golden_files_are_decoded_or_refused() {
        for (number, data) in (0_u64..).zip(corpus()) {
            for seed in 0..60 {
                let bytes = damaged(&data, number << 32 | seed);
                decode(&bytes);
                snapshot(&bytes);
                call(&bytes);
                requests(&bytes);
            }
        }
    }

    #[test]
    fn a_damaged_snapshot_is_read_or_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("x");
        let mut state = State::default();
        let requests = corpus().into_iter().filter_map(|data| {
            codec::decode::<Vec<Request>>(Kind::Batch, &codec::seal(Kind::Batch, &data)).ok()
        });
        for (index, request) in (1..).zip(requests.flatten()) {
            let _ = state.apply(index, &request); // refusals are part of the state as well
        }
        let file = std::fs::File::create_new(&path).unwrap();
        snapshot::write_to(&file, 7, &Default::default(), &state).unwrap();
        let good = std::fs::read(path).unwrap();
        assert!(snapshot::read_from(good.as_slice(), None).is_ok());
        for seed in 0..2000 {
            snapshot(&damaged(&good, seed));
        }
    }
}
