//! Mailboxes take turns.

use mxfleet_base::testing::envelope;

use super::*;

#[test]
fn a_bomb_and_guesses_delay_only_themselves_also_in_a_backlog() {
    for is_fresh in [true, false] {
        let mut world = World::new(1);
        let due = if is_fresh { Due::Fresh } else { Due::At(world.now) };
        let (many, to): (Vec<u32>, _) = ((0..50).collect(), "a.test".into());
        let bomb = [(); 100].map(|()| world.add_to("a.test", due, Flow::Mailbox(1), &[0]));
        let guesses = [(); 3].map(|()| world.add_to("a.test", due, Flow::Unknown(0), &many));
        let good = world.add_to("a.test", due, Flow::Mailbox(2), &[0]);
        assert_eq!(world.schedule.unknown_recipients(&to), (150, false));
        let (permit, ticket) = world.open_one();
        let order = world.drain(permit, ticket);
        assert_eq!(order[..4], [bomb[0], guesses[0], good, bomb[1]]);
    }
}

#[test]
fn all_unknown_recipients_together_get_every_second_start() {
    let mut world = World::new(1);
    for number in 0..64 {
        world.add_to("a.test", Due::Fresh, Flow::Unknown(number % 16), &[0]);
    }
    let many: Vec<u32> = (0..100).collect();
    let good = [(); 10].map(|()| world.add_to("a.test", Due::Fresh, Flow::Mailbox(1), &many));
    let (permit, ticket) = world.open_one();
    let order = world.drain(permit, ticket);
    assert!(order[1..20].iter().step_by(2).eq(&good), "{order:?}");
}

#[test]
fn recipients_with_a_result_do_not_count_as_queued() {
    let mut world = World::new(1);
    world.add_to("a.test", Due::Fresh, Flow::Unknown(0), &[0, 1, 2]);
    let (permit, ticket) = world.open_one();
    world.schedule.finish(ticket, Some(rest(Recipients::One(2), world.now)), world.now);
    assert_eq!(world.schedule.unknown_recipients(&"a.test".into()).0, 1);
    world.advance(Duration::from_secs(1));
    let ticket = world.schedule.take_next(&permit, 1, world.now).unwrap();
    world.deferred(&permit, ticket, Duration::from_mins(5));
    assert_eq!(world.schedule.unknown_recipients(&"a.test".into()).0, 0, "a deferral is one");
}

#[test]
fn other_spellings_of_a_mailbox_are_no_other_flow() {
    let mut envelope = envelope(&["bob@a.test", "Bob+1@a.test", "jane@a.test", "guess@a.test"]);
    envelope.recipients[3].is_unknown = true;
    let flow = |recipients: &[u32]| Flow::of(&envelope, recipients, "+");
    assert_eq!(flow(&[0]), flow(&[1]));
    assert_ne!(flow(&[0]), flow(&[2]));
    assert_eq!(flow(&[2, 3]), flow(&[2]), "a new colleague is in copy");
    assert_eq!(flow(&[2, 3, 3, 3, 3, 3]), flow(&[3]));
    assert!(matches!(flow(&[3]), Flow::Unknown(_)));
}

#[test]
fn unknown_recipients_take_turns_by_the_network_of_their_client() {
    let mut envelope = envelope(&["new@a.test"]);
    envelope.recipients[0].is_unknown = true;
    let mut flow = |ip: [u8; 4]| {
        envelope.origin.ip = Some(ip.into());
        Flow::of(&envelope, &[0], "")
    };
    assert_eq!(flow([192, 0, 2, 1]), flow([192, 0, 2, 2]));
    assert_eq!((0..=255).map(|site| flow([192, 0, site, 1])).collect::<HashSet<_>>().len(), 16);
}
