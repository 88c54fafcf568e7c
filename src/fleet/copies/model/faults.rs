//! What happens to the hosts of the model.

use mxfleet_spool::Hold;

use super::super::evidence::Activity;
use super::{Disk, HOSTS, Host, Link, World};

/// Crashes, partitions, drains and failed disks in one run.
pub(super) const FAULTS_MAX: u8 = 3;
/// The crashes and partitions among them.
const OUTAGES_MAX: u8 = 2;

/// The states after each fault, repair or drain, with at most `faults_max` faults in the run.
pub(super) fn all(world: &World, faults_max: u8) -> Vec<World> {
    let mut next = Vec::new();
    for id in HOSTS {
        late_copies(world, id, &mut next);
        outages(world, id, &mut next);
        disks(world, id, &mut next);
        if !world.has_drained && world.host(id).disk.entry.is_some_and(|hold| hold.is_ours()) {
            next.push(world.with(|w| (w.has_drained, w.at(id).is_leaving) = (true, true)));
        }
    }
    next.retain(|w| {
        let failures = w.outages + u8::from(w.has_disk_failed);
        // A late copy misses announcements until its owner has deleted it. If the owner and the
        // real holder both fail before that, a duplicate is not marked: the guide names this limit.
        failures + u8::from(w.has_drained) <= faults_max && (!w.was_slow || failures <= 1)
    });
    next
}

/// A host stores a copy of a message at rest, and its owner does not receive the answer in time.
fn late_copies(world: &World, owner: u16, next: &mut Vec<World>) {
    let is_up = |host: &Host| host.link == Link::Up && !host.is_lost;
    let host = world.host(owner);
    if world.was_slow || !is_up(host) || host.is_sending || host.disk.entry != Some(Hold::No) {
        return;
    }
    let is_free = |id: &u16| is_up(world.host(*id)) && world.host(*id).disk.entry.is_none();
    for holder in HOSTS.into_iter().filter(is_free) {
        let copy = Some(Hold::Copy { owner, held: false });
        next.push(world.with(|w| (w.was_slow, w.at(holder).disk.entry) = (true, copy)));
    }
}

/// The host after the end of its process.
fn stopped(host: &Host, link: Link) -> Host {
    let Host { disk, earlier, is_lost, is_leaving, may_lack_intent, .. } = *host;
    Host { disk, earlier, link, is_lost, is_leaving, may_lack_intent, ..Host::default() }
}

/// The activity of a host's copy after it was out of touch.
fn unreported(host: &Host) -> Option<Activity> {
    host.disk.entry.is_some_and(|hold| hold.is_copy()).then_some(Activity::Unreported)
}

fn outages(world: &World, id: u16, next: &mut Vec<World>) {
    let host = world.host(id);
    let mut begin = |host: Host| {
        if world.outages < OUTAGES_MAX {
            next.push(world.with(|w| (w.outages, *w.at(id)) = (w.outages + 1, host)));
        }
    };
    match host.link {
        Link::Up => {
            begin(stopped(host, Link::Down));
            let activity = host.activity.or(unreported(host));
            begin(Host { link: Link::Cut { is_late: false }, activity, ..*host });
        }
        Link::Cut { .. } => {
            next.push(world.with(|w| w.at(id).link = Link::Cut { is_late: true }));
            // A host that has started while it was cut off asks the others now.
            let is_unchecked = host.is_unchecked || host.holders == [false; 3];
            next.push(world.with(|w| *w.at(id) = Host { link: Link::Up, is_unchecked, ..*host }));
        }
        Link::Down => next.push(world.with(|w| {
            let host = w.at(id);
            host.activity = unreported(host);
            (host.link, host.is_unchecked) = (Link::Up, true);
        })),
        Link::Destroyed => {}
    }
}

fn disks(world: &World, id: u16, next: &mut Vec<World>) {
    let host = world.host(id);
    if world.has_disk_failed || !world.is_acknowledged {
        return;
    }
    let mut fail = |host: Host| {
        next.push(world.with(|w| {
            (w.has_disk_failed, *w.at(id)) = (true, host);
            w.is_marked |= w.unwitnessed == Some(id);
        }));
    };
    fail(Host { disk: Disk::default(), ..stopped(host, Link::Destroyed) });
    if host.link == Link::Down {
        for entry in [None, host.earlier, host.disk.entry] {
            fail(Host { disk: Disk { entry, ..Disk::default() }, may_lack_intent: true, ..*host });
        }
    }
}
