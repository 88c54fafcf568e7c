//! How customers share the budget of kept mail.

use super::*;

const KNOWN: bool = false;
const JUNK: bool = true;

fn row(index: u32, owner: u64, is_unknown: bool, bytes: u64) -> KeptRecipient {
    let to = Recipient::new(Address::parse("jane@acme.test", false).unwrap());
    KeptRecipient {
        id: EntryId::new(1, 1).unwrap(),
        index,
        to: Recipient { owner: OwnerId::new(owner), is_unknown, ..to },
        failed_at: UnixTime::from_ms(index.into()),
        bytes,
        reply: String::new(),
        message: Arc::default(),
    }
}

/// Groups of messages, the oldest first: their customer, their kind, their number and their size.
/// Returns how many of each group a budget of 1,600 bytes keeps. It is freed down to 1,500.
fn survivors<const N: usize>(groups: [(u64, bool, usize, u64); N]) -> [usize; N] {
    let mut all = Vec::new();
    for (index, (owner, is_unknown, count, bytes)) in (0..).zip(groups) {
        all.extend(vec![row(index, owner, is_unknown, bytes); count]);
    }
    let mut left = groups.map(|group| group.2);
    budget::evict(all.iter().collect(), 1600).iter().for_each(|row| left[row.index as usize] -= 1);
    left
}

#[test]
fn the_quarantine_gets_what_failed_mail_leaves() {
    let allow = mxfleet_base::smtp::AllowRule::Impossible(String::new());
    let (author, subject, score, may_be_malware) = Default::default();
    let quarantined = Some(Box::new(Quarantined { author, subject, score, may_be_malware, allow }));
    let message = Arc::new(KeptMessage { quarantined, ..KeptMessage::default() });
    let kinds = [row(0, 1, JUNK, 1), KeptRecipient { message, ..row(1, 1, KNOWN, 1) }];
    for (counts, free, expected) in [
        ([0, 2000], u64::MAX, [0, 1500]),
        ([1200, 2000], u64::MAX, [1200, 375]),
        ([2000, 400], u64::MAX, [1125, 400]),
        ([500, 2000], 0, [500, 0]),
    ] {
        let all = (0..2).flat_map(|kind| std::iter::repeat_n(&kinds[kind], counts[kind]));
        let mut left = counts;
        let mut used = Usage::default();
        all.clone().for_each(|row| used.count(row, u64::saturating_add));
        select_evictions(all, used, 1600, free)
            .iter()
            .for_each(|row| left[row.index as usize] -= 1);
        assert_eq!(left, expected, "{counts:?}");
    }
}

#[test]
fn nothing_goes_within_the_budget() {
    assert_eq!(survivors([(1, JUNK, 160, 10)]), [160]);
}

#[test]
fn junk_goes_before_older_mail_for_addresses_that_worked() {
    let groups = [(1, KNOWN, 100, 10), (1, JUNK, 900, 10), (2, JUNK, 900, 10)];
    assert_eq!(survivors(groups), [100, 0, 50]);
}

#[test]
fn the_customer_who_uses_most_loses_its_oldest_mail() {
    let groups = [(1, KNOWN, 70, 10), (2, KNOWN, 500, 10), (2, KNOWN, 60, 10)];
    assert_eq!(survivors(groups), [70, 20, 60]);
}

#[test]
fn nobody_displaces_the_reserved_part_of_a_new_customer() {
    assert_eq!(survivors([(1, JUNK, 60, 10), (2, KNOWN, 900, 10)]), [40, 110]);
}

#[test]
fn a_message_beyond_the_budget_displaces_only_itself() {
    assert_eq!(survivors([(1, KNOWN, 100, 10), (1, KNOWN, 1, 5000)]), [100, 0]);
}
