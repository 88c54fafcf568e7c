//! Valid rows, wildcards and aliases.

use super::*;
use crate::state::{
    Command, Customer, CustomerCommand, CustomerStatus, Request, SettingCommand, State, domain_of,
};

fn alias(name: &str, customer: &str, target: &str) -> Domain {
    Domain::new(name, customer, Route::Alias(target.to_owned()))
}

fn apply(state: &mut State, command: impl Into<Command>) -> Result<(), String> {
    let index = state.applied_index() + 1;
    let outcome = state.apply(index, &Request::new(index.into(), "test", 1, command));
    outcome.map(drop).map_err(|error| error.to_string())
}

fn remove(state: &mut State, name: &str) -> Result<(), String> {
    apply(state, DomainCommand::Remove { name: name.to_owned() })
}

/// The customers `acme` and `bravo` with these domains.
fn with(domains: &[(&str, &str)]) -> State {
    let mut state = State::default();
    for id in ["acme", "bravo"].map(str::to_owned) {
        let (name, contacts) = (id.clone(), vec!["it@example.test".to_owned()]);
        let customer = Customer { id, name, contacts, status: CustomerStatus::Active };
        apply(&mut state, CustomerCommand::Add(customer)).unwrap();
    }
    for (name, customer) in domains {
        apply(&mut state, DomainCommand::Add(Domain::new(name, customer, Route::Mx))).unwrap();
    }
    state
}

#[test]
fn pinned_names_are_at_most_20_host_names() {
    let pinned = |names: Vec<String>| {
        check(&Domain {
            tls: TlsPolicy::Pinned(names),
            ..Domain::new("acme.test", "acme", Route::Mx)
        })
    };
    assert!(pinned(vec!["mail.acme.test".to_owned(); 20]).is_ok());
    assert!(pinned(vec!["mail.acme.test".to_owned(); 21]).is_err());
    assert!(pinned(Vec::new()).is_err());
    assert!(pinned(vec!["x y".to_owned()]).is_err());
    assert!(pinned(vec!["x".repeat(500_000)]).is_err());
}

#[test]
fn an_exact_row_or_the_longest_wildcard_matches() {
    let mut state =
        with(&[("*.acme.test", "acme"), ("*.eu.acme.test", "bravo"), ("shop.acme.test", "bravo")]);
    let (name, value) = ("service.domain".to_owned(), Some("relay.acme.test".to_owned()));
    apply(&mut state, SettingCommand::Set { name, value }).unwrap();
    for (domain, expected) in [
        ("a.acme.test", Some("*.acme.test")),
        ("a.b.c.acme.test", Some("*.acme.test")),
        ("eu.acme.test", Some("*.acme.test")),
        ("a.b.eu.acme.test", Some("*.eu.acme.test")),
        ("shop.acme.test", Some("shop.acme.test")),
        ("a.shop.acme.test", Some("*.acme.test")),
        ("acme.test", None),
        ("notacme.test", None),
        ("relay.acme.test", None),
    ] {
        assert_eq!(state.row_of(domain).map(|row| row.name.as_str()), expected, "{domain}");
    }
    for name in ["*.test", "*", "*.", "a.*.acme.test", "*.*.acme.test", "*acme.test"] {
        assert!(check(&Domain::new(name, "acme", Route::Mx)).is_err(), "{name}");
    }
}

#[test]
fn only_a_wildcard_of_the_same_customer_gets_the_queue_of_a_removed_row() {
    let nested = [("a.acme.test", "acme"), ("*.b.acme.test", "acme"), ("c.acme.test", "bravo")];
    let mut state = with(&[&nested[..], &[("*.acme.test", "acme")]].concat());
    for (name, customer) in nested {
        remove(&mut state, name).unwrap();
        assert_eq!(state.row_of_queue(name).is_some(), customer == "acme", "{name}");
    }
    assert_eq!(state.row_of_queue("new.acme.test"), None, "this host may not know its row yet");
}

#[test]
fn the_key_of_a_recipient_names_its_row() {
    for (address, row) in [("jane@acme.test", "acme.test"), ("jane@a.b.acme.test", "*.acme.test")] {
        let key = recipient_key(address.to_owned(), row);
        assert_eq!((domain_of(&key), &*address_of_key(&key)), (row, address));
    }
}

#[test]
fn an_alias_always_has_a_target_of_its_customer() {
    let mut state = with(&[("acme.test", "acme"), ("b.test", "acme"), ("*.acme.test", "acme")]);
    for name in ["one.test", "*.two.test"] {
        apply(&mut state, DomainCommand::Add(alias(name, "acme", "acme.test"))).unwrap();
    }
    assert_eq!(state.target_of("a.two.test").unwrap().name, "acme.test");
    let set = |name: &str, change| DomainCommand::Set { name: name.to_owned(), change };
    let moved = || DomainChange { customer: Some("bravo".to_owned()), ..DomainChange::default() };
    let to_b = || DomainChange { route: Some(Route::Alias("b.test".into())), ..Default::default() };
    let ring = vec![alias("x.test", "acme", "y.test"), alias("y.test", "acme", "x.test")];
    for (command, why) in [
        (DomainCommand::Add(alias("x.test", "acme", "one.test")), "itself an alias of acme.test"),
        (DomainCommand::Add(alias("x.test", "acme", "none.test")), "no such domain"),
        (DomainCommand::Add(alias("x.test", "acme", "*.acme.test")), "alias of a wildcard"),
        (DomainCommand::Add(alias("x.test", "bravo", "acme.test")), "belongs to customer acme"),
        (DomainCommand::Import { domains: ring }, "no such domain"),
        (set("one.test", moved()), "belongs to customer acme"),
        (set("acme.test", to_b()), "remove *.two.test, one.test first"),
        (set("b.test", to_b()), "the same domain"),
    ] {
        let error = apply(&mut state, command).unwrap_err();
        assert!(error.contains(why), "{error}");
    }
    apply(&mut state, set("one.test", to_b())).unwrap();
    apply(&mut state, set("acme.test", moved())).unwrap();
    let names: Vec<_> = state.domains().of_customer("bravo").map(|row| row.name.clone()).collect();
    assert_eq!(names, ["*.two.test", "acme.test"]);
    assert!(remove(&mut state, "acme.test").unwrap_err().contains("remove *.two.test first"));
    for name in ["*.two.test", "acme.test", "one.test", "b.test", "*.acme.test"] {
        assert!(state.domains().has_indirect());
        remove(&mut state, name).unwrap();
    }
    assert!(!state.domains().has_indirect());
}

#[test]
fn new_kinds_of_rows_need_cluster_version_3() {
    let plain = Domain::new("acme.test", "acme", Route::Mx);
    assert_eq!(Command::from(DomainCommand::Add(plain.clone())).since(), 1);
    for new in [
        Domain::new("*.acme.test", "acme", Route::Mx),
        Domain::new("acme.test", "acme", "mx:other.test".parse().unwrap()),
        alias("other.test", "acme", "acme.test"),
        Domain { tls: TlsPolicy::Encrypt, ..plain.clone() },
    ] {
        let (route, tls) = (Some(new.route.clone()), Some(new.tls.clone()));
        let change = DomainChange { route, tls, ..DomainChange::default() };
        for command in [
            DomainCommand::Set { name: new.name.clone(), change },
            DomainCommand::Stage { import: 1, part: 0, domains: vec![plain.clone(), new.clone()] },
            DomainCommand::Add(new),
        ] {
            assert_eq!(Command::from(command).since(), 3);
        }
    }
}
