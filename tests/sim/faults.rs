//! The faults of hosts. A run has one or two episodes, and each has a few faults that overlap.

use std::net::IpAddr;
use std::time::Duration;

use futures_util::future::{join_all, select_all};
use mxfleet_cluster::{HostCommand, HostState, State};
use strum::{EnumIter, IntoEnumIterator as _};
use tokio::time::{sleep, timeout};

use crate::chance::{PROFILE, Profile, number, one_of, percent, wait};
use crate::host::{Disk, HOSTS, Host};
use crate::injected::{self, Effect};
use crate::network::{Link, OUTSIDE, disturb};
use crate::oracle::REPAIR;
use crate::settings::{SETTINGS, Timers};
use crate::{fleet, history, oracle, servers, traffic};

/// The longest `spool.isolation_wait` that a fault outlasts.
const ISOLATION_MAX: Duration = Duration::from_mins(10);
/// Without a transfer in this time, none is interrupted.
const TRANSFER_WAIT: Duration = Duration::from_secs(20);

#[derive(Debug, Clone, Copy, PartialEq, Eq, EnumIter)]
pub(crate) enum Fault {
    Restart,
    Crash,
    PowerLoss,
    /// The next process ends within seconds, too.
    SecondRestart,
    /// The next host that transfers a message restarts between the steps.
    InterruptedTransfer,
    /// A power loss that lasts until the others must have taken over all mail.
    Outage,
    /// The host reaches the servers, but no other host, for as long.
    Isolation,
    /// All hosts are isolated, so there is no quorum and no takeover.
    Split,
    LostDisk,
    RevertedDisk,
    FullDisk,
    StalledDisk,
    SlowDisk,
    SlowNetwork,
    Partition,
    OneWayPartition,
    /// Nothing enters or leaves the host, and its disk waits. Its timers still run.
    Pause,
    WrongClock,
    Drain,
    /// The host is removed by force, and joins again with its old spool.
    Rejoin,
}

impl Fault {
    /// Whether no host fails.
    fn is_gentle(self) -> bool {
        matches!(
            self,
            Self::Restart
                | Self::InterruptedTransfer
                | Self::SlowDisk
                | Self::SlowNetwork
                | Self::Drain
        )
    }

    fn is_long(self) -> bool {
        matches!(self, Self::Outage | Self::Isolation | Self::Split)
    }

    /// Whether the fleet loses a disk or a member. It survives only one of these at a time.
    fn is_final(self) -> bool {
        matches!(self, Self::LostDisk | Self::RevertedDisk | Self::Drain | Self::Rejoin)
    }
}

/// The faults of this run, the frequent ones several times.
fn kinds() -> Vec<Fault> {
    use Fault::*;
    match *PROFILE {
        Profile::Mixed => Fault::iter().filter(|one| !one.is_long()).collect(),
        Profile::Outages => vec![Restart, Crash, PowerLoss, FullDisk, SlowDisk, WrongClock],
        Profile::Maintenance => {
            Fault::iter().filter(|one| one.is_gentle()).chain([InterruptedTransfer]).collect()
        }
        Profile::Crashes => {
            [SecondRestart; 6].into_iter().chain([PowerLoss, RevertedDisk, SlowDisk]).collect()
        }
    }
}

pub(crate) async fn episodes() {
    history::note(None, format!("the profile is {:?}", *PROFILE));
    // All faults end long before the first message can expire.
    let is_short = SETTINGS.timers == Timers::ShortLifetime || *PROFILE == Profile::Outages;
    for _ in 0..if is_short { 1 } else { one_of(&[1, 1, 2]) } {
        let mut kinds = kinds();
        let draw = |_| {
            let fault = one_of(&kinds);
            kinds.retain(|other| !(fault.is_final() && other.is_final()));
            fault
        };
        let faults: Vec<Fault> = match *PROFILE {
            Profile::Outages => {
                let long = one_of(&[Fault::Outage, Fault::Isolation, Fault::Split]);
                (0..number(0..2)).map(draw).chain([long]).collect()
            }
            Profile::Mixed | Profile::Maintenance | Profile::Crashes => {
                (0..number(2..6)).map(draw).collect()
            }
        };
        let faults = async {
            join_all(faults.into_iter().map(|fault| inject(fault, Host::any()))).await;
            fleet::await_recovery().await;
        };
        tokio::select! {
            () = faults => {}
            () = traffic::send() => {}
            () = traffic::operate() => {}
            () = servers::misbehave() => {}
        }
        servers::repair();
        // The fleet must repair everything without the help of new mail.
        while injected::recent(REPAIR).next().is_some() {
            wait(500..501).await;
        }
        oracle::check_disks();
    }
}

async fn inject(fault: Fault, mut host: &'static Host) {
    // A long fault shows the most if a backlog has built up.
    wait(if fault.is_long() { 15_000..25_000 } else { 2000..20_000 }).await;
    if fault == Fault::InterruptedTransfer {
        let transfers = select_all(HOSTS.iter().map(|host| Box::pin(host.transfer.notified())));
        let Ok(((), sender, _)) = timeout(TRANSFER_WAIT, transfers).await else { return };
        host = &HOSTS[sender];
    }
    let note = |what| history::note(None, format!("{fault:?} of {} {what}", host.name));
    note("begins");
    let others = || host.others().into_iter().map(|other| other.ip);
    match fault {
        Fault::Restart
        | Fault::InterruptedTransfer
        | Fault::Crash
        | Fault::PowerLoss
        | Fault::Outage => restart(host, &[fault]).await,
        Fault::SecondRestart => {
            let ends = [Fault::Crash, Fault::PowerLoss, Fault::Restart];
            restart(host, &[one_of(&ends[..2]), one_of(&ends)]).await;
        }
        Fault::Isolation => isolate(host, a_long_while()).await,
        Fault::Split => split().await,
        Fault::LostDisk | Fault::Rejoin => replace(host, fault).await,
        Fault::RevertedDisk => revert(host).await,
        Fault::FullDisk => {
            let _full = injected::begin(host, Effect::DiskFull);
            host.set_full(true);
            a_while().await;
            host.set_full(false);
        }
        Fault::StalledDisk => stall(host).await,
        Fault::SlowDisk => {
            let _slow = injected::begin(host, Effect::DiskSlow);
            host.state.lock().disk_delay_ms = one_of(&[50, 300, 1500]);
            wait(5000..25_000).await;
            host.state.lock().disk_delay_ms = 0;
        }
        Fault::SlowNetwork => slow_down(host).await,
        Fault::Partition => {
            let apart = others().filter(|_| percent(85)).chain(percent(30).then_some(OUTSIDE));
            partition(host, apart, both_ways, a_while()).await;
        }
        Fault::OneWayPartition => {
            let one_way = |one, other| vec![one_of(&both_ways(one, other))];
            partition(host, others(), one_way, a_while()).await;
        }
        Fault::Pause => {
            let held = |one, other| vec![Link::Held(one, other)];
            partition(host, others().chain([OUTSIDE]), held, stall(host)).await;
        }
        Fault::WrongClock => {
            let seconds: i64 = one_of(&[-1, 1]) * one_of(&[20, 7200, 40 * 86_400]);
            let skew = Duration::from_secs(seconds.unsigned_abs());
            let _wrong = injected::begin(host, Effect::WrongClock(skew));
            host.note(&format!("has a clock that is {seconds} seconds ahead"));
            host.state.lock().clock_offset_us = seconds * 1_000_000;
            a_while().await;
            host.state.lock().clock_offset_us = 0;
        }
        Fault::Drain => drain(host).await,
    }
    note("has ended");
    history::count(format!("fault: {fault:?}"));
}

/// Often long enough for a host to be declared lost.
async fn a_while() {
    wait(one_of(&[20..3000, 3000..20_000, 20_000..35_000])).await;
}

/// Long enough for a takeover, and often for `spool.isolation_wait`. A backlog may become
/// deliverable meanwhile.
async fn a_long_while() {
    let is_affordable = SETTINGS.isolation_wait <= ISOLATION_MAX;
    let rest = if is_affordable { SETTINGS.isolation_wait } else { Duration::ZERO };
    wait(3000..20_000).await;
    if percent(80) {
        servers::end_backlog();
    }
    sleep(SETTINGS.lost_after + REPAIR + rest).await;
}

/// Most faults of ordering need a crash within milliseconds after something has happened.
async fn a_bad_moment(host: &Host) {
    if percent(70) && timeout(Duration::from_secs(3), host.activity.notified()).await.is_ok() {
        wait(one_of(&[0..1, 0..100])).await;
    }
}

fn both_ways(one: IpAddr, other: IpAddr) -> Vec<Link> {
    vec![Link::Cut(one, other), Link::Cut(other, one)]
}

/// Cut a host off from `peers` until `end` completes.
async fn partition(
    host: &'static Host,
    peers: impl Iterator<Item = IpAddr>,
    links: fn(IpAddr, IpAddr) -> Vec<Link>,
    end: impl Future<Output = ()>,
) {
    let cut = |peer| (injected::begin(host, Effect::CutOff(peer)), links(host.ip, peer));
    let (_cuts, links): (Vec<_>, Vec<_>) = peers.map(cut).unzip();
    host.note(&format!("has these faults: {:?}", links.concat()));
    disturb(links.concat(), end).await;
}

async fn isolate(host: &'static Host, end: impl Future<Output = ()>) {
    let others = host.others().into_iter().map(|other| other.ip);
    partition(host, others, both_ways, end).await;
}

/// The backlog must last until the hosts withhold it, or no mail would wait for
/// `spool.isolation_wait`.
async fn split() {
    let end = async || {
        sleep(SETTINGS.lost_after).await;
        a_long_while().await;
    };
    join_all(HOSTS.iter().map(|host| isolate(host, end()))).await;
}

async fn slow_down(host: &'static Host) {
    for _ in 0..10 {
        let peers = host.others().into_iter().filter(|_| percent(50)).map(|other| other.ip);
        let delay =
            |peer| (injected::begin(host, Effect::Delayed(peer)), Link::Held(host.ip, peer));
        let (delays, links): (Vec<_>, _) = peers.map(delay).unzip();
        disturb(links, wait(50..2500)).await;
        drop(delays);
        wait(50..1000).await;
    }
}

async fn stall(host: &'static Host) {
    let _stalled = injected::begin(host, Effect::DiskStalled);
    host.state.lock().stalls += 1;
    a_while().await;
    host.state.lock().stalls -= 1;
}

async fn restart(host: &'static Host, ends: &[Fault]) {
    let _turn = host.power.lock().await;
    for end in ends {
        if *end != Fault::InterruptedTransfer {
            a_bad_moment(host).await;
        }
        match end {
            Fault::Crash => host.kill(),
            Fault::PowerLoss | Fault::Outage => host.cut_power(),
            _ => host.stop().await,
        }
        if *end == Fault::Outage {
            a_long_while().await
        } else if end.is_gentle() || percent(if *PROFILE == Profile::Crashes { 80 } else { 30 }) {
            wait(20..3000).await
        } else {
            a_while().await
        }
        host.start();
        wait(20..3000).await;
    }
}

/// Give a host that is off a disk with nothing that was written `since` a time.
fn erase(host: &'static Host, disk: Disk, since: Duration) {
    oracle::check_disks();
    let _erased = injected::begin(host, Effect::Erased(since));
    host.set_disk(disk);
    oracle::check_disks();
}

async fn revert(host: &'static Host) {
    let _turn = host.power.lock().await;
    let (snapshot, taken) = (host.disk().snapshot(), history::now());
    host.note("has a snapshot taken of its disk");
    wait(100..15_000).await;
    host.cut_power();
    host.note("is reverted to that snapshot");
    erase(host, snapshot, taken);
    a_while().await;
    host.start();
    wait(20..21).await;
}

async fn replace(host: &'static Host, fault: Fault) {
    let _turn = host.power.lock().await;
    a_bad_moment(host).await;
    host.cut_power();
    if fault == Fault::Rejoin {
        host.set_disk(Disk { files: host.disk().files, ..Disk::default() });
    } else {
        erase(host, Disk::default(), Duration::ZERO);
    }
    a_while().await;
    let _removed = injected::begin(host, Effect::Removed);
    fleet::replace(host, true).await;
}

/// When the host is retired, it gets an empty disk.
async fn drain(host: &'static Host) {
    let _draining = injected::begin(host, Effect::Draining);
    let of = |state: &State| state.hosts().named(&host.name).map(|row| row.state.clone());
    let drain = HostCommand::Drain { name: host.name.clone(), deadline: None, moves: Vec::new() };
    fleet::change(drain, |state| of(state) != Some(HostState::InService)).await;
    if percent(50) {
        wait(0..1500).await;
        restart(host, &[Fault::Restart]).await;
    }
    fleet::await_state(|state| matches!(of(state), Some(HostState::Retired { empty: true, .. })))
        .await;
    let _turn = host.power.lock().await;
    host.stop().await;
    host.set_disk(Disk::default());
    fleet::replace(host, false).await;
}
