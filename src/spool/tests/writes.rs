//! How much the spool writes and keeps, whatever the sizes of texts, envelopes and replies.

use std::time::Duration;

use mxfleet_base::config::Limits;
use mxfleet_base::share::Party;
use mxfleet_base::smtp::{DsnKind, Envelope, Generated, GeneratedKind};

use super::support::*;
use crate::sim_fs::{Random, SimFs};
use crate::{Draft, EntryId, Spool, StatusUpdate};

/// All writes stay within this multiple of the records that the spool was asked to store.
const WRITES_FACTOR_MAX: u64 = 3;
/// No spool of these tests has work for this many tasks of housekeeping.
const STEPS_MAX: usize = 2000;

/// Returns a size below `most`. Each order of magnitude is equally likely.
fn size(random: &mut Random, most: u64) -> usize {
    let bound = (most >> (random.next_u64() % u64::from(most.ilog2()))).max(1);
    usize::try_from(random.next_u64() % bound).unwrap()
}

fn any_envelope(random: &mut Random) -> Envelope {
    let mut envelope = envelope(&vec!["jane@one.test"; 1 + size(random, 64)]);
    let orcpt = "x".repeat(size(random, 500));
    envelope.recipients.iter_mut().for_each(|to| to.orcpt = Some(orcpt.clone()));
    envelope
}

fn settle(spool: &Spool, context: &str) {
    let is_idle = (0..STEPS_MAX).any(|_| !housekeeping_step(spool).unwrap());
    assert!(is_idle, "{context}: an idle spool keeps writing");
}

/// Stores, defers or ends a message at random. `queued` has the messages with their recipients.
async fn act(spool: &Spool, random: &mut Random, queued: &mut Vec<(EntryId, u32)>, ending: u64) {
    let chosen = usize::try_from(random.next_u64() % 1000).unwrap() % queued.len().max(1);
    match (random.next_u64() % 10, queued.get(chosen).copied()) {
        (kind, Some((id, recipients))) if kind < ending => {
            spool.record(id, (0..recipients).map(delivered).collect());
            queued.swap_remove(chosen);
        }
        (5 | 6, Some((id, recipients))) => {
            let text = "4".repeat(size(random, 512));
            let mut updates: Vec<_> = (0..recipients).map(|to| deferred(to, 1, 9)).collect();
            for update in &mut updates {
                let StatusUpdate::Deferred { reply, .. } = update else { panic!("a deferral") };
                reply.clone_from(&text);
            }
            spool.record(id, updates);
        }
        _ => {
            let (mut draft, envelope) = (spool.begin(0).unwrap(), any_envelope(random));
            let recipients = u32::try_from(envelope.recipients.len()).unwrap();
            draft.push(&vec![b'x'; size(random, 160 << 10)]).await.unwrap();
            queued.push((draft.commit(envelope).await.unwrap().id, recipients));
        }
    }
    spool.flush().await.unwrap();
}

#[tokio::test]
async fn writes_are_in_proportion_to_what_is_stored_and_end_when_the_spool_is_idle() {
    let first = std::env::var("SPOOL_SEED").map_or(0, |seed| seed.parse().unwrap());
    for seed in first..first + 10 {
        let (fs, mut random, context) = (SimFs::new(), Random(seed), format!("SPOOL_SEED={seed}"));
        let (spool, _) = open(&fs);
        let (mut queued, mut stored) = (Vec::new(), 0);
        for _ in 0..150 {
            let before = fs.written_bytes();
            act(&spool, &mut random, &mut queued, seed % 5).await;
            stored += fs.written_bytes() - before;
            settle(&spool, &context);
        }
        let written = fs.written_bytes();
        assert!(written <= WRITES_FACTOR_MAX * stored, "{context}: {written} bytes for {stored}");
        let live = |spool: &Spool| -> u64 {
            spool.handle.shared.index.lock().segments.iter().map(|(_, it)| it.live).sum()
        };
        // After a restart, it counts the same. Then all text of ended messages is overdue at once.
        let limits = Limits { delivered_text_retention: Duration::ZERO, ..limits() };
        let (restarted, _) = open_with(&fs.copy(), limits);
        assert_eq!(live(&restarted), live(&spool), "{context}");
        settle(&restarted, &context);
        assert_eq!(restarted.ids(), spool.ids(), "{context}");
    }
}

async fn begin_slowly(spool: &Spool, text: &[u8]) -> Draft {
    let mut draft = spool.begin(0).unwrap();
    draft.push(text).await.unwrap();
    draft.chunks_written().await.unwrap();
    draft
}

/// Fills about a segment with mail that is delivered at once.
async fn pass_mail(spool: &Spool) {
    for number in 0..10 {
        let queued = put(spool, &["a@one.test"], &text(number, 7000)).await.unwrap();
        spool.record(queued.id, vec![delivered(0)]);
    }
    spool.flush().await.unwrap();
}

#[tokio::test]
async fn a_draft_keeps_no_more_than_it_has_written() {
    let fs = SimFs::new();
    let limits = Limits { segment_bytes: 256 << 10, ..limits() };
    let (spool, _) = open_with(&fs, limits.clone());
    let mut drafts = Vec::new();
    for number in 0..8 {
        drafts.push(begin_slowly(&spool, &text(number, 20 * KIB)).await);
        for _ in 0..4 {
            pass_mail(&spool).await;
        }
        settle(&spool, "drafts");
    }
    assert!(spool.stats().segments <= 2, "{:?}", spool.stats());
    let mut ids = Vec::new();
    for mut draft in drafts {
        assert!(draft.text().await.unwrap().next_chunk().await.unwrap().is_some());
        ids.push(draft.commit(envelope(&["a@one.test"])).await.unwrap().id);
    }
    let (restarted, _) = open_with(&fs.crash(1), limits);
    for (number, id) in (0..).zip(ids) {
        assert!(text_of(&restarted.load(id).unwrap().unwrap()).await == text(number, 20 * KIB));
    }
}

#[tokio::test]
async fn an_envelope_counts_against_the_share() {
    let fs = SimFs::new();
    fs.set_capacity(Some(1 << 20));
    let (spool, _) = open(&fs);
    let mut envelope = envelope(&["jane@one.test"; 40]);
    envelope.recipients.iter_mut().for_each(|to| to.orcpt = Some("x".repeat(500)));
    let mut count = 0;
    while spool.is_within_share(Party::RoleMail, 0) {
        spool.begin(0).unwrap().commit(envelope.clone()).await.unwrap();
        count += 1;
    }
    // Each takes more than 20 KB, and reserves as much for results. A fifth of the disk is 200 KB.
    assert!((3..=5).contains(&count), "{count}");
    assert!(spool.is_within_share(Party::Bounces, 0));
}

#[tokio::test]
async fn one_client_cannot_fill_the_share_of_bounces() {
    let fs = SimFs::new();
    fs.set_capacity(Some(2 << 20));
    let (spool, _) = open(&fs);
    let [stranger, other] =
        [[192, 0, 2, 1], [198, 51, 100, 1]].map(|ip| Party::of_client(ip.into()));
    let to = envelope(&["a@junk.test"]).recipients[0].address.clone();
    let about = Generated {
        kind: GeneratedKind::Dsn(DsnKind::Failed),
        id: "a".into(),
        recipients: vec![0],
    };
    let bounce = Envelope {
        generated: Some(about),
        ..Envelope::for_generated([&to], "mx.test", 1, true, false)
    };
    let mut ids = Vec::new();
    while spool.has_room_for_bounce(stranger) {
        let id = spool.begin(0).unwrap().commit(bounce.clone()).await.unwrap().id;
        spool.charge_bounce(id, stranger);
        ids.push(id);
    }
    assert!(spool.has_room_for_bounce(other));
    for id in ids {
        spool.record(id, vec![delivered(0)]);
    }
    spool.flush().await.unwrap();
    let index = spool.handle.shared.index.lock();
    assert_eq!((index.totals.causes.len(), index.totals.caused.held(stranger)), (0, 0));
}
