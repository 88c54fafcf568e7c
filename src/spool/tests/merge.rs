//! The laws that let hosts merge records in any order, and any number of times.

use proptest::prelude::*;

use crate::codec::Input;
use crate::{MessageRecord, Ownership, RecipientOutcome};

/// One of the changes that hosts make.
fn change(old: Ownership, (kind, host): (u8, u16)) -> Ownership {
    match kind {
        0 => old.with_owner(host),
        1 => old.with_holder(Some(host)),
        2 => old.with_parked(host == 1),
        _ => old.with_held(!old.is_held()),
    }
}

/// Short histories of few hosts, so that two of them often have the same epoch and sequence.
fn ownership() -> impl Strategy<Value = Ownership> {
    let first = Ownership::new(1, Some(2)).with_copies_kept(mxfleet_util::Since::decoded(()));
    prop::collection::vec((0..4_u8, 1..4_u16), 0..4)
        .prop_map(move |all| all.into_iter().fold(first, change))
}

fn record() -> impl Strategy<Value = MessageRecord> {
    let outcomes = &[
        RecipientOutcome::Delivered,
        RecipientOutcome::Suppressed,
        RecipientOutcome::Kept,
        RecipientOutcome::Quarantined,
    ];
    let outcome = prop::option::weighted(0.5, prop::sample::select(outcomes));
    (ownership(), prop::collection::vec(outcome, 3))
        .prop_map(|(it, outcomes)| MessageRecord::new(it, outcomes))
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 2000,
        rng_seed: prop::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn merging_is_commutative(a in record(), b in record()) {
        prop_assert_eq!(a.merge(&b), b.merge(&a));
    }

    #[test]
    fn merging_is_associative(a in record(), b in record(), c in record()) {
        prop_assert_eq!(a.merge(&b).merge(&c), a.merge(&b.merge(&c)));
    }

    #[test]
    fn merging_is_idempotent(a in record(), b in record()) {
        prop_assert_eq!(&a.merge(&a), &a);
        prop_assert!(a.merge(&b).includes(&b));
    }

    #[test]
    fn a_recipient_never_goes_back(a in record(), b in record()) {
        let merged = a.merge(&b);
        prop_assert!(a.progress().zip(merged.progress()).all(|(before, after)| before <= after));
    }

    #[test]
    fn each_change_wins_against_its_origin(old in ownership(), step in (0..4_u8, 1..4_u16)) {
        let new = change(old, step);
        prop_assert!(new != old && old.merge(new) == new);
    }

    #[test]
    fn a_takeover_undoes_no_order_that_it_has_missed(old in ownership()) {
        let merged = old.with_held(!old.is_held()).merge(old.with_owner(3));
        prop_assert_eq!((merged.owner(), merged.is_held()), (3, !old.is_held()));
    }

    #[test]
    fn an_ownership_can_be_decoded(ownership in ownership()) {
        let mut bytes = Vec::new();
        ownership.encode(&mut bytes);
        prop_assert_eq!(Ownership::decode(&mut Input(&bytes)), Some(ownership));
    }
}
