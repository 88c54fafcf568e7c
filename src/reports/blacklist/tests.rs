//! Events wait in a bounded buffer, and are counted at most once.

use std::time::Duration;

use mxfleet_base::config::Limits;
use mxfleet_base::system::clock::wall_time;
use mxfleet_cluster::Cluster;
use mxfleet_spool::EntryId;
use mxfleet_state::blacklist::RecipientEvent;

use super::buffer::Buffer;
use super::*;

/// A rejection of the message with this number, which has arrived a minute ago.
fn rejected(message: u64, address: &str) -> RecipientEvent {
    let arrived = wall_time() - Duration::from_mins(1);
    let id = EntryId::new(arrived.us() + message, 1).unwrap();
    rejection(id, address.to_owned(), wall_time(), "550 5.1.1 unknown", Default::default())
}

fn counted(cluster: &Cluster, address: &str) -> usize {
    let entry = cluster.view().blacklist().entry(address, wall_time());
    entry.map_or(0, |entry| entry.rejections.len())
}

#[tokio::test]
async fn a_stopping_node_sends_all_events_in_several_batches() {
    let (recorder, cluster) = (EventRecorder::new(1, &Limits::default()), Cluster::detached());
    (0..2000).for_each(|n| recorder.record(rejected(n, &format!("u{n}@x.test"))));
    recorder.flush(&cluster).await;
    assert_eq!((recorder.pending(), cluster.view().blacklist().counts().tracked), (0, 2000));
    assert!(cluster.view().applied_index() > 1);
}

#[test]
fn a_batch_stays_the_same_until_it_is_finished_even_if_the_buffer_overflows() {
    let mut buffer = Buffer::default();
    buffer.push(rejected(1, "a@x.test"), 1);
    let first = buffer.batch(7);
    buffer.push(rejected(2, "b@x.test"), 1);
    buffer.push(rejected(3, "c@x.test"), 1);
    let again = buffer.batch(8);
    assert_eq!((again.id, again.events), (7, first.events));
    buffer.finish_batch();
    let pending = ["a@x.test", "b@x.test", "c@x.test"].map(|to| buffer.has_rejection(to));
    assert_eq!((pending, buffer.batch(9).id, buffer.len()), ([false, false, true], 9, 1));
}

#[tokio::test]
async fn a_rejection_repeated_after_a_crash_counts_once() {
    let cluster = Cluster::detached();
    let id = EntryId::new(wall_time().us(), 1).unwrap();
    for _process in 0..2 {
        let recorder = EventRecorder::new(1, &Limits::default());
        recorder.record(rejection(
            id,
            "a@x.test".to_owned(),
            wall_time(),
            "550 5.1.1 unknown",
            Default::default(),
        ));
        recorder.flush(&cluster).await;
    }
    assert_eq!(counted(&cluster, "a@x.test"), 1);
}

#[tokio::test]
async fn a_full_buffer_drops_the_oldest() {
    let limits = Limits { blacklist_backlog_max: 5, ..Limits::default() };
    let (recorder, cluster) = (EventRecorder::new(1, &limits), Cluster::detached());
    (0..8).for_each(|n| recorder.record(rejected(n, &format!("u{n}@x.test"))));
    assert_eq!(recorder.pending(), 5);
    recorder.flush(&cluster).await;
    let counted: Vec<_> = (0..8).map(|n| counted(&cluster, &format!("u{n}@x.test"))).collect();
    assert_eq!(counted, [0, 0, 0, 1, 1, 1, 1, 1]);
}

#[tokio::test]
async fn accepted_mail_clears_rejections() {
    let (recorder, cluster) = (EventRecorder::new(1, &Limits::default()), Cluster::detached());
    assert!(!recorder.has_rejections(&cluster.view(), "a@x.test"));
    recorder.record(rejected(1, "a@x.test"));
    assert!(recorder.has_rejections(&cluster.view(), "a@x.test"), "pending");
    recorder.flush(&cluster).await;
    assert!(recorder.has_rejections(&cluster.view(), "a@x.test"), "counted");
    recorder
        .record(RecipientEvent::Accepted { address: "a@x.test".into(), owner: Default::default() });
    recorder.flush(&cluster).await;
    assert_eq!(counted(&cluster, "a@x.test"), 0);
}
