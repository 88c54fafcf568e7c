//! What happens to the hosts of the model.

use super::super::evidence::Activity;
use super::{Disk, HOSTS, Host, Link, World};

/// Crashes and partitions in one run, apart from a destroyed host.
const OUTAGES_MAX: u8 = 2;

/// The states after each fault, repair or drain.
pub(super) fn all(world: &World) -> Vec<World> {
    let mut next = Vec::new();
    for id in HOSTS {
        outages(world, id, &mut next);
        disks(world, id, &mut next);
        if !world.has_drained && world.host(id).disk.entry.is_some_and(|hold| hold.is_ours()) {
            next.push(world.with(|w| (w.has_drained, w.at(id).is_leaving) = (true, true)));
        }
    }
    next
}

/// The host after the end of its process.
fn stopped(host: &Host, link: Link) -> Host {
    let Host { disk, is_lost, is_leaving, is_journal_short, .. } = *host;
    Host { disk, link, is_lost, is_leaving, is_journal_short, ..Host::default() }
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
            next.push(world.with(|w| w.at(id).link = Link::Up));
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
    if world.has_disk_failed {
        return;
    }
    match world.snapshot {
        None => {
            next.push(world.with(|w| w.snapshot = Some((id, host.disk))));
            next.push(world.with(|w| {
                w.has_disk_failed = true;
                *w.at(id) = Host { disk: Disk::default(), ..stopped(host, Link::Destroyed) };
            }));
        }
        Some((of, disk)) if of == id && host.link == Link::Down => next.push(world.with(|w| {
            (w.has_disk_failed, w.snapshot) = (true, None);
            (w.at(id).disk, w.at(id).is_journal_short) = (disk, true);
        })),
        Some(_) => {}
    }
}
