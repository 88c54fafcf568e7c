//! A dictionary attack with more addresses than the table can hold.

use super::*;
use crate::parts::testing::pieces_of;

const CAPACITY: Capacity = Capacity { records: 160, of_domain: u32::MAX, leaves: 16 };

fn names(domain: &str, count: u64) -> Vec<String> {
    (0..count).map(|n| format!("guess{n}@{domain}")).collect()
}

/// A small table: first 32 addresses of a small domain, 8 of them twice, then the attack on another
/// domain.
fn attacked() -> (Bench, Vec<String>, Vec<String>) {
    let mut bench = Bench::default();
    bench.table.capacity = CAPACITY;
    let (small, guesses) = (names("small.test", 32), names("acme.test", 4 * CAPACITY.records));
    for (at, address) in (0..).zip(small.iter().chain(&small[..8])) {
        bench.reject(address, UnixTime::from_ms(at));
    }
    for (at, address) in (1000..).zip(&guesses) {
        bench.reject(address, UnixTime::from_ms(at));
    }
    (bench, small, guesses)
}

#[test]
fn an_attack_drops_the_oldest_addresses_of_its_own_domain() {
    let (bench, small, guesses) = attacked();
    assert_eq!(bench.table.counts().tracked, CAPACITY.records);
    assert!(small.iter().all(|address| bench.has_rejections(address)), "all of the small domain");
    let kept: Vec<bool> = guesses.iter().map(|address| bench.has_rejections(address)).collect();
    let (old, new) = kept.split_at(kept.len() / 2);
    let count = |part: &[bool]| part.iter().filter(|kept| **kept).count();
    assert!(count(new) > 3 * count(old), "{} old and {} new ones", count(old), count(new));
    assert!(kept[kept.len() - 1], "the newest has room");
}

#[test]
fn addresses_with_several_rejections_are_kept_longest() {
    let (mut bench, _, guesses) = attacked();
    let twice = &guesses[guesses.len() - 20..];
    for address in twice {
        bench.reject(address, UnixTime::from_ms(5000));
    }
    for address in names("other.test", 2 * CAPACITY.records) {
        bench.reject(&address, UnixTime::from_ms(6000));
    }
    assert!(twice.iter().all(|address| bench.has_rejections(address)));
}

#[test]
fn every_node_drops_the_same_addresses() {
    let (one, two) = (attacked().0.table, attacked().0.table);
    assert!(pieces_of(&one) == pieces_of(&two));
}

#[test]
fn one_domain_has_a_limit_and_keeps_its_listed_addresses() {
    let mut bench = Bench::default();
    bench.table.capacity = Capacity { of_domain: 50, ..CAPACITY };
    (0..10).for_each(|at| _ = bench.reject("listed@acme.test", UnixTime::from_ms(at)));
    for (at, address) in (1000..).zip(names("acme.test", 500)) {
        bench.reject(&address, UnixTime::from_ms(at));
    }
    assert_eq!(bench.table.counts().tracked, 50);
    assert!(bench.has_rejections("listed@acme.test") && bench.has_rejections("guess499@acme.test"));
}
