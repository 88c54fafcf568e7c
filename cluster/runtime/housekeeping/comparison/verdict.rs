//! Decides, from the state digests of all hosts, which hosts have a wrong state. This module does
//! no I/O.

use std::collections::BTreeMap;

use mxfleet_state::HostId;
use mxfleet_state::hosts::Hash;

/// What the leader knows about the state of a member at the compared index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MemberDigest {
    Digest(Hash),
    /// The member has no comparable digest, because it is down or behind.
    Unknown,
    /// The member is known to differ, and waits for a new state.
    Waiting,
}

/// A member of the fleet in a comparison of state digests.
#[derive(Debug, Clone, Copy)]
pub(super) struct ComparedMember {
    pub(super) id: HostId,
    pub(super) votes: bool,
    pub(super) found: MemberDigest,
}

/// The result of a comparison.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Verdict {
    /// More voters agree on another state than on the leader's, so one of them should lead.
    LeaderDiffers,
    /// The leader's state counts as that of the fleet.
    Others {
        /// The hosts whose state is to be replaced with the leader's.
        replace: Vec<HostId>,
        /// The hosts that differ from the leader, but could form the majority together with the
        /// voters whose digest is unknown.
        undecided: Vec<HostId>,
    },
}

/// Compares all members, including the leader, with the leader's digest. Only voters count, because
/// only they can lead. The leader wins a tie.
pub(super) fn judge(leader: Hash, members: &[ComparedMember]) -> Verdict {
    let (mut voters, mut unknown) = (BTreeMap::<Hash, usize>::new(), 0);
    for member in members.iter().filter(|member| member.votes) {
        match member.found {
            MemberDigest::Digest(digest) => *voters.entry(digest).or_default() += 1,
            MemberDigest::Unknown => unknown += 1,
            MemberDigest::Waiting => {}
        }
    }
    let agreeing = voters.remove(&leader).unwrap_or(0);
    let rivals = voters.into_values().max().unwrap_or(0);
    if rivals > agreeing {
        return Verdict::LeaderDiffers;
    }
    let is_certain = agreeing >= rivals + unknown;
    let (mut replace, mut undecided) = (Vec::new(), Vec::new());
    for member in members {
        match member.found {
            MemberDigest::Digest(digest) if digest == leader => {}
            MemberDigest::Digest(_) if !is_certain => undecided.push(member.id),
            MemberDigest::Digest(_) | MemberDigest::Waiting => replace.push(member.id),
            MemberDigest::Unknown => {}
        }
    }
    Verdict::Others { replace, undecided }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A letter for each member: its digest, `?` or `!`. Learners follow a space. The first leads.
    fn judged(members: &str) -> Verdict {
        let voters = members.find(' ').unwrap_or(members.len());
        let member = |(id, letter): (HostId, u8)| {
            let found = match letter {
                b'?' => MemberDigest::Unknown,
                b'!' => MemberDigest::Waiting,
                digest => MemberDigest::Digest([digest; 32]),
            };
            ComparedMember { id, votes: usize::from(id) <= voters, found }
        };
        let members: Vec<_> =
            (1..).zip(members.bytes().filter(|b| *b != b' ')).map(member).collect();
        judge([b'a'; 32], &members)
    }

    #[test]
    fn a_state_is_replaced_only_if_it_cannot_be_that_of_most_voters() {
        for (members, replace, undecided) in [
            ("aaa", &[][..], &[][..]),
            ("a??", &[], &[]),
            ("aab", &[3], &[]),
            ("ab", &[2], &[]),
            ("abc", &[2, 3], &[]),
            ("aaab?", &[4], &[]),
            ("aaa bbbb", &[4, 5, 6, 7], &[]),
            ("a!?", &[2], &[]),
            ("ab?", &[], &[2]),
            ("aabb?", &[], &[3, 4]),
        ] {
            let (replace, undecided) = (replace.to_vec(), undecided.to_vec());
            assert_eq!(judged(members), Verdict::Others { replace, undecided }, "{members}");
        }
    }

    #[test]
    fn a_leader_that_differs_from_more_voters_does_not_spread_its_state() {
        for members in ["abb", "abb??", "aabbb", "abb aaa"] {
            assert_eq!(judged(members), Verdict::LeaderDiffers, "{members}");
        }
    }
}
