//! The faults of hosts. A run has one or two episodes, and each has a few faults that overlap.

use std::net::IpAddr;
use std::ops::Range;
use std::time::Duration;

use futures_util::future::{join_all, select_all};
use mxfleet_spool::sim_fs::SimFs;
use mxfleet_state::State;
use mxfleet_state::hosts::{HostCommand, HostState};
use strum::{EnumIter, IntoEnumIterator as _};
use tokio::time::{sleep, timeout};

use crate::chance::{PROFILE, Profile, number, one_of, percent, wait};
use crate::host::{Disk, HOSTS, Host};
use crate::injected::{self, Effect};
use crate::network::{Link, OUTSIDE, disturb};
use crate::oracle::REPAIR;
use crate::settings::{SETTINGS, Timers};
use crate::{disk_faults, fleet, history, kept_mail, mailboxes, oracle, servers, traffic};

/// The longest `spool.isolation_wait` that a fault outlasts.
const ISOLATION_MAX: Duration = Duration::from_mins(10);
/// A disk that is reverted to this time has an empty spool.
const FIRST_WRITE: Duration = Duration::from_millis(1);
/// When most faults begin.
const EARLY_MS: Range<u64> = 2000..20_000;
/// A long fault shows the most if a backlog has built up.
const BACKLOG_MS: Range<u64> = 15_000..25_000;
/// When other hosts fail during a long fault.
const MEANWHILE_MS: Range<u64> = 25_000..70_000;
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
    /// All hosts of a failure zone lose their disks at once.
    LostZone,
    RevertedDisk,
    FullDisk,
    /// The disk is full for as long as an outage lasts, and the operator may restart the node.
    StaysFull,
    /// Writes or syncs of the spool fail with EIO for a while.
    WriteErrors,
    /// The same for as long as an outage lasts.
    FailedDisk,
    /// All reads of the spool fail with EIO for a while.
    ReadErrors,
    /// A sector with waiting mail can never be read again.
    BadSector,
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
        use Fault::*;
        matches!(self, Outage | Isolation | Split | StaysFull | FailedDisk)
    }

    /// Whether the fleet loses a disk or a member. It survives only one of these at a time.
    fn is_final(self) -> bool {
        use Fault::*;
        matches!(self, LostDisk | LostZone | RevertedDisk | Drain | Rejoin)
    }

    /// Whether it can happen to this fleet. One of two hosts cannot remove the other.
    fn is_possible(self) -> bool {
        match self {
            Self::LostDisk | Self::Rejoin => HOSTS.len() > 2,
            Self::LostZone => HOSTS[0].zone.is_some(),
            _ => true,
        }
    }
}

/// The faults of this run, the frequent ones several times.
fn kinds() -> Vec<Fault> {
    use Fault::*;
    let mut kinds = match *PROFILE {
        Profile::Mixed => {
            let is_short = |one: &Fault| !one.is_long() && ![ReadErrors, BadSector].contains(one);
            Fault::iter().filter(is_short).collect()
        }
        Profile::Outages => vec![Restart, Crash, PowerLoss, FullDisk, SlowDisk, WrongClock],
        Profile::Maintenance => {
            Fault::iter().filter(|one| one.is_gentle()).chain([InterruptedTransfer]).collect()
        }
        Profile::Crashes => {
            [&[SecondRestart; 6][..], &[RevertedDisk; 3], &[PowerLoss, SlowDisk]].concat()
        }
        Profile::Damage => vec![Restart, Crash, PowerLoss],
    };
    kinds.retain(|one| one.is_possible());
    kinds
}

/// The faults of an episode, each with its host and the range of its delay in milliseconds.
fn draw_episode() -> Vec<(Fault, &'static Host, Range<u64>)> {
    use Fault::*;
    let (mut kinds, victim) = (kinds(), Host::any());
    let mut draw = |count| {
        let one = |_| {
            let fault = one_of(&kinds);
            kinds.retain(|other| !(fault.is_final() && other.is_final()));
            (fault, if *PROFILE == Profile::Damage { victim } else { Host::any() }, EARLY_MS)
        };
        Vec::from_iter((0..number(count)).map(one))
    };
    match *PROFILE {
        Profile::Mixed | Profile::Maintenance | Profile::Crashes => draw(2..6),
        Profile::Outages => {
            let mut faults = draw(0..2);
            let long = one_of(&[Outage, Outage, Isolation, Split, StaysFull, FailedDisk]);
            faults.push((long, victim, BACKLOG_MS));
            for _ in 0..one_of(&[0, 0, 1, 2]) {
                let later = one_of(&[Restart, Crash, PowerLoss, Outage]);
                faults.push((later, one_of(&victim.others()), MEANWHILE_MS));
            }
            faults
        }
        // No mail is lost if the errors pass, or if they hit only one of its disks.
        Profile::Damage if percent(60) => {
            draw(0..3).into_iter().chain(vec![(BadSector, victim, EARLY_MS); 2]).collect()
        }
        Profile::Damage => {
            let hosts = HOSTS.iter().filter(|host| *host == victim || percent(70));
            draw(0..2).into_iter().chain(hosts.map(|host| (ReadErrors, host, BACKLOG_MS))).collect()
        }
    }
}

pub(crate) async fn episodes() {
    history::note(None, format!("the profile is {:?}", *PROFILE));
    if *PROFILE == Profile::Outages {
        traffic::make_history().await;
    }
    // All faults end long before the first message can expire.
    let is_short = SETTINGS.timers == Timers::ShortLifetime
        || [Profile::Outages, Profile::Damage].contains(&PROFILE);
    for _ in 0..if is_short { 1 } else { one_of(&[1, 1, 2]) } {
        let delayed = async |(fault, host, delay_ms)| {
            wait(delay_ms).await;
            inject(fault, host).await;
        };
        let faults = async {
            join_all(draw_episode().into_iter().map(delayed)).await;
            fleet::await_recovery().await;
        };
        tokio::select! {
            () = faults => {}
            () = traffic::send() => {}
            () = traffic::operate() => {}
            () = kept_mail::operate() => {}
            () = servers::misbehave() => {}
            () = mailboxes::move_some() => {}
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
        Fault::LostZone if lose_zone(host).await => {}
        Fault::LostZone => return note("would destroy mail that an earlier fault has left there"),
        Fault::RevertedDisk => revert(host).await,
        Fault::FullDisk => disk_faults::fill(host, a_while()).await,
        Fault::StaysFull => disk_faults::fill(host, a_long_repair(host)).await,
        Fault::WriteErrors => disk_faults::fail_writes(host, a_while()).await,
        Fault::FailedDisk => disk_faults::fail_writes(host, a_long_repair(host)).await,
        Fault::ReadErrors => disk_faults::fail_reads(host, a_while()).await,
        Fault::BadSector if disk_faults::spoil_sector(host).await => {}
        Fault::BadSector => return note("finds no sector"),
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

/// The operator restarts the node, which does not help, and repairs its disk much later.
async fn a_long_repair(host: &'static Host) {
    let restarts = async {
        for _ in 0..number(0..3) {
            wait(5000..25_000).await;
            restart(host, &[Fault::Restart]).await;
        }
    };
    tokio::join!(restarts, a_long_while());
    sleep(oracle::GIVE_UP).await;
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
            a_long_while().await;
            if percent(70) {
                restart_others(host).await;
            }
        } else if end.is_gentle() || percent(if *PROFILE == Profile::Crashes { 80 } else { 30 }) {
            wait(20..3000).await
        } else {
            a_while().await
        }
        host.start();
        wait(20..3000).await;
    }
}

/// When `absent` returns, the other hosts know only from their disks what they have delivered.
async fn restart_others(absent: &'static Host) {
    for host in absent.others() {
        let Ok(_turn) = host.power.try_lock() else { continue };
        host.stop().await;
        wait(20..1000).await;
        host.start();
        wait(2000..4000).await;
    }
    sleep(REPAIR + oracle::RECONNECT).await;
}

/// Give a host that is off a disk with nothing that was written `since` a time.
fn erase(host: &'static Host, disk: Disk, since: Duration) {
    oracle::check_disks();
    let _erased = injected::begin(host, Effect::Erased(since));
    host.set_disk(disk);
    oracle::check_disks();
}

/// Holders know most of what a disk forgets. So the hard cases are a snapshot of mail that has no
/// copy or is being delivered, and a holder that is away when the host returns.
async fn revert(host: &'static Host) {
    let _turn = host.power.lock().await;
    if percent(50) {
        isolate(host, wait(2000..6000)).await;
    }
    a_bad_moment(host).await;
    let (snapshot, taken) = (host.disk().snapshot(), history::now());
    host.note("has a snapshot taken of its disk");
    wait(one_of(&[500..3000, 100..15_000])).await;
    host.cut_power();
    host.note("is reverted to that snapshot");
    erase(host, snapshot, taken);
    if percent(50) {
        wait(20..3000).await
    } else {
        a_while().await
    }
    let holder = one_of(&host.others());
    if percent(50)
        && let Ok(_turn) = holder.power.try_lock()
    {
        holder.stop().await;
        host.start();
        wait(3000..10_000).await;
        holder.start();
    } else {
        host.start();
    }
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

/// Destroy the hosts in the zone of `one`. If they are no minority, they keep their Raft logs,
/// because the simulator lacks `mxfleet cluster recover`. Returns `false` if it is too early for that.
async fn lose_zone(one: &'static Host) -> bool {
    let zone = Vec::from_iter(HOSTS.iter().filter(|host| host.shares_zone(one)));
    let (is_minority, mut turns) = (2 * zone.len() < HOSTS.len(), Vec::new());
    for host in &zone {
        turns.push(host.power.lock().await);
    }
    a_bad_moment(one).await;
    if !oracle::must_survive(&zone) {
        return false;
    }
    zone.iter().for_each(|host| host.cut_power());
    for host in &zone {
        match is_minority {
            true => erase(host, Disk::default(), Duration::ZERO),
            false => erase(host, Disk { files: SimFs::new(), ..host.disk() }, FIRST_WRITE),
        }
    }
    a_while().await;
    let come_back = async |host: &'static Host| {
        if !is_minority {
            return host.start();
        }
        let _removed = injected::begin(host, Effect::Removed);
        fleet::replace(host, true).await;
    };
    join_all(zone.into_iter().map(come_back)).await;
    wait(20..21).await;
    true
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
