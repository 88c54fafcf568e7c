//! How customers share the budget of kept mail.

use mxfleet_base::smtp::Address;

use self::Kind::{Bounced, Junk, Silent, Spam};
use super::*;

/// The budget of these tests. It is freed down to 240,000, and an ordinary message has up to 1,000.
const BUDGET: u64 = 256_000;

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Spam,
    Junk,
    Bounced,
    Silent,
}

fn row(number: u64, owner: u64, kind: Kind, bytes: u64) -> KeptRecipient {
    let to = Recipient::new(Address::parse("jane@acme.test", false).unwrap());
    let allow = mxfleet_base::smtp::AllowRule::Impossible(String::new());
    let (author, subject, score, may_be_malware) = Default::default();
    let about = Quarantined { author, subject, score, may_be_malware, allow };
    let quarantined = (kind == Spam).then(|| Box::new(about));
    let (is_unknown, has_bounced) = (kind == Junk, kind == Bounced);
    KeptRecipient {
        id: EntryId::new(number, 1).unwrap(),
        index: 0,
        to: Recipient { owner: OwnerId::new(owner), is_unknown, has_bounced, ..to },
        failed_at: UnixTime::from_ms(number),
        bytes,
        dsn: None,
        reply: String::new(),
        message: Arc::new(KeptMessage { quarantined, ..KeptMessage::default() }),
    }
}

/// Groups of messages, the oldest first: their customer, their kind, their number and their size.
/// Returns how many of each group are kept.
fn survivors<const N: usize>(groups: [(u64, Kind, u64, u64); N]) -> [u64; N] {
    let mut all = Vec::new();
    for (group, (owner, kind, count, bytes)) in (0..).zip(groups) {
        all.extend((0..count).map(|at| row(group << 16 | at, owner, kind, bytes)));
    }
    let mut left = groups.map(|group| group.2);
    select_evictions(all.iter(), BUDGET)
        .iter()
        .for_each(|id| left[(id.micros() >> 16) as usize] -= 1);
    left
}

#[test]
fn the_budget_follows_the_size_of_the_disk() {
    assert_eq!([budget(500, 8000), budget(5000, 8000)], [500, 1000]);
}

#[test]
fn a_customer_loses_spam_then_junk_and_last_what_nobody_knows_of() {
    let with = |count| {
        survivors([
            (1, Silent, count, 1000),
            (1, Bounced, 50, 1000),
            (1, Junk, 50, 1000),
            (1, Spam, 50, 1000),
        ])
    };
    assert_eq!(with(120), [120, 50, 50, 20]);
    assert_eq!(with(170), [170, 50, 20, 0]);
    assert_eq!(with(220), [220, 20, 0, 0]);
}

#[test]
fn the_customer_who_uses_most_loses_its_oldest_mail() {
    let groups = [(1, Spam, 70, 1000), (2, Silent, 500, 1000), (2, Silent, 60, 1000)];
    assert_eq!(survivors(groups), [70, 110, 60]);
}

#[test]
fn the_only_message_of_a_customer_outlasts_older_and_smaller_spam_to_others() {
    let mut all = Vec::from_iter((1..2000).map(|number| row(number, number, Spam, 200)));
    all.push(row(1500, 5000, Spam, 1000));
    let evicted = select_evictions(all.iter(), BUDGET);
    assert!(evicted.len() > 700 && evicted.iter().all(|id| id.micros() < 1000));
}

#[test]
fn large_messages_to_a_few_customers_displace_nobody_else() {
    let large = |owner| (owner, Silent, 1, 100_000);
    let left = survivors([(1, Spam, 90, 1000), large(2), large(3), (4, Silent, 1, 900_000)]);
    assert_eq!(left, [90, 0, 1, 0]);
}

#[test]
fn only_an_eviction_that_frees_space_happens() {
    let mut all = Vec::from_iter((10..400).map(|number| row(number, 1, Silent, 1000)));
    // One message is also kept for a modest customer, and the other is still queued.
    all.extend([row(1, 1, Junk, 1000), row(1, 2, Junk, 1000), row(2, 1, Junk, 0)]);
    let evicted = select_evictions(all.iter(), BUDGET);
    assert!(!evicted.is_empty() && evicted.iter().all(|id| id.micros() >= 10));
}

#[test]
fn the_pages_of_two_hosts_list_each_row_once() {
    // Many rows have the same time, so a page can end among them.
    let one = |at: u64| KeptRecipient {
        failed_at: UnixTime::from_ms(at / 40),
        ..row(at, 1, if at.is_multiple_of(7) { Junk } else { Silent }, 1)
    };
    let rows = Vec::from_iter((0..133).map(one));
    let (mut listed, mut page) = (Vec::new(), None);
    loop {
        let mut all = KeptSummary::default();
        for host in [0, 1] {
            let own = Vec::from_iter(rows.iter().skip(host).step_by(2));
            all.add(KeptSummary::of(&own, page.as_ref()));
        }
        assert_eq!((all.recipients, all.skipped), (133, listed.len() as u64));
        listed.extend(all.first);
        let Some(next) = all.next_page else { break };
        page = Some(next.parse().unwrap());
    }
    assert!(listed.is_sorted_by_key(|row| std::cmp::Reverse((row.is_known, row.failed_at))));
    assert_eq!(std::collections::BTreeSet::from_iter(listed.iter().map(|row| &row.id)).len(), 133);
}
