//! Data about people is deleted: after its time, and on request.

use super::*;

/// Enough ticks to sweep all tables.
fn sweep(state: &mut State, index: &mut u64, at_ms: u64) {
    for _ in 0..=240 {
        *index += 1;
        let tick = Request::new((*index).into(), "fleet", at_ms, Command::Tick);
        state.apply(*index, &tick).unwrap();
    }
}

/// Whether any part of a snapshot has this text.
fn mentions(state: &State, text: &str) -> bool {
    state.parts().any(|part| {
        let bytes = codec::encode(Kind::SnapshotPart, &part).unwrap();
        bytes.windows(text.len()).any(|window| window == text.as_bytes())
    })
}

#[test]
fn data_about_people_expires() {
    let (mut state, mut index) = (populated(), 1000);
    let day_ms = 86_400_000;
    sweep(&mut state, &mut index, 4 * day_ms);
    assert!(mentions(&state, "u400@d400.test"), "it may still count");
    assert_eq!(state.audit().filter(|record| record.what.contains("d400.test")).count(), 1);
    sweep(&mut state, &mut index, 6 * day_ms);
    for gone in ["u400@d400.test", "a40@d8.test", "a41@d8.test"] {
        assert!(!mentions(&state, gone), "{gone}");
    }
    sweep(&mut state, &mut index, 364 * day_ms);
    assert!(state.audit().next().is_some());
    sweep(&mut state, &mut index, 366 * day_ms);
    assert!(state.audit().next().is_none());
    assert!(rebuilt(&state).parts().eq(state.parts()), "a restored copy is the same");
}

#[test]
fn erasing_a_person_leaves_no_address_not_even_in_the_audit_log() {
    let mut state = populated();
    let forget =
        |address: &str| Command::Blacklist(BlacklistCommand::Erase { address: address.to_owned() });
    for (id, address) in (2000..).zip(["u400@d400.test", "t40@d7.test", "a40@d8.test"]) {
        assert!(mentions(&state, address), "{address}");
        assert!(state.apply(id, &request(id.into(), forget(address))).unwrap() > 0);
        assert!(!mentions(&state, address), "{address}");
    }
    assert!(mentions(&state, "u401@d401.test"));
    assert_eq!(state.audit().next().unwrap().what, "forget an address");
    assert!(state.apply(2010, &request(2010, forget("nobody"))).is_err());
}

#[test]
fn a_customer_owns_the_mail_of_the_time_in_which_it_had_the_domain() {
    let mut state = populated();
    state.apply(2000, &request(2000, customer("bolt"))).unwrap();
    let owned = |state: &State| {
        let domain = state.domains().get("d3.test").unwrap();
        state.domains().owned_ms(domain)
    };
    let since = |at_ms: u64| at_ms..u64::MAX;
    assert_eq!(owned(&state), [since(0)]);
    let name = || "d3.test".to_owned();
    let mut apply = |id: u64, command| {
        state.apply(id, &request(id.into(), Command::Domain(command))).unwrap();
        (state.request_ms, owned(&state))
    };
    let set = |customer: &str| {
        let customer = Some(customer.to_owned());
        let change = DomainChange { customer, ..DomainChange::default() };
        DomainCommand::Set { name: name(), change }
    };
    assert_eq!(apply(2001, set("acme")).1, [since(0)], "it had this customer before");
    let (first, bolt) = apply(2002, set("bolt"));
    assert_eq!(bolt, [since(first)]);
    let (second, acme) = apply(2003, set("acme"));
    assert_eq!(acme, [0..first, since(second)]);
    let domain = state.domains().get("d3.test").unwrap().clone();
    let commands = [DomainCommand::Remove { name: name() }, DomainCommand::Add(domain)];
    for (id, command) in (2004..).zip(commands) {
        state.apply(id, &request(id.into(), Command::Domain(command))).unwrap();
    }
    assert_eq!(owned(&state), acme, "nobody else had it meanwhile");
    assert_eq!(owned(&rebuilt(&state)), acme);
}

#[test]
fn a_new_customer_with_an_old_id_owns_no_earlier_mail() {
    let (mut state, name) = (State::default(), || "bolt.test".to_owned());
    let add = || DomainCommand::Add(Domain::new(&name(), "bolt", Route::Mx)).into();
    let remove = CustomerCommand::Remove { id: "bolt".to_owned() }.into();
    let leave = DomainCommand::Remove { name: name() }.into();
    let commands = [customer("bolt"), add(), leave, remove, customer("bolt"), add()];
    for (id, command) in (1_u64..).zip(commands) {
        state.apply(id, &request(id.into(), command)).unwrap();
    }
    let owned = state.domains().owned_ms(state.domains().get(&name()).unwrap());
    assert!(!owned.iter().any(|period| period.contains(&0)), "{owned:?}");
}
