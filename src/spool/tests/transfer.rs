//! Transfer of entries between hosts, and copies of new ones.

use std::sync::{Arc, Weak};

use futures_util::future::BoxFuture;

use super::support::*;
use crate::sim_fs::{EIO, SimFs};
use crate::{
    EntryId, Hold, Message, MessageCopy, MessageRecord, Ownership, Queued, Replica, Spool,
    SpoolError, TextStream,
};

fn foreign(number: u64) -> EntryId {
    EntryId::new(1_780_000_000_000_000 + number, 9).unwrap()
}

fn take_ended(spool: &Spool) -> Vec<EntryId> {
    spool.take_changes().iter().filter(|change| change.has_ended).map(|change| change.id).collect()
}

/// Store a copy of `message` under its id.
async fn copy(spool: &Spool, message: &Message, ownership: Ownership) {
    let mut draft = spool.begin_copy(message.id, message.bytes).unwrap();
    draft.push(&text_of(message).await).await.unwrap();
    let (envelope, states) = (message.envelope.as_ref().clone(), message.states.clone());
    draft.commit_copy(MessageCopy { envelope, states, ownership }).await.unwrap();
}

/// Another host that stores messages of even sizes only.
struct OtherHost(Spool);

impl Replica for OtherHost {
    fn stream(&self, _: EntryId) -> Option<TextStream> {
        None
    }

    fn holder_for(&self, _: &mxfleet_base::smtp::Envelope, _: Option<&TextStream>) -> Option<u16> {
        Some(9)
    }

    fn copies_kept(&self) -> Option<mxfleet_util::Since<19>> {
        None
    }

    fn copy_later(&self, _: EntryId) {}

    fn copy<'a>(
        &'a self,
        queued: &'a Queued,
        _: Ownership,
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
        let ended = take_ended(&spool);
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
    assert_eq!(take_ended(&spool), []);
    spool.record(id, vec![delivered(1)]);
    spool.flush().await.unwrap();
    spool.changed().await;
    assert_eq!(take_ended(&spool), [id]);
    assert_eq!(take_ended(&open(&fs.kill()).0), [id]);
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
    let hold = Hold::Copy { held: false };
    let (receiver, _) = open(&to);
    for id in sender.ids() {
        copy(&receiver, &sender.load(id).unwrap().unwrap(), Ownership::new(9, Some(3))).await;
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
    spool.revise_ownership(id, |it| it.with_owner(300));
    spool.flush().await.unwrap();
    spool.close().await.unwrap();
    let (spool, _) = open(&fs);
    assert_eq!(spool.select(|_, _| true), [(id, Ownership::new(3, None).with_owner(300))]);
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
        copy(&spool, &message, message.ownership).await;
        fill(&spool).await;
        spool.remove_copy(message.id);
        spool.flush().await.unwrap();
        fill(&spool).await;
        copy(&spool, &message, message.ownership).await;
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
    let first = Ownership::new(9, Some(3));
    copy(&spool, &message, first.with_parked(true)).await;
    let merge =
        |it| spool.merge(message.id, &MessageRecord::new(it, vec![None]), &message.states).unwrap();
    let written = async || {
        spool.flush().await.unwrap();
        fs.names().iter().map(|path| fs.content(path)).collect::<Vec<_>>()
    };
    let before = written().await;
    [first, first.with_parked(true)].into_iter().for_each(merge);
    assert!(written().await == before);
    merge(first.with_held(true));
    assert!(written().await != before);
}

#[tokio::test]
async fn a_failing_disk_refuses_to_change_a_copy() {
    let fs = SimFs::new();
    let ((spool, _), (other, _)) = (open(&fs), open(&SimFs::new()));
    let id = put(&other, &["a@one.test"], &text(7, 300)).await.unwrap().id;
    copy(&spool, &other.load(id).unwrap().unwrap(), Ownership::new(9, Some(3))).await;
    fs.fail_syncs(Some(EIO));
    spool.set_held(id, true);
    assert!(spool.flush().await.is_err());
    assert!(spool.merge(id, &MessageRecord::Ended, &[]).is_err());
}

#[tokio::test]
async fn the_digests_of_two_hosts_differ_until_they_have_merged_their_records() {
    let (owner, _) = open(&SimFs::new());
    let config = crate::SpoolConfig {
        dir: "/spool".into(),
        node_id: 9,
        limits: Arc::clone(&owner.handle.shared.limits),
    };
    let (holder, _) = Spool::open(config, Arc::new(SimFs::new())).unwrap();
    let id = put(&owner, &["a@one.test", "b@one.test"], &text(7, 300)).await.unwrap().id;
    copy(&holder, &owner.load(id).unwrap().unwrap(), Ownership::new(3, None)).await;
    let changes: [&dyn Fn(); 4] = [
        &|| _ = owner.revise_ownership(id, |it| it.with_holder(Some(9))),
        &|| owner.set_held(id, true),
        &|| owner.record(id, vec![delivered(1)]),
        &|| owner.record(id, vec![delivered(0)]),
    ];
    for change in changes {
        change();
        owner.flush().await.unwrap();
        assert!(owner.digest(9).difference(&holder.digest(3)).may_contain(id));
        holder.merge(id, &owner.record_of(id).unwrap_or(MessageRecord::Ended), &[]).unwrap();
        holder.flush().await.unwrap();
        assert_eq!(owner.digest(9), holder.digest(3));
    }
    assert!(holder.digest(3).is_empty() && holder.ids().is_empty());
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
    let (envelope, ownership) = (envelope(&["a@one.test"]), Ownership::default());
    assert!(
        draft.commit_copy(MessageCopy { envelope, states: Vec::new(), ownership }).await.is_err()
    );
    assert!(spool.ids().is_empty());
}
