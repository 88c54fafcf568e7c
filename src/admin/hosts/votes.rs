//! Whether the fleet keeps its quorum without the vote of a host.

use mxfleet_cluster::{Member, MemberRole, MemberState, votes_missing};
use mxfleet_state::hosts::{Host, HostState};
use mxfleet_state::{HostId, State, settings};

/// Returns why `host` cannot leave now, if too few hosts in service would be up for a quorum.
/// Draining hosts do not count, because they are leaving too.
pub(super) fn quorum_objection(state: &State, members: &[Member], host: &str) -> Option<String> {
    let leaving = members.iter().find(|member| member.name == host)?;
    if leaving.state == MemberState::Down {
        return None; // its vote is already missing
    }
    let stays = |host: &Host| host.state == HostState::InService;
    let down = missing_voters(state, members, leaving.id, &stays);
    let first = down.first()?;
    let is = if down.len() == 1 { "is" } else { "are" };
    Some(format!(
        "without {host} the fleet has no quorum, because {} {is} down; start it again, or give it \
         up with `mxfleet host retire {first} --force`",
        down.join(", "),
    ))
}

/// Returns why a drained or retired host is still a voter, or `None` once it is not.
pub(super) fn vote_waits_for(state: &State, members: &[Member], host: &Host) -> Option<String> {
    let is_voter = |member: &Member| member.id == host.id && member.role == MemberRole::Voter;
    if !host.state.gives_up_vote() || !members.iter().any(is_voter) {
        return None;
    }
    if members.iter().any(|member| member.state == MemberState::Unknown) {
        return Some("a leader".to_owned());
    }
    let down = missing_voters(state, members, host.id, &|host| !host.state.gives_up_vote());
    Some(match down.first() {
        None => "another host to become a voter".to_owned(),
        Some(first) => format!(
            "{} to answer, because the fleet has no quorum without it; if it is lost, run `mxfleet \
             host retire {first} --force`",
            down.join(", ")
        ),
    })
}

fn missing_voters<'a>(
    state: &State,
    members: &'a [Member],
    leaves: HostId,
    stays: &dyn Fn(&Host) -> bool,
) -> Vec<&'a str> {
    let stays =
        |member: &&Member| member.id != leaves && state.hosts().get(member.id).is_some_and(stays);
    let stay: Vec<&Member> = members.iter().filter(stays).collect();
    votes_missing(&stay, state.settings().get(settings::cluster::VOTERS_MAX))
}

#[cfg(test)]
mod tests {
    use mxfleet_base::testing::new_host;
    use mxfleet_state::hosts::{ClusterCommand, HostCommand};
    use mxfleet_state::{Command, Request};
    use mxfleet_util::UnixTime;

    use super::*;

    /// A fleet of mx1 to mx5 whose hosts' ids are their numbers.
    fn fleet() -> State {
        let mut state = State::default();
        change(&mut state, ClusterCommand::Bootstrap { host: new_host(1), seed: 1 });
        for n in 2..=5 {
            let name = format!("mx{n}");
            change(
                &mut state,
                ClusterCommand::IssueToken {
                    hash: [n; 32],
                    name,
                    expires_at: UnixTime::from_ms(1000),
                },
            );
            change(&mut state, ClusterCommand::Join { token: [n; 32], host: new_host(n) });
        }
        state
    }

    fn change(state: &mut State, command: impl Into<Command>) {
        let index = state.applied_index() + 1;
        state
            .apply(index, &Request::new(index.into(), "ops", UnixTime::from_ms(1), command))
            .unwrap();
    }

    fn drain(state: &mut State, name: &str) {
        let (name, moves) = (name.to_owned(), Vec::new());
        let drain = HostCommand::Drain { name, deadline: None, moves };
        change(state, drain);
    }

    fn empty(state: &mut State, id: HostId) {
        let applied = state.applied_index();
        change(state, HostCommand::QueueRemaining { id, messages: 0, applied });
    }

    /// Role and state of mx1, mx2 and so on.
    fn members(hosts: &[(MemberRole, MemberState)]) -> Vec<Member> {
        let member = |(id, &(role, state)): (HostId, &(MemberRole, MemberState))| Member {
            name: format!("mx{id}"),
            id,
            address: String::new(),
            role,
            state,
            lag_entries: None,
            last_contact_seconds: None,
            version: String::new(),
            protocol_version: Some(1),
        };
        (1..).zip(hosts).map(member).collect()
    }

    const UP: (MemberRole, MemberState) = (MemberRole::Voter, MemberState::Up);
    const DOWN: (MemberRole, MemberState) = (MemberRole::Voter, MemberState::Down);
    const SPARE: (MemberRole, MemberState) = (MemberRole::Learner, MemberState::Up);

    #[test]
    fn a_host_may_leave_only_if_a_quorum_remains() {
        let mut state = fleet();
        assert_eq!(quorum_objection(&state, &members(&[UP, UP, UP]), "mx1"), None);
        let one_down = members(&[UP, UP, DOWN]);
        let why = quorum_objection(&state, &one_down, "mx1").unwrap();
        assert!(why.contains("mx3 is down") && why.contains("retire mx3 --force"), "{why}");
        assert_eq!(quorum_objection(&state, &one_down, "mx3"), None, "its vote is already missing");
        assert_eq!(quorum_objection(&state, &one_down, "mx9"), None);
        let spare = members(&[UP, UP, DOWN, SPARE]);
        assert_eq!(quorum_objection(&state, &spare, "mx1"), None, "mx4 votes instead");
        drain(&mut state, "mx4");
        assert!(quorum_objection(&state, &spare, "mx1").is_some(), "mx4 cannot become a voter");
    }

    #[test]
    fn hosts_that_are_being_drained_do_not_count() {
        let mut state = fleet();
        let five = members(&[UP, UP, UP, UP, DOWN]);
        for name in ["mx1", "mx2"] {
            assert_eq!(quorum_objection(&state, &five, name), None);
            drain(&mut state, name);
        }
        let why = quorum_objection(&state, &five, "mx3").unwrap();
        assert!(why.contains("mx5 is down"), "mx4 and mx5 would be left: {why}");
    }

    #[test]
    fn a_drained_host_reports_what_its_vote_waits_for() {
        let mut state = fleet();
        let waits = |state: &State, members: &[Member]| {
            vote_waits_for(state, members, state.hosts().named("mx1").unwrap())
        };
        let one_down = members(&[UP, DOWN, UP]);
        assert_eq!(waits(&state, &one_down), None, "it is in service");
        drain(&mut state, "mx1");
        empty(&mut state, 1);
        let why = waits(&state, &one_down).unwrap();
        assert!(why.starts_with("mx2 to answer") && why.contains("retire mx2 --force"), "{why}");
        let all_up = members(&[UP, UP, UP]);
        assert!(waits(&state, &all_up).unwrap().contains("another host"));
        let no_leader = members(&[
            UP,
            (MemberRole::Voter, MemberState::Unknown),
            (MemberRole::Voter, MemberState::Unknown),
        ]);
        assert!(waits(&state, &no_leader).unwrap().contains("a leader"));
        assert_eq!(waits(&state, &members(&[SPARE, DOWN, UP])), None, "it is not a voter");
    }
}
