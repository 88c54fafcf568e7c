//! Tests of operators, their tokens and their sessions.

use std::time::Duration;

use mxfleet_util::testing::{EPOCH, at_ms};

use super::*;
use crate::customers::{Customer, CustomerCommand, CustomerStatus};
use crate::{Command, Request, State};

fn apply(state: &mut State, command: impl Into<Command>) -> CommandResult {
    let index = state.applied_index() + 1;
    state.apply(index, &Request::new(u128::from(index), "test", at_ms(100), command))
}

fn add(name: &str, role: OperatorRole, token: u8, expires_at: Option<UnixTime>) -> OperatorCommand {
    OperatorCommand::Add { name: name.to_owned(), role, token: [token; 32], expires_at }
}

#[test]
fn a_token_is_valid_until_it_expires_or_its_operator_is_removed() {
    let mut state = State::default();
    apply(&mut state, add("jane", OperatorRole::Support, 1, Some(at_ms(200)))).unwrap();
    assert!(apply(&mut state, add("jane", OperatorRole::Admin, 2, None)).is_err());
    assert!(apply(&mut state, add("a b", OperatorRole::Admin, 2, None)).is_err());
    let role = |state: &State, token, now| {
        state.operators().find_by_token(&[token; 32], now).map(|operator| operator.role.clone())
    };
    assert_eq!(role(&state, 1, at_ms(199)), Some(OperatorRole::Support));
    assert_eq!((role(&state, 1, at_ms(200)), role(&state, 2, EPOCH)), (None, None));
    let remove = || OperatorCommand::Remove { name: "jane".to_owned() };
    apply(&mut state, remove()).unwrap();
    assert_eq!(role(&state, 1, at_ms(199)), None);
    assert!(apply(&mut state, remove()).is_err());
}

#[test]
fn no_token_is_valid_after_a_revocation_even_if_the_clock_is_behind() {
    let mut state = State::default();
    apply(&mut state, add("jane", OperatorRole::Admin, 1, None)).unwrap();
    state.operators.revoke_all(at_ms(500));
    let stored = state.operators().get("jane").unwrap().token;
    for hash in [[1; 32], stored] {
        assert_eq!(state.operators().find_by_token(&hash, at_ms(100)), None);
    }
}

#[test]
fn the_tokens_of_a_customer_end_with_it() {
    let mut state = State::default();
    let role = || OperatorRole::Customer("acme".to_owned());
    assert!(apply(&mut state, add("billing", role(), 1, None)).is_err(), "no such customer");
    let customer = Customer {
        id: "acme".to_owned(),
        name: "Acme".to_owned(),
        contacts: Vec::new(),
        status: CustomerStatus::Active,
    };
    apply(&mut state, CustomerCommand::Add(customer)).unwrap();
    apply(&mut state, add("billing", role(), 1, None)).unwrap();
    apply(&mut state, CustomerCommand::Remove { id: "acme".to_owned() }).unwrap();
    assert_eq!(state.operators().find_by_token(&[1; 32], EPOCH), None);
}

const LINK: Duration = Duration::from_mins(15);

fn with_jane() -> State {
    let mut state = State::default();
    apply(&mut state, add("jane", OperatorRole::Support, 1, None)).unwrap();
    state
}

fn issue(state: &mut State, link: u8) -> CommandResult {
    apply(state, OperatorCommand::IssueLink { name: "jane".to_owned(), link: [link; 32] })
}

fn log_in(state: &mut State, link: u8, session: u8) -> CommandResult {
    apply(state, OperatorCommand::LogIn { link: [link; 32], session: [session; 32] })
}

/// Whether a secret works as a token, as a link, and as a session.
fn works(state: &State, secret: u8, now: UnixTime) -> [bool; 3] {
    let (all, hash) = (state.operators(), &[secret; 32]);
    [all.find_by_token(hash, now), all.of_link(hash, now), all.of_session(hash, now)]
        .map(|found| found.is_some())
}

#[test]
fn a_link_creates_one_session_and_no_secret_works_as_another() {
    let mut state = with_jane();
    issue(&mut state, 2).unwrap();
    assert_eq!(works(&state, 1, at_ms(100)), [true, false, false]);
    assert_eq!(works(&state, 2, at_ms(99) + LINK), [false, true, false]);
    assert_eq!(works(&state, 2, at_ms(100) + LINK), [false; 3]);
    assert!(log_in(&mut state, 1, 3).is_err(), "a token is no link");
    log_in(&mut state, 2, 3).unwrap();
    assert!(log_in(&mut state, 2, 4).is_err() && log_in(&mut state, 3, 4).is_err());
    assert_eq!(works(&state, 3, at_ms(100) + LINK), [false, false, true]);
    assert_eq!(works(&state, 3, at_ms(100 + 30 * 86_400_000)), [false; 3]);
    assert_eq!(apply(&mut state, OperatorCommand::LogOut { session: [3; 32] }), Ok(1));
    assert_eq!(works(&state, 3, at_ms(100)), [false; 3]);
}

#[test]
fn a_new_operator_of_the_same_name_inherits_nothing() {
    let mut state = with_jane();
    (2..=3).for_each(|link| assert_eq!(issue(&mut state, link), Ok(1)));
    log_in(&mut state, 3, 4).unwrap();
    apply(&mut state, OperatorCommand::TokenUsed { token: [1; 32] }).unwrap();
    let restored = state.restored();
    assert_eq!(restored.operators().token_used_at("jane"), Some(at_ms(100)));
    assert_eq!(works(&restored, 4, at_ms(100)), [false, false, true]);

    apply(&mut state, OperatorCommand::Remove { name: "jane".to_owned() }).unwrap();
    apply(&mut state, add("jane", OperatorRole::Admin, 9, None)).unwrap();
    assert_eq!([works(&state, 2, at_ms(100)), works(&state, 4, at_ms(100))], [[false; 3]; 2]);
    assert_eq!(state.operators().token_used_at("jane"), None);
}

#[test]
fn an_operator_has_a_limited_number_of_links() {
    let mut state = with_jane();
    (10..60).for_each(|link| assert_eq!(issue(&mut state, link), Ok(1)));
    assert_eq!((10..60).filter(|link| works(&state, *link, at_ms(100))[1]).count(), 20);
    assert!(works(&state, 59, at_ms(100))[1]);
}
