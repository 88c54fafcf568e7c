//! The record of all injected faults of hosts. It is the only source of excuses, besides the faults
//! of servers, and nothing that a node logs or decides adds to it.

use std::fmt;
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::time::Duration;

use parking_lot::Mutex;

use crate::history::now;
use crate::host::Host;
use crate::network::OUTSIDE;

/// The end of a fault that still lasts.
const FOREVER: Duration = Duration::from_secs(1 << 40);

static INJECTED: Mutex<Vec<Injected>> = Mutex::new(Vec::new());

/// Times since the start of the run.
pub(crate) type Period = RangeInclusive<Duration>;

/// What a fault does to a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    /// From SIGTERM until the process ends.
    Stopping,
    /// From a clean stop, or an exit because of the disk, until the next start.
    Stopped,
    /// From SIGKILL until the next start.
    Killed,
    PoweredOff,
    /// The disk loses all that was written since this time.
    Erased(Duration),
    /// The host is removed by force.
    Removed,
    Draining,
    DiskFull,
    /// All writes or all syncs of the spool fail with EIO.
    WritesFail,
    /// All reads of the spool fail with EIO.
    ReadsFail,
    /// A sector of the spool becomes unreadable for good. The effect itself lasts only a moment.
    BadSector,
    DiskStalled,
    DiskSlow,
    /// No call between the host and this address succeeds.
    CutOff(IpAddr),
    /// Packets between the host and this address wait for a moment.
    Delayed(IpAddr),
    /// The clock is wrong by this much.
    WrongClock(Duration),
}

/// One effect on one host.
#[derive(Clone, Copy)]
pub(crate) struct Injected {
    pub(crate) host: &'static Host,
    pub(crate) effect: Effect,
    pub(crate) from: Duration,
    pub(crate) until: Duration,
}

/// An effect lasts until this is dropped.
pub(crate) struct Lasting(usize);

pub(crate) fn begin(host: &'static Host, effect: Effect) -> Lasting {
    let mut all = INJECTED.lock();
    all.push(Injected { host, effect, from: now(), until: FOREVER });
    Lasting(all.len() - 1)
}

impl Drop for Lasting {
    fn drop(&mut self) {
        INJECTED.lock()[self.0].until = now();
    }
}

/// The faults that were in effect at some time in a period, in the order of their beginning.
pub(crate) fn during(period: Period) -> impl Iterator<Item = Injected> + Clone {
    let overlaps = |one: &Injected| one.from <= *period.end() && one.until >= *period.start();
    Vec::from_iter(INJECTED.lock().iter().copied().filter(overlaps)).into_iter()
}

/// The faults that were in effect at some time within the last `time`.
pub(crate) fn recent(time: Duration) -> impl Iterator<Item = Injected> + Clone {
    during(now().saturating_sub(time)..=now())
}

/// When work that begins at `start` is done, if it needs `time` without any obstacle.
pub(crate) fn done_at(
    start: Duration,
    time: Duration,
    is_obstacle: impl Fn(&Injected) -> bool,
) -> Duration {
    during(start..=FOREVER).filter(is_obstacle).fold(start + time, |done, obstacle| {
        if obstacle.from <= done { done.max(obstacle.until + time) } else { done }
    })
}

impl Injected {
    pub(crate) fn is_crash(&self) -> bool {
        matches!(self.effect, Effect::Killed | Effect::PoweredOff)
    }

    pub(crate) fn is_downtime(&self) -> bool {
        self.is_crash() || self.effect == Effect::Stopped
    }

    /// Whether the host leaves the fleet. The effect ends when its replacement starts.
    pub(crate) fn is_departure(&self) -> bool {
        matches!(self.effect, Effect::Removed | Effect::Draining)
    }

    pub(crate) fn hinders_disk(&self) -> bool {
        self.rejects_writes() || matches!(self.effect, Effect::DiskStalled | Effect::DiskSlow)
    }

    pub(crate) fn rejects_writes(&self) -> bool {
        matches!(self.effect, Effect::DiskFull | Effect::WritesFail)
    }

    pub(crate) fn rejects_reads(&self) -> bool {
        matches!(self.effect, Effect::ReadsFail | Effect::BadSector)
    }

    /// The other end of the link, if this is a fault of the network.
    pub(crate) fn peer(&self) -> Option<IpAddr> {
        let (Effect::CutOff(peer) | Effect::Delayed(peer)) = self.effect else { return None };
        Some(peer)
    }

    /// Whether it is a fault of this host, or of one of its links to other hosts.
    pub(crate) fn affects(&self, host: &Host) -> bool {
        !matches!(self.effect, Effect::WrongClock(_) | Effect::CutOff(OUTSIDE))
            && (self.host == host || self.peer() == Some(host.ip))
    }

    /// Whether it can keep a call between two hosts from succeeding in time.
    pub(crate) fn separates(&self, one: &Host, other: &Host) -> bool {
        match self.peer() {
            Some(_) => self.affects(one) && self.affects(other),
            None => self.affects(one) || self.affects(other),
        }
    }
}

impl fmt::Display for Injected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} of {} at {:.3}", self.effect, self.host.name, self.from.as_secs_f64())
    }
}
