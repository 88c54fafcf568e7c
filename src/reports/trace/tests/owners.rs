//! What a customer finds.

use super::*;

#[test]
fn a_search_can_be_limited_to_some_domains() {
    let world = World::new();
    world.accept(1, "carol@partner.test", &["jane@acme.test", "john@bravo.test"]);
    let acme = Some(owner("acme.test"));
    for (to, count) in [(None, 1), (text("j"), 1), (text("john@bravo.test"), 0)] {
        let filter = Filter { to, owner: acme, ..Filter::default() };
        assert_eq!(world.find(filter.clone()).len(), count, "{filter:?}");
    }
    let filter = Filter { to: text("john@bravo.tes"), owner: acme, limit: 9, ..Filter::default() };
    assert_eq!(world.trace.search(&filter).similar, Vec::<String>::new());
    let similar = |owner| {
        world.trace.search(&Filter { to: text("jan@acme.test"), owner, ..filter.clone() }).similar
    };
    assert_eq!(similar(acme), ["jane@acme.test"]);
    assert!(similar(OwnerId::new(9)).is_empty(), "the next owner of the domain");
}

#[test]
fn failures_are_counted_by_domain_and_the_newest_are_shown() {
    let world = World::new();
    for day in 0..3 {
        for (to, suppressed) in [
            ("gone@acme.test", Some("not_authentic")),
            ("gone@acme.test", None),
            ("gone@bravo.test", Some("not_authentic")),
        ] {
            let (id, _) = world.accept(day * 86_400, "carol@partner.test", &[to]);
            notify(&world, id, to, suppressed);
        }
    }
    let query = FailureQuery {
        inherited: &[],
        domains: &["acme.test", "other.test"].map(|name| (name, owner(name))),
        newest_max: 2,
        timeout: Duration::from_secs(60),
    };
    let failures = world.trace.failures(&query).unwrap();
    assert_eq!(failures.counts, [("acme.test".to_owned(), 3)].into());
    let [older, newer] = &failures.newest[..] else { panic!("{failures:?}") };
    assert!(older.at_us < newer.at_us && newer.from == "carol@partner.test", "{failures:?}");
    assert_eq!(failures.since, None);
    let late = world.trace.failures(&FailureQuery { timeout: Duration::ZERO, ..query }).unwrap();
    assert_eq!((late.counts.len(), late.since.as_deref()), (0, Some("")));
}

#[test]
fn the_newest_failures_are_found_among_more_domains_than_the_list_has_rows() {
    let world = World::new();
    let failed = ["x@b.test", "x@a.test", "x@c.test", "x@d.test", "y@b.test"];
    for (second, to) in (1..).zip(failed) {
        let (id, _) = world.accept(second, "carol@partner.test", &[to]);
        notify(&world, id, to, Some("not_authentic"));
    }
    let query = FailureQuery {
        inherited: &[],
        domains: &["a.test", "b.test", "c.test", "d.test"].map(|name| (name, owner(name))),
        newest_max: 2,
        timeout: Duration::from_secs(60),
    };
    let failures = world.trace.failures(&query).unwrap();
    assert_eq!(Vec::from_iter(failures.counts.into_values()), [1, 2, 1, 1]);
    assert_eq!(Vec::from_iter(failures.newest.iter().map(|one| one.to.as_str())), failed[3..]);
}
