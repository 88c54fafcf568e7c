//! Decides what a host may do with a message after merging the message's record with the other
//! hosts. The functions are pure, and the tests in `model` explore every order of events with them.
//!
//! **Invariant:** that a host lacks a message is never a reason to delete it elsewhere.

use std::collections::BTreeMap;

use mxfleet_spool::Ownership;
use mxfleet_state::HostId;

/// What an exchange of records has shown about one message on one other host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Reply {
    /// The host has the text, and the same record.
    Same,
    /// The host does not have the message.
    Missing,
    /// The host had a newer record, or was about to write one. It must be asked again.
    Changing,
    /// The host has not answered, or disagrees with this one about which hosts are lost.
    Unknown,
    /// The host has not answered, and was declared lost at this Raft index.
    Lost(u64),
}

/// The replies of the other hosts about one message. Hosts that are removed, or retired and
/// switched off, have no entry.
pub(crate) type Replies = BTreeMap<HostId, Reply>;

/// Whether this host delivers a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Decision {
    /// This host must not deliver the message yet.
    Wait,
    Deliver,
    /// This host marks the message as a possible duplicate, and then delivers it.
    MarkAndDeliver,
}

/// What an owner knows about a message that it verifies.
#[derive(Debug, Clone, Copy)]
pub(crate) struct VerificationFacts {
    /// Whether another host may have taken the message over, because this host was lost or has just
    /// received the message.
    pub(crate) is_contested: bool,
    /// The Raft index at which this host was declared lost, if a loss is why the message is
    /// contested.
    pub(crate) lost_at: Option<u64>,
    /// Whether the fleet may have this host as lost right now.
    pub(crate) may_be_lost: bool,
    /// Whether `spool.isolation_wait` has passed, or an operator has ended the wait.
    pub(crate) is_overdue: bool,
}

/// What the replies of the other hosts mean for an owner that verifies a message.
#[derive(Debug, Clone, Copy)]
struct Findings {
    /// Whether some host is changing the record.
    is_changing: bool,
    holder: Holder,
    /// Whether some host may have taken the message over, and cannot be asked.
    has_rival: bool,
}

/// What is known about the holder that the record names.
#[derive(Debug, Clone, Copy)]
enum Holder {
    /// The holder has the same record, so nobody has taken the message over.
    Agrees,
    /// There is no holder that could have delivered the message.
    Harmless,
    /// The holder may have delivered the message, and forgotten it or left.
    InDoubt,
}

impl Findings {
    fn new(record: Ownership, claim: VerificationFacts, replies: &Replies) -> Self {
        // A host that was lost before this host cannot have taken the message over.
        let was_lost_first = |at| claim.lost_at > Some(at);
        let may_own = |reply: &Reply| match *reply {
            Reply::Same | Reply::Missing => false,
            Reply::Changing | Reply::Unknown => true,
            Reply::Lost(at) => claim.lost_at.is_some() && !was_lost_first(at),
        };
        let holder = match record.holder().map(|host| replies.get(&host)) {
            Some(Some(Reply::Same)) => Holder::Agrees,
            Some(Some(Reply::Lost(at))) if was_lost_first(*at) => Holder::Harmless,
            Some(_) => Holder::InDoubt,
            // The record of a transfer always names a holder. So a received record without a holder
            // was written by this host, before its disk was rolled back.
            None if claim.lost_at.is_none() => Holder::InDoubt,
            None => Holder::Harmless,
        };
        Self {
            is_changing: replies.values().any(|reply| *reply == Reply::Changing),
            holder,
            has_rival: claim.is_contested && replies.values().any(may_own),
        }
    }
}

/// Decides whether an owner may deliver a message of which another host may have a newer record.
///
/// The owner waits while an answer may still show that another host has the message, but not once
/// it is overdue: a duplicate is better than a loss. It then marks the message, unless it can rule
/// out that any host has sent it. The first case that applies decides:
///
/// | Case | Until it is overdue | From then on |
/// | --- | --- | --- |
/// | A host is changing the record | Wait | The next cases decide |
/// | The holder agrees | As recorded | As recorded |
/// | There is a rival | Wait | Mark |
/// | This host may be lost | Wait | The next cases decide |
/// | The message is contested, and the holder in doubt | Mark | Mark |
/// | Otherwise | As recorded | As recorded |
///
/// "As recorded" delivers a parked message, and marks any other, whose delivery may have begun.
pub(crate) fn verify(record: Ownership, claim: VerificationFacts, replies: &Replies) -> Decision {
    let VerificationFacts { is_contested, may_be_lost, is_overdue, lost_at: _ } = claim;
    let as_recorded = deliver_or_mark(record.is_parked());
    match Findings::new(record, claim, replies) {
        Findings { is_changing: true, .. } if !is_overdue => Decision::Wait,
        Findings { holder: Holder::Agrees, .. } => as_recorded,
        Findings { has_rival: true, .. } if !is_overdue => Decision::Wait,
        Findings { has_rival: true, .. } => Decision::MarkAndDeliver,
        Findings { .. } if may_be_lost && !is_overdue => Decision::Wait,
        Findings { holder: Holder::InDoubt, .. } if is_contested => Decision::MarkAndDeliver,
        Findings { .. } => as_recorded,
    }
}

/// What a host with a copy knows about the owner of the message when it considers a takeover.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TakeoverFacts {
    /// Whether the owner is lost in the replicated state.
    pub(crate) is_lost: bool,
    /// Whether `parked` in the record is reliable: the owner cannot have unparked the message
    /// without the knowledge of this host or of a host that is asked.
    pub(crate) is_promise_valid: bool,
    /// Whether this host has waited long enough for the replies of hosts other than the owner.
    pub(crate) is_overdue: bool,
    /// Whether this host has waited long enough for the holder to take the message over.
    pub(crate) is_holder_overdue: bool,
}

/// Decides whether a host with a copy takes the message over.
///
/// **Invariant:** the silence of the owner never permits a takeover. The owner must be lost or gone
/// in the replicated state, or answer that it lacks the message.
pub(crate) fn take_over(record: Ownership, vacancy: TakeoverFacts, replies: &Replies) -> Decision {
    let has_owner =
        !vacancy.is_lost && replies.get(&record.owner()).is_some_and(|it| *it != Reply::Missing);
    let holder = record.holder().and_then(|host| replies.get(&host));
    let has_holder = matches!(holder, Some(Reply::Same | Reply::Changing | Reply::Unknown));
    let mut others = replies.iter().filter(|(host, _)| **host != record.owner());
    let is_complete = others.all(|(_, reply)| !matches!(reply, Reply::Changing | Reply::Unknown));
    if has_owner || has_holder && !vacancy.is_holder_overdue || !is_complete && !vacancy.is_overdue
    {
        Decision::Wait
    } else {
        deliver_or_mark(
            record.is_parked() && vacancy.is_lost && vacancy.is_promise_valid && is_complete,
        )
    }
}

/// Returns whether a host may delete its copy, because the owner and the holder have the text and
/// the same record. Each of them deletes its text only for a later record, so the two hosts of the
/// last record keep the text. `needs_copy` is `false` if the owner alone is enough.
pub(crate) fn may_delete(record: Ownership, needs_copy: bool, replies: &Replies) -> bool {
    let has_text = |host| replies.get(&host) == Some(&Reply::Same);
    has_text(record.owner()) && (!needs_copy || record.holder().is_some_and(has_text))
}

/// Returns whether the host `node` may delete a text that it cannot read, because the record names
/// another host, and each such host has the text and the same record.
pub(crate) fn may_give_up(record: Ownership, node: HostId, replies: &Replies) -> bool {
    let mut others = record.hosts().filter(|host| *host != node).peekable();
    others.peek().is_some() && others.all(|host| replies.get(&host) == Some(&Reply::Same))
}

fn deliver_or_mark(is_unsent: bool) -> Decision {
    if is_unsent { Decision::Deliver } else { Decision::MarkAndDeliver }
}

#[cfg(test)]
mod tests {
    use super::Decision::{Deliver, MarkAndDeliver, Wait};
    use super::Reply::{Changing, Lost, Missing, Same, Unknown};
    use super::*;

    /// Host 1 is the owner, and host 2 the holder.
    fn parked() -> Ownership {
        Ownership::new(1, Some(2)).with_parked(true)
    }

    #[test]
    fn a_silent_host_delays_only_mail_that_it_may_have_taken_over() {
        let started = VerificationFacts {
            is_contested: false,
            lost_at: None,
            may_be_lost: false,
            is_overdue: false,
        };
        let returned = VerificationFacts { is_contested: true, lost_at: Some(10), ..started };
        for (claim, holder, third, expected) in [
            (started, Unknown, Unknown, Deliver),
            (started, Same, Changing, Wait),
            (VerificationFacts { may_be_lost: true, ..started }, Unknown, Missing, Wait),
            (returned, Same, Unknown, Deliver),
            (returned, Unknown, Missing, Wait),
            (VerificationFacts { is_overdue: true, ..returned }, Unknown, Missing, MarkAndDeliver),
            (returned, Lost(9), Missing, Deliver),
            (returned, Lost(11), Missing, Wait),
            (returned, Missing, Missing, MarkAndDeliver),
        ] {
            let replies = [(2, holder), (3, third)].into();
            assert_eq!(verify(parked(), claim, &replies), expected, "{claim:?} {replies:?}");
            assert_ne!(verify(parked().with_parked(false), claim, &replies), Deliver);
        }
    }

    #[test]
    fn an_own_promise_that_comes_back_without_a_holder_is_not_trusted() {
        let received = VerificationFacts {
            is_contested: true,
            lost_at: None,
            may_be_lost: false,
            is_overdue: false,
        };
        let (record, replies) = (parked().with_holder(None), [(2, Missing), (3, Same)].into());
        assert_eq!(verify(record, received, &replies), MarkAndDeliver);
        assert_eq!(
            verify(record, VerificationFacts { is_contested: false, ..received }, &replies),
            Deliver
        );
        assert_eq!(
            verify(record, VerificationFacts { lost_at: Some(10), ..received }, &replies),
            Deliver
        );
    }

    #[test]
    fn a_takeover_needs_more_than_silence_and_marks_all_but_a_valid_promise() {
        let lost = TakeoverFacts {
            is_lost: true,
            is_promise_valid: true,
            is_overdue: false,
            is_holder_overdue: false,
        };
        let late = TakeoverFacts { is_overdue: true, is_holder_overdue: true, ..lost };
        for (vacancy, owner, third, expected) in [
            (lost, Unknown, Missing, Deliver),
            (TakeoverFacts { is_promise_valid: false, ..lost }, Unknown, Missing, MarkAndDeliver),
            (lost, Unknown, Unknown, Wait),
            (late, Unknown, Unknown, MarkAndDeliver),
            (TakeoverFacts { is_lost: false, ..late }, Unknown, Missing, Wait),
            (TakeoverFacts { is_lost: false, ..lost }, Missing, Missing, MarkAndDeliver),
        ] {
            let replies = [(1, owner), (3, third)].into();
            assert_eq!(take_over(parked(), vacancy, &replies), expected, "{vacancy:?} {replies:?}");
            assert_ne!(take_over(parked().with_parked(false), vacancy, &replies), Deliver);
        }
        assert_eq!(take_over(parked(), lost, &[(2, Same)].into()), Wait, "the holder comes first");
    }

    #[test]
    fn a_copy_stays_until_the_named_hosts_confirm_theirs() {
        assert!(may_delete(parked(), true, &[(1, Same), (2, Same)].into()));
        for other in [Missing, Changing, Unknown, Lost(1)] {
            assert!(!may_delete(parked(), true, &[(1, Same), (2, other)].into()));
            assert!(may_delete(parked(), false, &[(1, Same), (2, other)].into()));
            assert!(!may_delete(parked(), false, &[(1, other), (2, Same)].into()));
        }
    }

    #[test]
    fn an_unreadable_text_stays_until_the_other_named_hosts_confirm_theirs() {
        assert!(may_give_up(parked(), 1, &[(2, Same)].into()));
        assert!(may_give_up(parked(), 2, &[(1, Same)].into()));
        assert!(!may_give_up(parked().with_holder(None), 1, &[(2, Same)].into()));
        for other in [Missing, Changing, Unknown, Lost(1)] {
            assert!(!may_give_up(parked(), 1, &[(2, other), (3, Same)].into()));
            assert!(!may_give_up(parked(), 3, &[(1, Same), (2, other)].into()));
        }
    }
}
