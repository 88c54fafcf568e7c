//! Transfer of entries between hosts, and copies of new ones.

use std::sync::{Arc, Weak};

use futures_util::future::BoxFuture;

use super::support::*;
use crate::sim_fs::{EIO, SimFs};
use crate::{EntryId, Hold, Message, MessageCopy, Queued, Replica, Spool, SpoolError, TextStream};

fn foreign(number: u64) -> EntryId {
    EntryId::new(1_780_000_000_000_000 + number, 9).unwrap()
}

/// Store a copy of `message` under its id.
async fn copy(spool: &Spool, message: &Message, hold: Hold) {
    let mut draft = spool.begin_copy(message.id, message.bytes).unwrap();
    draft.push(&text_of(message).await).await.unwrap();
    let (envelope, states) = (message.envelope.as_ref().clone(), message.states.clone());
    draft.commit_copy(MessageCopy { envelope, states, hold }).await.unwrap();
}

/// Another host that stores messages of even sizes only.
struct OtherHost(Spool);

impl Replica for OtherHost {
    fn stream(&self, _: EntryId) -> Option<TextStream> {
        None
    }

    fn copy<'a>(
        &'a self,
        queued: &'a Queued,
        _: Option<TextStream>,
    ) -> BoxFuture<'a, Result<(), SpoolError>> {
        Box::pin(async {
            // Otherwise a review that runs now would delete the copy.
            assert!(self.0.owns(queued.id), "{} is being stored", queued.id);
            if queued.bytes.is_multiple_of(2) { Ok(()) } else { Err(SpoolError::NotCopied) }
        })
    }
}

#[tokio::test]
async fn a_message_exists_while_it_is_copied_and_only_if_that_succeeds() {
    let (spool, _) = open(&SimFs::new());
    let host = Arc::new(OtherHost(spool.clone()));
    let replica: Weak<OtherHost> = Arc::downgrade(&host);
    spool.replicate_with(replica);
    for bytes in [300, 50_000] {
        let copied = put(&spool, &["a@one.test"], &text(1, bytes)).await.unwrap();
        let refused = put(&spool, &["a@one.test"], &text(2, bytes + 1)).await;
        assert!(matches!(refused, Err(SpoolError::NotCopied)), "{refused:?}");
        spool.flush().await.unwrap();
        spool.flush().await.unwrap();
        assert_eq!(spool.ids(), [copied.id]);
        let ended = spool.take_ended();
        assert!(ended.len() == 1 && ended[0] > copied.id, "the refused one has ended: {ended:?}");
        spool.remove_copy(copied.id);
    }
}

#[tokio::test]
async fn a_message_ends_with_its_last_outcome_and_a_restart_repeats_that() {
    let fs = SimFs::new();
    let (spool, _) = open(&fs);
    let id = put(&spool, &["a@one.test", "b@one.test"], &text(1, 300)).await.unwrap().id;
    let removed = put(&spool, &["a@one.test"], &text(2, 300)).await.unwrap().id;
    spool.record(id, vec![delivered(0)]);
    spool.remove_copy(removed);
    spool.flush().await.unwrap();
    assert_eq!((spool.take_ended(), spool.open_recipients(id)), (vec![], 1));
    spool.record(id, vec![delivered(1)]);
    spool.flush().await.unwrap();
    spool.ended().await;
    assert_eq!(spool.take_ended(), [id]);
    assert_eq!(open(&fs.kill()).0.take_ended(), [id]);
}

#[tokio::test]
async fn a_copy_keeps_its_id_text_and_recipient_states() {
    let (from, to) = (SimFs::new(), SimFs::new());
    let (sender, _) = open(&from);
    for bytes in [300, 50_000] {
        let to_three = ["a@one.test", "b@two.test", "c@two.test"];
        let queued = put(&sender, &to_three, &text(bytes as u64, bytes)).await.unwrap();
        sender.record(queued.id, vec![delivered(0), deferred(1, 4, 9_000_000)]);
    }
    sender.flush().await.unwrap();
    let hold = Hold::Copy { owner: 3, held: false };
    let (receiver, _) = open(&to);
    for id in sender.ids() {
        copy(&receiver, &sender.load(id).unwrap().unwrap(), hold).await;
    }
    let check = async |receiver: &Spool, context: &str| {
        assert_eq!(receiver.ids(), sender.ids(), "{context}");
        for id in sender.ids() {
            let (old, new) =
                (sender.load(id).unwrap().unwrap(), receiver.load(id).unwrap().unwrap());
            assert_eq!((&new.envelope, &new.states), (&old.envelope, &old.states), "{context}");
            assert_eq!(text_of(&new).await, text_of(&old).await, "{context}");
            assert_eq!(receiver.hold_of(id), Some(hold), "{context}");
        }
        assert_eq!((receiver.stats().recipients, receiver.stats().copies), (0, 2), "{context}");
    };
    check(&receiver, "at once").await;
    receiver.close().await.unwrap();
    let (receiver, recovered) = open(&to);
    assert!(recovered.map(Result::unwrap).all(|entry| entry.hold == hold));
    check(&receiver, "after a restart").await;
    for number in 0..60 {
        let queued = put(&receiver, &["a@one.test"], &text(number, 5000)).await.unwrap();
        receiver.record(queued.id, vec![delivered(0)]);
    }
    receiver.flush().await.unwrap();
    housekeeping(&receiver);
    check(&receiver, "after compaction").await;
}

#[tokio::test]
async fn a_transferred_entry_is_kept_until_it_is_removed() {
    let fs = SimFs::new();
    let (spool, _) = open(&fs);
    let id = put(&spool, &["a@one.test"], &text(1, 300)).await.unwrap().id;
    spool.set_hold(id, Hold::Outgoing { to: 300, held: false });
    spool.flush().await.unwrap();
    spool.close().await.unwrap();
    let (spool, _) = open(&fs);
    assert_eq!(spool.with_hold(Hold::is_copy), [(id, Hold::Outgoing { to: 300, held: false })]);
    spool.remove_copy(id);
    spool.flush().await.unwrap();
    spool.close().await.unwrap();
    assert!(recovered_ids(open(&fs).1).is_empty());
}

#[tokio::test]
async fn an_entry_can_be_transferred_back() {
    for bytes in [300, 20_000] {
        let fs = SimFs::new();
        let (spool, _) = open(&fs);
        let (other, _) = open(&SimFs::new());
        let original = put(&other, &["a@one.test"], &text(7, bytes)).await.unwrap();
        let message = other.load(original.id).unwrap().unwrap();
        // Another entry keeps the first segment.
        put(&spool, &["stays@one.test"], &text(8, 40_000)).await.unwrap();
        copy(&spool, &message, Hold::No).await;
        fill(&spool).await;
        spool.remove_copy(message.id);
        spool.flush().await.unwrap();
        fill(&spool).await;
        copy(&spool, &message, Hold::No).await;
        fill(&spool).await;
        housekeeping(&spool);
        assert!(spool.hold_of(message.id).is_some());
        spool.close().await.unwrap();
        let (spool, recovered) = open(&fs);
        assert!(recovered_ids(recovered).contains(&message.id), "{bytes} bytes");
        housekeeping(&spool);
        spool.close().await.unwrap();
        assert!(recovered_ids(open(&fs).1).contains(&message.id), "{bytes} bytes");
    }
}

#[tokio::test]
async fn an_update_that_changes_nothing_is_not_written() {
    let fs = SimFs::new();
    let (spool, _) = open(&fs);
    let (other, _) = open(&SimFs::new());
    let original = put(&other, &["a@one.test"], &text(7, 300)).await.unwrap();
    let message = other.load(original.id).unwrap().unwrap();
    let hold = Hold::Copy { owner: 9, held: false };
    copy(&spool, &message, hold).await;
    let written = async || {
        spool.flush().await.unwrap();
        fs.names().iter().map(|path| fs.content(path)).collect::<Vec<_>>()
    };
    let before = written().await;
    spool.update_copy(message.id, Some(9), &message.states, hold);
    assert!(written().await == before);
    spool.update_copy(message.id, Some(9), &message.states, Hold::Copy { owner: 9, held: true });
    assert!(written().await != before);
}

#[tokio::test]
async fn a_release_that_a_failing_disk_skips_is_reported_once() {
    let fs = SimFs::new();
    let ((spool, _), (other, _)) = (open(&fs), open(&SimFs::new()));
    let id = put(&other, &["a@one.test"], &text(7, 300)).await.unwrap().id;
    copy(&spool, &other.load(id).unwrap().unwrap(), Hold::Copy { owner: 9, held: false }).await;
    fs.fail_syncs(Some(EIO));
    spool.update_copy(id, Some(9), &[], Hold::Copy { owner: 9, held: true });
    assert!(spool.flush().await.is_err() && !spool.take_skipped(), "this change waits");
    spool.release_copy(id, 9);
    assert!(spool.flush().await.is_err());
    assert_eq!([spool.take_skipped(), spool.take_skipped()], [true, false]);
}

/// Store and deliver enough mail to fill a segment.
async fn fill(spool: &Spool) {
    for number in 0..14 {
        let queued = put(spool, &["a@one.test"], &text(number, 5000)).await.unwrap();
        spool.record(queued.id, vec![delivered(0)]);
    }
    spool.flush().await.unwrap();
}

#[tokio::test]
async fn a_copy_without_undelivered_recipients_is_rejected() {
    let (spool, _) = open(&SimFs::new());
    let mut draft = spool.begin_copy(foreign(1), 5).unwrap();
    draft.push(b"text\r\n").await.unwrap();
    let (envelope, hold) = (envelope(&["a@one.test"]), Hold::No);
    assert!(draft.commit_copy(MessageCopy { envelope, states: Vec::new(), hold }).await.is_err());
    assert!(spool.ids().is_empty());
}
