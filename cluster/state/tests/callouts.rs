//! Results of callouts, and what follows from them.

use mxfleet_util::duration::{DAY, HOUR, MILLISECOND, SECOND};
use mxfleet_util::testing::{EPOCH, at_ms};

use super::*;

/// A state with a domain that uses callouts, and a query about one of its recipients.
fn verifying() -> (State, impl Fn(&State, UnixTime) -> Verification) {
    let mut state = State::default();
    state.apply(1, &request(1, customer("acme"))).unwrap();
    state.apply(2, &request(2, domain("acme.test", "mx"))).unwrap();
    verify(&mut state, 3, Verify::Callout);
    (state, |state: &State, now| state.recipients().verification("jane@acme.test", now))
}

fn verify(state: &mut State, id: u64, verify: Verify) {
    let change = DomainChange::option("verify", &verify.to_string());
    let name = "acme.test".to_owned();
    state
        .apply(id, &request(id.into(), Command::Domain(DomainCommand::Set { name, change })))
        .unwrap();
}

fn observe(state: &mut State, id: u64, at: UnixTime, observation: RecipientObservation) {
    let command = Command::Observations(vec![observation]);
    state.apply(id, &Request::new(id.into(), "node", at, command)).unwrap();
}

#[test]
fn an_answer_is_valid_until_it_expires_or_its_domain_changes() {
    let (mut state, ask) = verifying();
    let answered = |is_known, version, at| RecipientObservation::Answered {
        address: "jane@acme.test".to_owned(),
        is_known: Some(is_known),
        version,
        at,
        reply: String::new(),
        owner: Default::default(),
    };
    assert_eq!(ask(&state, EPOCH + HOUR), Verification::Ask);
    observe(&mut state, 10, EPOCH + HOUR, answered(false, 3, EPOCH + HOUR));
    assert_eq!(ask(&state, EPOCH + 3 * HOUR - MILLISECOND), Verification::Unknown);
    assert_eq!(ask(&state, EPOCH + 3 * HOUR), Verification::Ask);
    observe(&mut state, 11, EPOCH + HOUR, answered(true, 3, EPOCH + HOUR));
    assert_eq!(ask(&state, EPOCH + 25 * HOUR - MILLISECOND), Verification::Passes);
    assert_eq!(ask(&state, EPOCH + 25 * HOUR), Verification::Ask);
    let address = "jane@acme.test".to_owned();
    assert_eq!(
        state.apply(12, &request(12, Command::Blacklist(BlacklistCommand::Remove { address }))),
        Ok(1)
    );
    assert_eq!(ask(&state, EPOCH + 2 * HOUR), Verification::Ask);

    observe(&mut state, 13, EPOCH + HOUR, answered(false, 3, EPOCH + HOUR));
    let route = Some("other.test".parse().unwrap());
    let change = DomainChange { route, ..DomainChange::default() };
    let name = "acme.test".to_owned();
    state.apply(14, &request(14, Command::Domain(DomainCommand::Set { name, change }))).unwrap();
    assert_eq!(ask(&state, EPOCH + HOUR), Verification::Ask, "it may be another server");
    observe(&mut state, 15, EPOCH + HOUR, answered(false, 3, EPOCH + HOUR));
    assert_eq!(ask(&state, EPOCH + HOUR), Verification::Ask, "the callout was before the change");
}

#[test]
fn a_listing_ends_when_its_server_accepts_the_recipient_again() {
    const AT: UnixTime = UnixTime::from_secs(2 * 3600);
    let (mut listed, _) = verifying();
    let address = || "jane@acme.test".to_owned();
    let rejected = |accepted_us| RecipientEvent::Rejected {
        address: address(),
        at: AT,
        reply: String::new(),
        message: MessageKey { node: 1, accepted_us },
        owner: Default::default(),
    };
    let (node, id, events) = (1, 1, (0..10).map(rejected).collect());
    let report = Command::Blacklist(BlacklistCommand::Report { node, id, events });
    listed.apply(10, &Request::new(10, "node", AT, report)).unwrap();
    let answered = |is_known, at| RecipientObservation::Answered {
        address: address(),
        is_known,
        version: 3,
        at,
        reply: "250 2.1.5 Ok".to_owned(),
        owner: Default::default(),
    };
    for (is_known, at, is_listed) in [
        (None, AT + HOUR, true),
        (Some(false), AT + HOUR, true),
        (Some(true), AT - HOUR, true), // asked before the last rejection
        (Some(true), AT - SECOND, false), // as seen by a host whose clock is a second behind
        (Some(true), AT + HOUR, false),
    ] {
        let mut state = listed.clone();
        assert!(state.blacklist().is_listed(&address(), AT + HOUR));
        observe(&mut state, 11, AT + HOUR, answered(is_known, at));
        assert_eq!(
            state.blacklist().is_listed(&address(), AT + HOUR),
            is_listed,
            "{is_known:?} {at:?}"
        );
        assert_eq!(state.blacklist().counts().corrected, u64::from(!is_listed));
        assert_eq!(
            state.recipients().last_answer(&address()).unwrap().reply.as_ref(),
            "250 2.1.5 Ok"
        );
    }
    // A server that reports failures later accepts any recipient.
    let mut state = listed;
    let key = Command::ReturnPath(ReturnPathCommand::AddKey { number: 1, sealed: vec![7; 60] });
    state.apply(11, &request(11, key)).unwrap();
    let tagged = Command::Domain(DomainCommand::Set {
        name: "acme.test".to_owned(),
        change: DomainChange::option("return_path", "verp"),
    });
    state.apply(12, &request(12, tagged)).unwrap();
    observe(&mut state, 13, AT + HOUR, answered(Some(true), AT + HOUR));
    assert!(state.blacklist().is_listed(&address(), AT + HOUR));
}

#[test]
fn times_of_a_clock_that_was_years_ahead_do_not_count() {
    const NOW: UnixTime = UnixTime::from_secs(1_800_000_000);
    let (mut state, ask) = verifying();
    let mut id = 10;
    let mut apply = |state: &mut State, at, command| {
        id += 1;
        state.apply(id, &Request::new(id.into(), "node", at, command)).unwrap();
    };
    let address = || "jane@acme.test".to_owned();
    let report = |id, at: UnixTime| {
        let event = |n| {
            let (message, reply) =
                (MessageKey { node: 1, accepted_us: at.us() + n }, String::new());
            RecipientEvent::Rejected {
                address: address(),
                at,
                reply,
                message,
                owner: Default::default(),
            }
        };
        let (node, events) = (1, (0..10).map(event).collect());
        Command::Blacklist(BlacklistCommand::Report { node, id, events })
    };
    let answered = |is_known, at| {
        let (address, is_known, reply) = (address(), Some(is_known), String::new());
        let answer = RecipientObservation::Answered {
            address,
            is_known,
            version: 3,
            at,
            reply,
            owner: Default::default(),
        };
        Command::Observations(vec![answer])
    };
    let is_listed = |state: &State, at| state.blacklist().is_listed(&address(), at);
    let ahead = NOW + 3650 * DAY;
    apply(&mut state, ahead, report(1, ahead));
    apply(&mut state, ahead, answered(false, ahead));
    assert!(is_listed(&state, ahead) && !is_listed(&state, NOW));
    assert_eq!((ask(&state, ahead), ask(&state, NOW)), (Verification::Unknown, Verification::Ask));
    // The clock is right again, and everything works as before.
    apply(&mut state, NOW, report(2, NOW));
    assert!(is_listed(&state, NOW));
    (0..=240).for_each(|_| apply(&mut state, NOW + DAY, Command::Tick));
    assert!(is_listed(&state, NOW + DAY), "it has not expired");
    apply(&mut state, NOW + DAY, answered(true, NOW + DAY));
    assert!(!is_listed(&state, NOW + DAY));
    assert_eq!(ask(&state, NOW + DAY), Verification::Passes);
}

#[test]
fn no_callout_is_needed_for_catch_all_domains_or_after_accepted_mail() {
    let (mut state, ask) = verifying();
    let address = "jane@acme.test".to_owned();
    observe(
        &mut state,
        10,
        at_ms(5000),
        RecipientObservation::Accepted {
            address: address.clone(),
            at: at_ms(5000),
            owner: Default::default(),
        },
    );
    assert_eq!(ask(&state, at_ms(5000)), Verification::Passes);
    let rejected = RecipientEvent::Rejected {
        address,
        at: at_ms(6000),
        reply: String::new(),
        message: MessageKey { node: 1, accepted_us: 0 },
        owner: Default::default(),
    };
    let (node, id, events) = (1, 1, vec![rejected]);
    let report = Command::Blacklist(BlacklistCommand::Report { node, id, events });
    state.apply(11, &Request::new(11, "node", at_ms(6000), report)).unwrap();
    assert_eq!(ask(&state, at_ms(6000)), Verification::Ask, "the mailbox may be gone");
    let catch_all = |is_catch_all| RecipientObservation::CatchAll {
        domain: "acme.test".to_owned(),
        is_catch_all,
        version: 3,
        at: at_ms(6000),
    };
    observe(&mut state, 12, at_ms(6000), catch_all(false));
    assert_eq!(state.recipients().is_catch_all("acme.test", at_ms(6000)), Some(false));
    assert_eq!(ask(&state, at_ms(6000)), Verification::Ask);
    observe(&mut state, 13, at_ms(6000), catch_all(true));
    assert_eq!(ask(&state, at_ms(6000)), Verification::Passes);
    assert_eq!(ask(&state, at_ms(6000 + 86_400_000)), Verification::Ask);
    verify(&mut state, 14, Verify::Off);
    assert_eq!(ask(&state, at_ms(6000 + 86_400_000)), Verification::Passes);
}
