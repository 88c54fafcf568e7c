//! Data about people is deleted: after its time, and on request.

use mxfleet_util::duration::DAY;

use super::*;

/// Enough ticks to sweep all tables.
fn sweep(state: &mut State, index: &mut u64, at: UnixTime) {
    for _ in 0..=240 {
        *index += 1;
        let tick = Request::new((*index).into(), "fleet", at, Command::Tick);
        state.apply(*index, &tick).unwrap();
    }
}

/// Whether any part of a snapshot has this text.
fn mentions(state: &State, text: &str) -> bool {
    state
        .parts()
        .iter()
        .any(|part| part.windows(text.len()).any(|window| window == text.as_bytes()))
}

#[test]
fn data_about_people_expires() {
    let (mut state, mut index) = (populated(), 1000);
    sweep(&mut state, &mut index, UnixTime::EPOCH + 4 * DAY);
    assert!(mentions(&state, "u400@d400.test"), "it may still count");
    assert_eq!(state.audit().filter(|record| record.what.contains("d400.test")).count(), 1);
    sweep(&mut state, &mut index, UnixTime::EPOCH + 6 * DAY);
    for gone in ["u400@d400.test", "a40@d8.test", "a41@d8.test"] {
        assert!(!mentions(&state, gone), "{gone}");
    }
    sweep(&mut state, &mut index, UnixTime::EPOCH + 364 * DAY);
    assert!(state.audit().next().is_some());
    sweep(&mut state, &mut index, UnixTime::EPOCH + 366 * DAY);
    assert!(state.audit().next().is_none());
    assert!(state.restored().parts() == state.parts(), "a restored copy is the same");
}

#[test]
fn erasing_a_person_leaves_no_address_not_even_in_the_audit_log() {
    let mut state = populated();
    let forget = |address: &str| {
        Command::Blacklist(BlacklistCommand::Erase(State::default().person(address)))
    };
    for (id, address) in (2000..).zip(["u400@d400.test", "t40@d7.test", "a40@d8.test"]) {
        assert!(mentions(&state, address), "{address}");
        assert!(state.apply(id, &request(id.into(), forget(address))).unwrap() > 0);
        assert!(!mentions(&state, address), "{address}");
    }
    assert!(mentions(&state, "u401@d401.test"));
    assert_eq!(state.audit().next().unwrap().what, "forget an address");
    assert_eq!(state.apply(2010, &request(2010, forget("nobody@d401.test"))), Ok(0));
}
