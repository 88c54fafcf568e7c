//! Recipients that received mail.

use super::*;

const DAY: u64 = 86_400_000;
const JANE: &str = "jane@acme.test";

fn apply(state: &mut State, at_ms: u64, command: impl Into<Command>) {
    let index = state.applied_index() + 1;
    state.apply(index, &Request::new(index.into(), "test", at_ms, command)).unwrap();
}

/// A fleet of this cluster version in which Jane received mail at the time 0.
fn after_mail(protocol_version: u16) -> State {
    let mut state = State::default();
    let (name, address) = ("mx1".to_owned(), "192.0.2.1:4190".to_owned());
    let host =
        NewHost { name, address, version: "1.0.0".to_owned(), key: [0; 32], protocol_version };
    apply(&mut state, 0, ClusterCommand::Bootstrap { host, seed: 1 });
    apply(&mut state, 0, ClusterCommand::RaiseVersion { to: protocol_version });
    apply(&mut state, 0, customer("acme"));
    apply(&mut state, 0, domain("acme.test", "mx"));
    let accepted = RecipientObservation::Accepted { address: "jane+x@acme.test".into(), at_ms: 0 };
    apply(&mut state, 0, Command::Observations { observations: vec![accepted] });
    state
}

fn has_rows(state: &State) -> bool {
    state.parts().any(|part| matches!(part, Part::KnownRecipients(_)))
}

#[test]
fn a_recipient_is_known_for_90_days_and_then_deleted() {
    let mut state = after_mail(3);
    assert!(rebuilt(&state).recipients().known("acme.test", 0).eq(["jane"]));
    assert!(state.recipients().is_known("jane+y@acme.test", 90 * DAY));
    assert!(!state.recipients().is_known(JANE, 92 * DAY));
    let is_wanted = |at_ms| state.recipients().wants_accepted("jane+x@acme.test", at_ms);
    assert!(!is_wanted(DAY - 1) && is_wanted(DAY));
    for (day, is_kept) in [(90, true), (92, false)] {
        (0..=240).for_each(|_| apply(&mut state, day * DAY, Command::Tick));
        assert_eq!(has_rows(&state), is_kept);
    }
}

#[test]
fn nothing_is_recorded_while_a_host_is_too_old_for_it() {
    let state = after_mail(2);
    assert!(!has_rows(&state));
    assert!(state.recipients().is_known("jane+x@acme.test", DAY), "by the blacklist");
}

#[test]
fn the_next_customer_of_a_domain_does_not_learn_its_recipients() {
    let mut state = after_mail(3);
    apply(&mut state, 0, customer("bolt"));
    let change = DomainChange { customer: Some("bolt".to_owned()), ..DomainChange::default() };
    apply(&mut state, 0, DomainCommand::Set { name: "acme.test".to_owned(), change });
    assert!(!has_rows(&state));
}
