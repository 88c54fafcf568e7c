//! What the hosts of the model do.

use std::time::Duration;

use mxfleet_cluster::Presence;
use mxfleet_spool::Hold;

use super::super::evidence::{self, Activity, Found, Orphan, Own, Survivor};
use super::super::owner::placement::is_test_due;
use super::super::protocol::{self, Contact, Duty, Fate, Loss};
use super::{Bug, HOSTS, Link, World};

const LOST_AFTER: Duration = Duration::from_secs(30);
const ISOLATION_WAIT: Duration = Duration::from_secs(3600);

/// The states after each step of a host.
pub(super) fn all(world: &World) -> Vec<World> {
    let mut next = Vec::new();
    for id in HOSTS {
        let (host, me) = (world.host(id), Me { world, id });
        // By then, a host that is cut off has suspended what it does not deliver at the moment.
        let is_quiet = host.is_suspended || host.is_sending || !me.owns();
        match host.link {
            Link::Up | Link::Cut { .. } => me.steps(&mut next),
            Link::Down | Link::Destroyed => {}
        }
        if host.link != Link::Up && (is_quiet || host.link == Link::Down) {
            next.push(world.with(|w| w.at(id).is_lost = true));
        }
    }
    next
}

/// A running host.
#[derive(Clone, Copy)]
struct Me<'a> {
    world: &'a World,
    id: u16,
}

impl Me<'_> {
    fn steps(self, next: &mut Vec<World>) {
        let host = self.world.host(self.id);
        next.extend(self.accept().into_iter().chain(self.stay_in_touch()).chain(self.take_over()));
        next.extend(self.check().into_iter().chain(self.deliver()));
        for other in self.reached() {
            next.extend(self.report_end(other).into_iter().chain(self.list(other)));
            if self.is_sole_owner() && !host.is_unchecked {
                next.extend(self.copy(other).into_iter().chain(self.release_surplus(other)));
                next.extend(self.transfer(other));
            }
        }
    }

    fn entry(self, host: u16) -> Option<Hold> {
        self.world.host(host).disk.entry
    }

    fn owns(self) -> bool {
        self.entry(self.id).is_some_and(Hold::is_ours)
    }

    fn has_my_copy(self, host: u16) -> bool {
        self.entry(host).and_then(Hold::owner) == Some(self.id)
    }

    fn is_holder(self, host: u16) -> bool {
        self.world.host(self.id).holders[usize::from(host)]
    }

    fn reached(self) -> impl Iterator<Item = u16> {
        let is_up = move |host: u16| self.world.host(host).link == Link::Up;
        HOSTS.into_iter().filter(move |host| *host != self.id && is_up(*host) && is_up(self.id))
    }

    fn can_hold(self, host: u16) -> bool {
        let state = self.world.host(host);
        self.reached().any(|other| other == host) && !state.is_lost && !state.is_leaving
    }

    /// The loss of this host, if it knows of it.
    fn loss(self) -> Option<Loss> {
        let host = self.world.host(self.id);
        let is_known = host.is_lost && host.link == Link::Up && !self.world.has(Bug::LossIgnored);
        is_known.then_some(Loss { host: self.id, epoch: 1 })
    }

    fn is_sole_owner(self) -> bool {
        let is_current = self.world.host(self.id).link == Link::Up;
        protocol::is_sole_owner(is_current, self.loss(), HOSTS.len())
    }

    /// What this host's record and the hosts that are not lost know about a message of `owner`.
    fn find(self, owner: u16) -> Found {
        let answer = |id: u16| {
            let host = self.world.host(id);
            match host.disk.entry {
                _ if host.disk.has_ended => Found::End,
                Some(_) if id == self.id => Found::Nothing,
                Some(hold) if hold.is_ours() => Found::Owner(id),
                Some(Hold::Outgoing { .. }) => Found::Doubt,
                Some(hold) if hold.owner() != Some(owner) => Found::Doubt,
                Some(_) if host.activity == Some(Activity::Active) => Found::Doubt,
                Some(_) | None => Found::Nothing,
            }
        };
        let others = self.reached().filter(|host| !self.world.host(*host).is_lost);
        others.chain([self.id]).map(answer).max().unwrap_or_default()
    }

    /// The first host tests the hosts that it avoids, and accepts the message.
    fn accept(self) -> Option<World> {
        let world = self.world;
        if world.is_acknowledged || self.id != 0 {
            return None;
        }
        if world.are_avoided && is_test_due(Duration::ZERO, false, world.has(Bug::TestsWait)) {
            return Some(world.with(|w| w.are_avoided = false));
        }
        let stored =
            world.with(|w| (w.is_acknowledged, w.at(0).disk.entry) = (true, Some(Hold::No)));
        let me = Me { world: &stored, id: 0 };
        let holders = me.reached().filter(|_| !world.are_avoided && me.is_sole_owner());
        let copied = holders.filter_map(|holder| me.copy(holder)).next();
        copied.or_else(|| Some(stored.with(|w| w.is_counted = !w.has(Bug::NotCounted))))
    }

    /// Store a copy if there is none on a host that answers.
    fn copy(self, holder: u16) -> Option<World> {
        let is_copied = HOSTS.into_iter().any(|host| self.is_holder(host) && self.can_hold(host));
        let is_refused = self.entry(holder).is_some_and(|hold| {
            hold.owner().is_none_or(|owner| owner != self.id && self.world.host(owner).is_lost)
        });
        (self.owns() && !is_copied && self.can_hold(holder) && !is_refused).then(|| {
            self.world.with(|w| {
                let is_active = w.at(self.id).is_sending && !w.has(Bug::NotAnnounced);
                w.at(holder).disk.entry = Some(Hold::Copy { owner: self.id, held: false });
                w.at(holder).activity = is_active.then_some(Activity::Active);
                w.at(self.id).holders[usize::from(holder)] = true;
            })
        })
    }

    fn release_surplus(self, holder: u16) -> Option<World> {
        let is_other = |host: u16| host != holder && self.is_holder(host) && self.can_hold(host);
        // The copies of a holder are listed after its restart.
        let has_other = HOSTS.into_iter().any(|host| is_other(host) && self.has_my_copy(host));
        (self.owns() && self.is_holder(holder) && has_other).then(|| {
            self.world.with(|w| {
                w.at(self.id).holders[usize::from(holder)] = false;
                if self.has_my_copy(holder) {
                    (w.at(holder).disk.entry, w.at(holder).activity) = (None, None);
                }
            })
        })
    }

    /// Announce and send the message, or record that it was delivered.
    fn deliver(self) -> Option<World> {
        let (world, id, host) = (self.world, self.id, self.world.host(self.id));
        if host.is_sending {
            return Some(world.with(|w| {
                let host = w.at(id);
                (host.is_sending, host.disk.has_intent) = (false, false);
                (host.disk.entry, host.disk.has_ended) = (None, true);
            }));
        }
        if !self.owns() || host.is_unchecked || host.is_suspended {
            return None;
        }
        let answers = |holder: u16| self.reached().any(|other| other == holder) && !host.is_lost;
        let holders = HOSTS.into_iter().filter(|holder| self.is_holder(*holder));
        let (informed, silent): (Vec<u16>, Vec<u16>) = holders.partition(|holder| answers(*holder));
        if informed.iter().any(|holder| !self.has_my_copy(*holder)) {
            return Some(world.with(|w| w.at(id).is_unchecked = true));
        }
        let is_late = host.has_waited && !self.is_sole_owner();
        let must_copy = self.is_sole_owner() && self.reached().any(|to| self.copy(to).is_some());
        if !silent.is_empty() && (must_copy || !self.is_sole_owner() && !is_late) {
            return None;
        }
        Some(world.with(|w| {
            w.unwitnessed = informed.is_empty().then_some(id);
            for holder in informed.into_iter().filter(|_| !world.has(Bug::NotAnnounced)) {
                w.at(holder).activity = Some(Activity::Active);
            }
            (w.at(id).is_sending, w.at(id).disk.has_intent) = (true, true);
            (w.deliveries, w.is_marked) = ((w.deliveries + 1).min(2), w.is_marked || is_late);
        }))
    }

    /// Report to a holder or a witness that the message has ended.
    fn report_end(self, other: u16) -> Option<World> {
        let has_ended = self.world.host(self.id).disk.has_ended && !self.owns();
        let is_witness = !self.reached().any(|host| self.is_holder(host)) && self.can_hold(other);
        (has_ended && (self.is_holder(other) || is_witness)).then(|| self.release(other, self.id))
    }

    /// A holder records the end, and deletes its copy of `owner`.
    fn release(self, holder: u16, owner: u16) -> World {
        self.world.with(|w| {
            w.unwitnessed = None;
            let host = w.at(holder);
            host.disk.has_ended = true;
            if host.disk.entry.and_then(Hold::owner) == Some(owner) {
                (host.disk.entry, host.activity) = (None, None);
            }
        })
    }

    /// Anti-entropy: list the copies of a holder.
    fn list(self, holder: u16) -> Option<World> {
        let (world, id) = (self.world, self.id);
        if self.owns() || !self.has_my_copy(holder) {
            let is_valid = self.is_sole_owner() && !world.host(id).is_sending;
            let is_new = self.has_my_copy(holder) && !self.is_holder(holder);
            return (!world.host(id).is_unchecked && self.owns()).then(|| {
                world.with(|w| {
                    w.at(id).is_unchecked = self.is_holder(holder) && !self.has_my_copy(holder);
                    w.at(id).holders[usize::from(holder)] = self.has_my_copy(holder);
                    if self.has_my_copy(holder) && is_valid {
                        w.at(holder).activity = None; // it is informed that the message waits
                    } else if is_new && world.host(id).is_sending {
                        w.at(holder).activity = Some(Activity::Active);
                    }
                })
            });
        }
        if self.loss().is_some() || matches!(self.entry(holder), Some(Hold::Outgoing { .. })) {
            return None;
        }
        let is_asked = |host: u16| host != id && !world.host(host).is_lost;
        let has_answered = |host: u16| is_asked(host) && self.reached().any(|other| other == host);
        let is_complete = HOSTS.into_iter().filter(|host| is_asked(*host)).all(has_answered);
        let found = if world.has(Bug::AbsenceIsEvidence) { Found::End } else { self.find(id) };
        let is_hasty = world.has(Bug::ReceiverIsHasty) && is_complete;
        let here = self.entry(id).filter(|hold| !is_hasty || !matches!(hold, Hold::Copy { .. }));
        let orphan = evidence::of_this_host(found, holder, here);
        let is_refused = world.host(holder).is_lost && matches!(orphan, Orphan::Deliver { .. });
        (!is_refused).then(|| self.decide(holder, id, orphan, !is_complete))
    }

    /// Act on the decision about a copy of `owner` at `holder`.
    fn decide(self, holder: u16, owner: u16, orphan: Orphan, is_doubtful: bool) -> World {
        match orphan {
            Orphan::Release => self.release(holder, owner),
            Orphan::Keep => self.world.clone(),
            Orphan::Assign(owner) => self.world.with(|w| {
                w.at(holder).disk.entry = Some(Hold::Copy { owner, held: false });
                w.at(holder).activity = Some(Activity::Unreported);
            }),
            Orphan::Deliver { is_possible } => self.world.with(|w| {
                w.is_marked |= is_possible || is_doubtful || w.at(holder).activity.is_some();
                let host = w.at(holder);
                (host.disk.entry, host.activity) = (Some(Hold::No), None);
                (host.holders, host.is_suspended) = Default::default();
            }),
        }
    }

    /// Take over the copy of a lost host, after the hosts with lower IDs.
    fn take_over(self) -> Option<World> {
        let (world, entry) = (self.world, self.entry(self.id)?);
        let owner = entry.owner()?;
        let is_lost = world.host(owner).is_lost && world.host(self.id).link == Link::Up;
        let comes_first = |host: u16| {
            host < self.id
                && !world.host(host).is_lost
                && self.entry(host).and_then(Hold::owner) == Some(owner)
        };
        let is_asked = world.host(owner).link == Link::Up;
        let waits = self.reached().any(comes_first)
            || (self.loss().is_some() && !is_asked)
            || (world.has(Bug::SenderWaits) && matches!(entry, Hold::Outgoing { .. }));
        match protocol::fate(Presence::Member, is_lost.then_some(1)) {
            Fate::TakeOver(_) if !waits => {
                let orphan = evidence::of_lost_owner(self.find(owner));
                Some(self.decide(self.id, owner, orphan, false).with(|w| {
                    let has_copy =
                        |host: &u16| self.entry(*host).and_then(Hold::owner) == Some(owner);
                    for asked in self.reached().filter(has_copy) {
                        w.at(asked).activity.get_or_insert(Activity::Unreported);
                    }
                }))
            }
            Fate::TakeOver(_) | Fate::Keep => None,
        }
    }

    /// Ask the others about the message after the start.
    fn check(self) -> Option<World> {
        let (id, host) = (self.id, self.world.host(self.id));
        if !host.is_unchecked {
            return None;
        }
        let holders = self.reached().filter(|holder| self.has_my_copy(*holder));
        let activity = |holder: u16| self.world.host(holder).activity.unwrap_or(Activity::AtRest);
        let activity = holders.map(activity).max();
        let survivor = Survivor {
            was_being_sent: host.disk.has_intent,
            may_lack_intent: host.may_lack_intent,
            disk_went_back: false,
            activity,
            lacks_results: false,
        };
        let is_unlisted = activity.is_none() && self.loss().is_none();
        let checked = if is_unlisted { self.verify(self.find(id)) } else { self.world.clone() };
        Some(checked.with(|w| {
            let is_possible = self.owns() && evidence::doubt(survivor).is_some();
            w.is_marked |= is_possible && !w.has(Bug::SurvivorsNotMarked);
            let holders = HOSTS.map(|h| self.has_my_copy(h) && self.reached().any(|r| r == h));
            let host = w.at(id);
            (host.holders, host.is_unchecked) = (holders.map(|has| has && self.owns()), false);
            (host.disk.has_intent, host.may_lack_intent) = (false, false);
            host.is_suspended = !self.is_sole_owner();
        }))
    }

    /// Act on what others know about this host's message.
    fn verify(self, found: Found) -> World {
        self.world.with(|w| match evidence::own(found) {
            _ if !self.owns() => {}
            Own::Delete => (w.at(self.id).disk.entry, w.at(self.id).disk.has_ended) = (None, true),
            Own::Yield(_) if w.has(Bug::ReturnDeletes) => w.at(self.id).disk.entry = None,
            Own::Yield(owner) => {
                w.at(self.id).disk.entry = Some(Hold::Copy { owner, held: false });
                w.at(self.id).activity = Some(Activity::Unreported);
            }
            Own::Deliver { is_possible } => w.is_marked |= is_possible,
        })
    }

    fn stay_in_touch(self) -> Option<World> {
        let (world, id, host) = (self.world, self.id, self.world.host(self.id));
        let silent = match host.link {
            Link::Cut { is_late: true } => ISOLATION_WAIT,
            Link::Cut { is_late: false } => LOST_AFTER / 2,
            Link::Up | Link::Down | Link::Destroyed => Duration::ZERO,
        };
        let (lost_after, isolation_wait, waited) = (LOST_AFTER, ISOLATION_WAIT, silent);
        let (is_current, loss, hosts) = (host.link == Link::Up, self.loss(), HOSTS.len());
        let contact =
            Contact { is_current, loss, hosts, silent, waited, lost_after, isolation_wait };
        match protocol::duty(contact) {
            Duty::Deliver => Some(world.with(|w| {
                (w.at(id).is_suspended, w.at(id).has_waited) = (false, !is_current);
            })),
            Duty::Continue => None,
            Duty::Suspend => Some(world.with(|w| w.at(id).is_suspended = self.owns())),
            Duty::Ask(_) => self.rejoin(),
        }
    }

    /// Return when all hosts have taken over their copies, or are destroyed.
    fn rejoin(self) -> Option<World> {
        let (world, id) = (self.world, self.id);
        let is_ready = |other: u16| match world.host(other).link {
            Link::Up => other == id || !self.has_my_copy(other),
            Link::Destroyed => true,
            Link::Cut { .. } | Link::Down => false,
        };
        if world.host(id).is_sending || !HOSTS.into_iter().all(is_ready) {
            return None;
        }
        let was_asked = |host: u16| world.host(host).link == Link::Up && host != id;
        // Of hosts that return together, the one that was lost first asks the other.
        let owner = HOSTS.into_iter().find(|h| was_asked(*h) && self.entry(*h) == Some(Hold::No));
        let has_ended = HOSTS.into_iter().any(|h| was_asked(h) && world.host(h).disk.has_ended);
        let found = if has_ended { Found::End } else { owner.map_or(self.find(id), Found::Owner) };
        let is_complete = world.hosts.iter().all(|host| host.link == Link::Up);
        let found = if is_complete { found } else { found.max(Found::Doubt) };
        Some(self.verify(found).with(|w| (w.at(id).is_lost, w.at(id).holders) = Default::default()))
    }

    /// Hand the message over. The answer may be lost.
    fn transfer(self, to: u16) -> Vec<World> {
        let (world, id, host) = (self.world, self.id, self.world.host(self.id));
        if self.owns() && host.is_leaving && !host.is_sending && !host.is_suspended {
            let outgoing = Some(Hold::Outgoing { to, held: false });
            let is_ready = self.is_holder(to) && self.can_hold(to);
            return Vec::from_iter(
                is_ready.then(|| world.with(|w| w.at(id).disk.entry = outgoing)),
            );
        }
        if self.entry(id) != Some(Hold::Outgoing { to, held: false }) || world.host(to).is_lost {
            return Vec::new();
        }
        let handed = world.with(|w| {
            if self.has_my_copy(to) && host.activity != Some(Activity::Active) {
                let receiver = w.at(to);
                (receiver.disk.entry, receiver.activity) = (Some(Hold::No), None);
                receiver.holders = HOSTS.map(|host| host == id);
            }
        });
        let copy = Some(Hold::Copy { owner: to, held: false });
        let copy = if world.has(Bug::SenderDeletes) { None } else { copy };
        let answered = handed.with(|w| w.at(id).disk.entry = copy);
        vec![handed, answered]
    }
}
