//! Valid rows, wildcards, aliases and owners.

use mxfleet_util::UnixTime;
use mxfleet_util::duration::days;

use super::*;
use crate::customers::{Customer, CustomerCommand, CustomerStatus};
use crate::settings::SettingCommand;
use crate::{Command, OwnerId, Request, Route, State, TlsPolicy, domain_of};

mod second;

fn alias(name: &str, customer: &str, target: &str) -> Domain {
    Domain::new(name, customer, Route::Alias(target.to_owned()))
}

fn apply(state: &mut State, command: impl Into<Command>) -> Result<(), String> {
    let index = state.applied_index() + 1;
    let outcome =
        state.apply(index, &Request::new(index.into(), "test", UnixTime::from_ms(1), command));
    outcome.map(drop).map_err(|error| error.to_string())
}

fn claim(name: &str, customer: &str, claim: Claim) -> DomainCommand {
    DomainCommand::Add(Domain { claim, ..Domain::new(name, customer, Route::Mx) })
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
        apply(&mut state, claim(name, customer, Claim::Override)).unwrap();
    }
    state
}

#[test]
fn pinned_names_are_at_most_20_host_names() {
    let pinned = |names: Vec<String>| {
        Domain::check(&Domain {
            options: DomainOptions { tls: TlsPolicy::Pinned(names), ..Default::default() },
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
        assert!(Domain::check(&Domain::new(name, "acme", Route::Mx)).is_err(), "{name}");
    }
}

#[test]
fn only_a_wildcard_of_the_same_customer_gets_the_queue_of_a_removed_row() {
    let nested = [("a.acme.test", "acme"), ("*.b.acme.test", "acme"), ("c.acme.test", "bravo")];
    let mut state = with(&[&nested[..], &[("*.acme.test", "acme")]].concat());
    for (name, customer) in nested {
        remove(&mut state, name).unwrap();
        assert_eq!(
            state.row_of_queue(name, Some(state.customers().owner(customer))).is_some(),
            customer == "acme",
            "{name}"
        );
    }
    assert_eq!(
        state.row_of_queue("new.acme.test", Some(state.customers().owner("acme"))),
        None,
        "this host may not know its row yet"
    );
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
    for (command, why) in [
        (DomainCommand::Add(alias("x.test", "acme", "one.test")), "itself an alias of acme.test"),
        (DomainCommand::Add(alias("x.test", "acme", "none.test")), "no such domain"),
        (DomainCommand::Add(alias("x.test", "acme", "*.acme.test")), "alias of a wildcard"),
        (DomainCommand::Add(alias("x.test", "bravo", "acme.test")), "belongs to customer acme"),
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
        remove(&mut state, name).unwrap();
    }
}

#[test]
fn rows_and_lists_share_the_budget_of_their_customer_also_after_a_snapshot() {
    let mut state = with(&[("acme.test", "acme"), ("bravo.test", "bravo")]);
    let (name, value) = ("customer.budget_mib".to_owned(), Some("1".to_owned()));
    apply(&mut state, SettingCommand::Set { name, value }).unwrap();
    let entries: Vec<String> = (0..16_000).map(|n| format!("{n:050}")).collect();
    let list = |domain| {
        Command::Batch(crate::Edit::replace_recipients(
            "acme",
            domain,
            &entries,
            mxfleet_util::random_id(),
        ))
    };
    let mut large = Domain::new("large.test", "acme", Route::Mx);
    let rule = |n| (format!("{n:060}@{n:060}.{n:060}.test"), crate::senders::SenderRule::Block);
    large.senders = (0..1000).map(rule).collect();
    apply(&mut state, list("acme.test")).unwrap();
    apply(&mut state, list("bravo.test")).unwrap();

    let mut restored = state.restored();
    for state in [&mut state, &mut restored] {
        let refusal = apply(state, DomainCommand::Add(large.clone())).unwrap_err();
        assert!(refusal.ends_with("its budget of 1 MiB"), "{refusal}");
        assert!(state.domains().get("large.test").is_none());
        remove(state, "acme.test").unwrap();
        apply(state, DomainCommand::Add(large.clone())).unwrap();
        assert!(apply(state, list("large.test")).is_err());
    }
}

#[test]
fn a_name_that_overlaps_another_customers_needs_a_proof_or_an_override() {
    let state = with(&[("*.in.acme.test", "acme"), ("a.b.shop.test", "acme")]);
    let adds = |name, customer, why| apply(&mut state.clone(), claim(name, customer, why)).is_ok();
    for name in
        ["x.in.acme.test", "x.y.in.acme.test", "*.x.in.acme.test", "*.acme.test", "*.shop.test"]
    {
        let claims = [Claim::Order, Claim::Admin, Claim::Override, Claim::TxtRecord];
        assert_eq!(
            claims.map(|why| adds(name, "bravo", why)),
            [false, false, true, true],
            "{name}"
        );
        assert!(adds(name, "acme", Claim::Order), "{name}");
    }
    for name in ["in.acme.test", "x.pin.acme.test", "*.a.b.shop.test", "*.c.shop.test"] {
        assert!(adds(name, "bravo", Claim::Order), "{name}");
    }
}

#[test]
fn neither_a_move_nor_an_alias_creates_an_overlap() {
    let mut state =
        with(&[("*.acme.test", "acme"), ("it.acme.test", "acme"), ("shop.test", "acme")]);
    let moves = |state: &mut State, name: &str| {
        let change = DomainChange { customer: Some("bravo".into()), ..DomainChange::default() };
        apply(state, DomainCommand::Set { name: name.to_owned(), change }).is_ok()
    };
    apply(&mut state, DomainCommand::Add(alias("s.acme.test", "acme", "shop.test"))).unwrap();
    for name in ["*.acme.test", "it.acme.test", "shop.test"] {
        assert!(!moves(&mut state, name), "{name}");
        assert_eq!(state.domains().former_owners(name).count(), 0);
    }
    remove(&mut state, "it.acme.test").and(remove(&mut state, "s.acme.test")).unwrap();
    assert!(moves(&mut state, "*.acme.test"));
}

#[test]
fn a_name_that_was_given_up_cannot_be_ordered_by_others_for_90_days() {
    let mut state = with(&[("*.acme.test", "acme"), ("a.shop.test", "acme")]);
    remove(&mut state, "*.acme.test").and(remove(&mut state, "a.shop.test")).unwrap();
    let (mut later, then) = (state.clone(), UnixTime::EPOCH + days(91));
    later.apply(99, &Request::new(99, "test", then, Command::Tick)).unwrap();
    for name in ["*.acme.test", "it.acme.test", "a.shop.test", "*.shop.test"] {
        apply(&mut state.clone(), claim(name, "bravo", Claim::Order)).unwrap_err();
        apply(&mut state.clone(), claim(name, "bravo", Claim::Admin)).unwrap();
        apply(&mut state.clone(), claim(name, "acme", Claim::Order)).unwrap();
        let order = Request::new(100, "test", then, claim(name, "bravo", Claim::Order));
        later.clone().apply(100, &order).unwrap();
    }
}

/// Whether mail that was queued for this owner of shop.test is delivered, also after a snapshot.
fn delivers_for(state: &State, owner: OwnerId) -> bool {
    let restored = state.restored();
    let [before, after] =
        [state, &restored].map(|state| state.row_of_queue("shop.test", Some(owner)).is_some());
    assert_eq!(before, after);
    before
}

#[test]
fn queued_mail_stays_with_its_owner_when_a_domain_changes_hands() {
    let mut state = with(&[("shop.test", "acme")]);
    let owners = ["acme", "bravo"].map(|id| state.customers().owner(id));
    for (customer, expected) in
        [("acme", [true, false]), ("bravo", [false, true]), ("acme", [true, false])]
    {
        let change = DomainChange { customer: Some(customer.to_owned()), ..Default::default() };
        apply(&mut state, DomainCommand::Set { name: "shop.test".to_owned(), change }).unwrap();
        assert_eq!(owners.map(|owner| delivers_for(&state, owner)), expected, "{customer}");
    }
    remove(&mut state, "shop.test").unwrap();
    apply(&mut state, claim("shop.test", "acme", Claim::Admin)).unwrap();
    assert_eq!(owners.map(|owner| delivers_for(&state, owner)), [true, false]);
}

#[test]
fn a_new_customer_with_an_old_id_owns_no_earlier_mail() {
    let mut state = with(&[("shop.test", "acme")]);
    let (former, customer) =
        (state.customers().owner("acme"), state.customers().get("acme").cloned());
    remove(&mut state, "shop.test").unwrap();
    apply(&mut state, CustomerCommand::Remove { id: "acme".to_owned() }).unwrap();
    apply(&mut state, CustomerCommand::Add(customer.unwrap())).unwrap();
    apply(&mut state, claim("shop.test", "acme", Claim::Admin)).unwrap();
    assert!(delivers_for(&state, state.customers().owner("acme")) && !delivers_for(&state, former));
}

#[test]
fn a_request_of_a_customer_is_refused_once_a_domain_has_changed_hands() {
    use crate::blacklist::BlacklistCommand;
    use crate::incidents::IncidentCommand;

    let mut state = with(&[("shop.test", "acme"), ("acme.test", "acme")]);
    let owner = mxfleet_util::Since::decoded(state.customers().owner("acme"));
    let names = ["acme.test", "shop.test"].map(str::to_owned);
    let set = |name| DomainCommand::Set { name, change: DomainChange::option("filter", "off") };
    let commands: [Command; 4] = [
        set("shop.test".to_owned()).into(),
        Command::Batch(names.clone().map(|name| set(name).into()).to_vec()),
        IncidentCommand::SetMaintenance { domains: names.to_vec(), window: None }.into(),
        BlacklistCommand::Remove { address: "gone@shop.test".to_owned() }.into(),
    ];
    let is_applied = |state: &State, command: &Command| {
        let command = command.clone().by_owner(owner);
        let request = Request::new(u128::MAX, "test", UnixTime::from_ms(1), command);
        state.clone().apply(1000, &request).is_ok()
    };
    assert_eq!(commands.each_ref().map(|command| is_applied(&state, command)), [true; 4]);
    let foreign = CustomerCommand::Remove { id: "bravo".to_owned() };
    assert!(!is_applied(&state, &Command::Batch(vec![foreign.into()])), "it concerns no domain");
    let change = DomainChange { customer: Some("bravo".to_owned()), ..Default::default() };
    apply(&mut state, DomainCommand::Set { name: "shop.test".to_owned(), change }).unwrap();
    assert_eq!(commands.each_ref().map(|command| is_applied(&state, command)), [false; 4]);
}
