//! Recipients that received mail.

use mxfleet_util::duration::{DAY, MILLISECOND};
use mxfleet_util::testing::EPOCH;

use super::*;

const JANE: &str = "jane@acme.test";

fn apply(state: &mut State, at: UnixTime, command: impl Into<Command>) {
    let index = state.applied_index() + 1;
    state.apply(index, &Request::new(index.into(), "test", at, command)).unwrap();
}

/// A fleet of this cluster version in which Jane received mail at the time 0.
fn after_mail() -> State {
    let mut state = State::default();
    apply(&mut state, EPOCH, customer("acme"));
    apply(&mut state, EPOCH, domain("acme.test", "mx"));
    let accepted = RecipientObservation::Accepted {
        address: "jane+x@acme.test".into(),
        at: EPOCH,
        owner: Default::default(),
    };
    apply(&mut state, EPOCH, Command::Observations(vec![accepted]));
    state
}

fn has_rows(state: &State) -> bool {
    !state.is_table_empty("known")
}

#[test]
fn a_recipient_is_known_for_90_days_and_then_deleted() {
    let mut state = after_mail();
    assert!(state.restored().recipients().known_local_parts("acme.test", EPOCH).eq(["jane"]));
    assert!(state.recipients().is_known("jane+y@acme.test", EPOCH + 90 * DAY));
    assert!(!state.recipients().is_known(JANE, EPOCH + 92 * DAY));
    let is_wanted = |at| state.recipients().should_report_accepted("jane+x@acme.test", at);
    assert!(!is_wanted(EPOCH + DAY - MILLISECOND) && is_wanted(EPOCH + DAY));
    for (day, is_kept) in [(90, true), (92, false)] {
        (0..=240).for_each(|_| apply(&mut state, EPOCH + day * DAY, Command::Tick));
        assert_eq!(has_rows(&state), is_kept);
    }
}

#[test]
fn the_next_customer_of_a_domain_does_not_learn_its_recipients() {
    let mut state = after_mail();
    apply(&mut state, EPOCH, customer("bolt"));
    let change = DomainChange { customer: Some("bolt".to_owned()), ..DomainChange::default() };
    apply(&mut state, EPOCH, DomainCommand::Set { name: "acme.test".to_owned(), change });
    assert!(!has_rows(&state));
}
