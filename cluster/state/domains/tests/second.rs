//! Second routes, and what a move of a mailbox changes.

use super::*;
use crate::blacklist::{BlacklistCommand, MessageKey, RecipientEvent};
use crate::recipients::RecipientsCommand;

const SECOND: &str = "second:acme.test";

fn change(state: &mut State, edit: impl FnOnce(&mut Domain)) -> Result<(), String> {
    let old = state.domains().get("acme.test").unwrap().clone();
    let mut new = old.clone();
    edit(&mut new);
    apply(
        state,
        DomainCommand::Set { name: old.name.clone(), change: DomainChange::between(&old, &new) },
    )
}

fn shift(state: &mut State, add: &[&str], remove: &[&str]) -> Result<(), String> {
    let [add, remove] = [add, remove].map(|all| all.iter().map(|it| (*it).to_owned()).collect());
    apply(state, RecipientsCommand::Change { domain: SECOND.to_owned(), add, remove })
}

/// A domain whose mailbox `jane` is on the second route.
fn moving() -> State {
    let mut state = with(&[("acme.test", "acme")]);
    change(&mut state, |row| row.options.second_route = "new.test:25".parse().ok()).unwrap();
    shift(&mut state, &["jane"], &[]).unwrap();
    state
}

fn route<'a>(state: &'a State, key: &str) -> &'a str {
    &state.route_of_key(key).unwrap().name
}

/// Reports a rejection of `local` by the server of `route`, and returns whether it has counted.
fn reject(state: &mut State, local: &str, route: &str) -> bool {
    let (id, owner) = (state.applied_index(), Default::default());
    let (address, at) = (format!("{local}@{route}"), UnixTime::from_ms(1));
    let message = MessageKey { node: 1, accepted_us: id };
    let events =
        vec![RecipientEvent::Rejected { address, at, reply: String::new(), message, owner }];
    apply(state, BlacklistCommand::Report { node: 1, id: id.into(), events }).unwrap();
    state.blacklist().has_rejections(&format!("{local}@acme.test"))
}

#[test]
fn extensions_follow_their_mailbox_also_after_a_snapshot() {
    let state = moving().restored();
    let routes = ["jane", "jane+shop", "janet"].map(|it| route(&state, &format!("{it}@acme.test")));
    assert_eq!(routes, [SECOND, SECOND, "acme.test"]);
}

#[test]
fn only_the_present_server_of_a_mailbox_can_reject_it() {
    let mut state = moving();
    assert!(!reject(&mut state, "jane", "acme.test") && !reject(&mut state, "bob", SECOND));
    assert!(reject(&mut state, "jane", SECOND) && reject(&mut state, "bob", "acme.test"));
}

#[test]
fn a_move_in_either_direction_drops_the_rejections_of_that_mailbox_alone() {
    let mut state = moving();
    for (local, route) in [("jane", SECOND), ("bob", "acme.test"), ("joe", "acme.test")] {
        assert!(reject(&mut state, local, route));
    }
    shift(&mut state, &["bob"], &["jane"]).unwrap();
    let has = |local| state.blacklist().has_rejections(&format!("{local}@acme.test"));
    assert_eq!(["jane", "bob", "joe"].map(has), [false, false, true]);
}

#[test]
fn the_list_ends_with_its_route_and_with_its_owner() {
    let edits: [fn(&mut Domain); 3] = [
        |row| row.options.second_route = None,
        |row| *row = row.promoted().unwrap(),
        |row| row.customer = "bravo".to_owned(),
    ];
    for edit in edits {
        let mut state = moving();
        change(&mut state, edit).unwrap();
        assert!(state.recipients().list(SECOND).is_none());
        change(&mut state, |row| row.options.second_route = "next.test:25".parse().ok()).unwrap();
        assert_eq!(route(&state, "jane@acme.test"), "acme.test");
    }
}

#[test]
fn a_second_route_needs_tls_if_the_first_does_but_not_its_names() {
    let mut state = moving();
    change(&mut state, |row| row.options.tls = TlsPolicy::Pinned(vec!["old.test".into()])).unwrap();
    assert_eq!(state.domains().route(SECOND).unwrap().options.tls, TlsPolicy::Require);
    change(&mut state, |row| row.options.second_tls = Some(TlsPolicy::Encrypt)).unwrap();
    assert_eq!(state.domains().route(SECOND).unwrap().options.tls, TlsPolicy::Encrypt);
}
