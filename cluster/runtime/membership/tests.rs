//! The steps of the Raft membership, one by one and until none is due.

use std::time::Duration;

use mxfleet_state::HostId;
use mxfleet_util::duration::MILLISECOND;
use proptest::collection::vec;
use proptest::prelude::*;

use super::{
    BTreeMap, LEADERSHIP_MIN, LOST_AFTER, Member, MemberView, MembershipChange, Role,
    voters_wanted, votes_missing,
};
use crate::handle::status::{MemberRole, MemberState};

/// With a leader that was elected long ago.
fn next_step(
    nodes: &BTreeMap<HostId, MemberView>,
    me: HostId,
    max: usize,
) -> Option<MembershipChange> {
    super::next_step(nodes, me, max, Duration::MAX)
}

fn member(role: Option<Role>) -> MemberView {
    let (lag_entries, silence) = (Some(0), Some(Duration::ZERO));
    let (preferred, gives_up_vote) = (false, false);
    MemberView { is_host: true, preferred, gives_up_vote, role, lag_entries, silence }
}

fn fleet(voters: HostId, learners: HostId) -> BTreeMap<HostId, MemberView> {
    let voter = (1..=voters).map(|id| (id, member(Some(Role::Voter))));
    let learner = (voters + 1..=voters + learners).map(|id| (id, member(Some(Role::Learner))));
    voter.chain(learner).collect()
}

#[test]
fn a_new_host_becomes_a_learner_and_then_a_voter() {
    let mut nodes = fleet(1, 0);
    nodes.insert(2, member(None));
    assert_eq!(next_step(&nodes, 1, 5), Some(MembershipChange::AddLearner(2)));
    nodes.insert(2, MemberView { lag_entries: Some(5000), ..member(Some(Role::Learner)) });
    assert_eq!(next_step(&nodes, 1, 5), None, "too far behind");
    nodes.insert(2, MemberView { silence: None, ..member(Some(Role::Learner)) });
    assert_eq!(next_step(&nodes, 1, 5), None, "it never answered");
    assert_eq!(next_step(&fleet(1, 1), 1, 5), Some(MembershipChange::Promote(2)));
}

#[test]
fn the_number_of_voters_is_odd_and_limited() {
    assert_eq!([1, 2, 3, 4, 5, 6, 50].map(|hosts| voters_wanted(hosts, 5)), [1, 2, 3, 3, 5, 5, 5]);
    assert_eq!(next_step(&fleet(3, 1), 1, 5), None);
    assert_eq!(next_step(&fleet(3, 2), 1, 5), Some(MembershipChange::Promote(4)));
    assert_eq!(next_step(&fleet(5, 3), 1, 5), None);
    assert_eq!(next_step(&fleet(5, 0), 5, 3), Some(MembershipChange::Demote(4)));
}

#[test]
fn a_lost_or_removed_voter_is_replaced_if_possible() {
    let mut nodes = fleet(3, 1);
    nodes.insert(
        2,
        MemberView { silence: Some(LOST_AFTER + MILLISECOND), ..member(Some(Role::Voter)) },
    );
    assert_eq!(next_step(&nodes, 1, 5), Some(MembershipChange::Swap { up: 4, down: 2 }));
    nodes.remove(&4);
    assert_eq!(next_step(&nodes, 1, 5), None);
    let gone = MemberView { is_host: false, ..member(Some(Role::Voter)) };
    let mut nodes = fleet(3, 0);
    nodes.insert(3, gone);
    assert_eq!(next_step(&nodes, 1, 5), Some(MembershipChange::RemoveVoter(3)));
    let mut nodes = fleet(5, 1);
    nodes.insert(2, gone);
    assert_eq!(next_step(&nodes, 1, 5), Some(MembershipChange::Swap { up: 6, down: 2 }));
}

#[test]
fn a_leader_that_gives_up_its_vote_transfers_leadership_first() {
    let drained = MemberView { gives_up_vote: true, ..member(Some(Role::Voter)) };
    let removed = MemberView { is_host: false, ..member(Some(Role::Voter)) };
    // A leader that is a learner was demoted while it was elected.
    for me in [drained, removed, member(Some(Role::Learner))] {
        let mut nodes = fleet(3, 1);
        nodes.insert(1, me);
        let soon = super::next_step(&nodes, 1, 5, LEADERSHIP_MIN - MILLISECOND);
        assert!(!matches!(soon, Some(MembershipChange::TransferLeadership)), "{soon:?}");
        assert_eq!(next_step(&nodes, 1, 5), Some(MembershipChange::TransferLeadership));
        let silent = MemberView {
            silence: Some(crate::timers::liveness_timeout() + MILLISECOND),
            ..member(Some(Role::Voter))
        };
        nodes.extend([(2, silent), (3, drained)]);
        assert_ne!(
            next_step(&nodes, 1, 5),
            Some(MembershipChange::TransferLeadership),
            "there is no successor"
        );
    }
    let mut nodes = fleet(1, 1);
    nodes.insert(1, drained);
    assert_eq!(next_step(&nodes, 1, 5), Some(MembershipChange::Promote(2)), "no other voter");
    nodes.remove(&2);
    assert_eq!(next_step(&nodes, 1, 5), None, "the last host keeps its vote");
}

#[test]
fn a_voter_of_a_drained_host_is_replaced_or_demoted() {
    let down = MemberView { gives_up_vote: true, ..member(Some(Role::Voter)) };
    let mut nodes = fleet(3, 1);
    nodes.insert(1, down);
    assert_eq!(next_step(&nodes, 2, 5), Some(MembershipChange::Swap { up: 4, down: 1 }));
    let mut nodes = fleet(3, 0);
    nodes.insert(1, down);
    assert_eq!(next_step(&nodes, 2, 5), Some(MembershipChange::Demote(1)));
    nodes.insert(1, MemberView { gives_up_vote: true, ..member(Some(Role::Learner)) });
    assert_eq!(next_step(&nodes, 2, 5), None, "it is not promoted again");
}

const SILENT: Option<Duration> = Some(crate::timers::round_trips(8).saturating_add(MILLISECOND));

#[test]
fn a_voter_keeps_its_vote_until_a_majority_of_the_others_answers() {
    let drained = MemberView { gives_up_vote: true, ..member(Some(Role::Voter)) };
    let silent = MemberView { silence: SILENT, ..member(Some(Role::Voter)) };
    let mut nodes = fleet(3, 0);
    nodes.extend([(1, drained), (2, silent)]);
    assert_eq!(next_step(&nodes, 3, 5), None, "3 alone is no quorum of 2 and 3");
    // The silent voter is not demoted in favor of the drained one either.
    let retired = MemberView { gives_up_vote: true, ..member(Some(Role::Learner)) };
    nodes.insert(4, retired);
    assert_eq!(next_step(&nodes, 3, 5), None, "4 is out of service and cannot vote");
    nodes.insert(4, member(Some(Role::Learner)));
    assert_eq!(next_step(&nodes, 3, 5), Some(MembershipChange::Swap { up: 4, down: 1 }));
    nodes.insert(4, retired);
    nodes.insert(2, member(Some(Role::Voter)));
    assert_eq!(next_step(&nodes, 3, 5), Some(MembershipChange::Demote(1)), "2 is back");
    // An operator drains the silent one as well: it is demoted first.
    nodes.insert(2, MemberView { gives_up_vote: true, ..silent });
    assert_eq!(next_step(&nodes, 3, 5), Some(MembershipChange::Demote(2)));
}

#[test]
fn as_many_drained_hosts_as_possible_give_up_their_vote() {
    let mut nodes = fleet(5, 0);
    nodes.insert(5, MemberView { silence: SILENT, ..member(Some(Role::Voter)) });
    for id in 1..=3 {
        nodes.insert(id, MemberView { gives_up_vote: true, ..member(Some(Role::Voter)) });
    }
    settle(&mut nodes, 4);
    let votes = |nodes: &BTreeMap<HostId, MemberView>| -> Vec<HostId> {
        nodes.iter().filter(|(_, node)| node.votes()).map(|(id, _)| *id).collect()
    };
    assert_eq!(votes(&nodes), [3, 4, 5], "4 and 5 are no quorum while 5 is down, so 3 stays");
    nodes.insert(5, MemberView { silence: Some(Duration::ZERO), ..nodes[&5] });
    settle(&mut nodes, 4);
    assert_eq!(votes(&nodes), [4, 5]);
}

/// Take all steps that are due, also under new leaders.
fn settle(nodes: &mut BTreeMap<HostId, MemberView>, mut me: HostId) {
    for _ in 0..60 {
        let Some(step) = next_step(nodes, me, 5) else { return };
        if step == MembershipChange::TransferLeadership {
            let next = nodes.iter().find(|(_, node)| node.keeps_vote() && node.is_up());
            me = *next.unwrap().0;
        }
        take(nodes, step);
        let voters = || nodes.values().filter(|node| node.votes());
        let up = voters().filter(|node| node.is_up()).count();
        assert!(2 * up > voters().count(), "no quorum after {step:?}: {nodes:#?}");
    }
    panic!("the steps do not end: {nodes:#?}");
}

fn take(nodes: &mut BTreeMap<HostId, MemberView>, step: MembershipChange) {
    let mut set = |id, role| {
        nodes.insert(id, MemberView { role: Some(role), ..nodes[&id] });
    };
    match step {
        MembershipChange::TransferLeadership => {}
        MembershipChange::AddLearner(id) | MembershipChange::Demote(id) => set(id, Role::Learner),
        MembershipChange::Promote(id) => set(id, Role::Voter),
        MembershipChange::Swap { up, down } => {
            set(up, Role::Voter);
            set(down, Role::Learner);
        }
        MembershipChange::RemoveVoter(id) | MembershipChange::RemoveLearner(id) => {
            nodes.remove(&id);
        }
    }
}

/// Whether each host is up, gives up its vote, and votes.
fn hosts() -> impl Strategy<Value = Vec<(bool, bool, bool)>> {
    let up = prop::bool::weighted(0.6);
    vec((up, any::<bool>(), any::<bool>()), 1..9)
}

proptest! {
    #[test]
    fn a_quorum_answers_after_every_step(hosts in hosts()) {
        let of = |(up, gives_up_vote, votes): &(bool, bool, bool)| MemberView {
            gives_up_vote: *gives_up_vote,
            silence: if *up { Some(Duration::ZERO) } else { SILENT },
            ..member(Some(if *votes { Role::Voter } else { Role::Learner }))
        };
        let mut nodes: BTreeMap<HostId, MemberView> = (1..).zip(hosts.iter().map(of)).collect();
        let leader = 1;
        nodes.insert(leader, MemberView { silence: Some(Duration::ZERO), ..member(Some(Role::Voter)) });
        // Start with a quorum: silent nodes beyond that are learners.
        for id in 2..=HostId::try_from(hosts.len()).unwrap() {
            let voters = || nodes.values().filter(|node| node.votes());
            let up = voters().filter(|node| node.is_up()).count();
            if 2 * up <= voters().count() && !nodes[&id].is_up() {
                nodes.insert(id, MemberView { role: Some(Role::Learner), ..nodes[&id] });
            }
        }
        let first = nodes[&leader];
        nodes.insert(leader, MemberView { gives_up_vote: hosts[0].1, ..first });
        settle(&mut nodes, leader);

        // If a host cannot give up its vote, `votes_missing` names the hosts that it waits for.
        let status = |id: &HostId, node: &MemberView| Member {
            name: format!("mx{id}"),
            id: *id,
            address: String::new(),
            role: MemberRole::Voter,
            state: if node.is_up() { MemberState::Up } else { MemberState::Down },
            lag_entries: None,
            last_contact_seconds: None,
            version: String::new(),
            protocol_version: None,
        };
        let stay: Vec<Member> = nodes
            .iter()
            .filter(|(_, node)| !node.gives_up_vote)
            .map(|(id, node)| status(id, node))
            .collect();
        let missing = votes_missing(&stay.iter().collect::<Vec<_>>(), 5);
        let waits = nodes.values().any(|s| s.votes() && s.gives_up_vote && s.is_up());
        if waits && !stay.is_empty() {
            prop_assert!(!missing.is_empty(), "nothing is missing: {:#?}", nodes);
        }
    }
}

#[test]
fn a_new_leader_waits_before_it_considers_a_voter_lost() {
    for silence in [None, Some(LOST_AFTER * 10)] {
        let mut nodes = fleet(3, 1);
        nodes.insert(2, MemberView { silence, ..member(Some(Role::Voter)) });
        assert_eq!(super::next_step(&nodes, 1, 5, Duration::ZERO), None);
        assert_eq!(super::next_step(&nodes, 1, 5, LOST_AFTER), None);
        let swap = Some(MembershipChange::Swap { up: 4, down: 2 });
        assert_eq!(super::next_step(&nodes, 1, 5, LOST_AFTER + MILLISECOND), swap);
    }
}

#[test]
fn a_preferred_learner_takes_a_voters_place() {
    let mut nodes = fleet(3, 1);
    nodes.insert(4, MemberView { preferred: true, ..member(Some(Role::Learner)) });
    assert_eq!(next_step(&nodes, 1, 5), Some(MembershipChange::Swap { up: 4, down: 2 }));
}

#[test]
fn the_steps_end_in_every_fleet() {
    for (voters, learners, max) in [(1, 6, 5), (5, 4, 3), (3, 0, 1), (2, 2, 5)] {
        let mut nodes = fleet(voters, learners);
        for _ in 0..20 {
            match next_step(&nodes, 1, max) {
                None | Some(MembershipChange::TransferLeadership) => break,
                Some(step) => take(&mut nodes, step),
            }
        }
        assert_eq!(next_step(&nodes, 1, max), None);
    }
}
