//! The faults of hosts. A run has one or two episodes, and each has a few faults that overlap.

use std::time::Duration;

use futures_util::future::{join_all, select_all};
use mxfleet_cluster::{HostCommand, HostState, State};
use strum::{EnumIter, IntoEnumIterator as _};
use tokio::time::{sleep, timeout};

use crate::chance::{PROFILE, Profile, number, one_of, percent, wait};
use crate::host::{Disk, HOSTS, Host};
use crate::network::{Link, OUTSIDE, disturb};
use crate::{fleet, history, network, oracle};

/// A fleet that has recovered must have replaced all missing copies after this time.
const REPAIR: Duration = Duration::from_secs(15);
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
    /// Whether no host fails, so that it must cause no duplicate, not even a marked one.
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

    /// Whether the fleet loses a disk or a member. It survives only one of these at a time.
    fn is_final(self) -> bool {
        matches!(self, Self::LostDisk | Self::RevertedDisk | Self::Drain | Self::Rejoin)
    }
}

/// The faults of this run, the frequent ones several times.
fn kinds() -> Vec<Fault> {
    use Fault::*;
    match *PROFILE {
        Profile::Mixed => Fault::iter().collect(),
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
    for episode in 0..one_of(&[1, 1, 2]) {
        if episode > 0 {
            sleep(REPAIR).await;
            oracle::expect_copies();
        }
        let mut kinds = kinds();
        let draw = |_| {
            let fault = one_of(&kinds);
            kinds.retain(|other| !(fault.is_final() && other.is_final()));
            inject(fault, Host::any())
        };
        join_all((0..number(2..6)).map(draw)).await;
        fleet::await_recovery().await;
    }
}

async fn inject(fault: Fault, mut host: &'static Host) {
    wait(2000..20_000).await;
    if fault == Fault::InterruptedTransfer {
        let transfers = select_all(HOSTS.iter().map(|host| Box::pin(host.transfer.notified())));
        let Ok(((), sender, _)) = timeout(TRANSFER_WAIT, transfers).await else { return };
        host = &HOSTS[sender];
    }
    if !fault.is_gentle() {
        oracle::allow_duplicates();
    }
    let note = |what| history::note(None, format!("{fault:?} of {} {what}", host.name));
    note("begins");
    let others = || host.others().into_iter().map(|other| other.ip);
    let held = |to| Link::Held(host.ip, to);
    match fault {
        Fault::Restart | Fault::InterruptedTransfer | Fault::Crash | Fault::PowerLoss => {
            restart(host, &[fault]).await
        }
        Fault::SecondRestart => {
            let ends = [Fault::Crash, Fault::PowerLoss, Fault::Restart];
            restart(host, &[one_of(&ends[..2]), one_of(&ends)]).await;
        }
        Fault::LostDisk | Fault::Rejoin => replace(host, fault).await,
        Fault::RevertedDisk => revert(host).await,
        Fault::FullDisk => {
            host.set_full(true);
            a_while().await;
            host.set_full(false);
        }
        Fault::StalledDisk => stall(host).await,
        Fault::SlowDisk => {
            host.state.lock().disk_delay_ms = one_of(&[50, 300, 1500]);
            wait(5000..25_000).await;
            host.state.lock().disk_delay_ms = 0;
        }
        Fault::SlowNetwork => {
            for _ in 0..10 {
                disturb(others().filter(|_| percent(50)).map(held).collect(), wait(50..2500)).await;
                wait(50..1000).await;
            }
        }
        Fault::Partition => {
            let apart = others().filter(|_| percent(85)).chain(percent(30).then_some(OUTSIDE));
            let links = apart.flat_map(|ip| [Link::Cut(host.ip, ip), Link::Cut(ip, host.ip)]);
            disturb(links.collect(), a_while()).await;
        }
        Fault::OneWayPartition => {
            let cut = |ip| one_of(&[Link::Cut(host.ip, ip), Link::Cut(ip, host.ip)]);
            disturb(others().map(cut).collect(), a_while()).await;
        }
        Fault::Pause => disturb(others().chain([OUTSIDE]).map(held).collect(), stall(host)).await,
        Fault::WrongClock => {
            let seconds = one_of(&[-1, 1]) * one_of(&[20, 7200, 40 * 86_400]);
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

/// Most faults of ordering need a crash within milliseconds after something has happened.
async fn a_bad_moment(host: &Host) {
    if percent(70) && timeout(Duration::from_secs(3), host.activity.notified()).await.is_ok() {
        wait(one_of(&[0..1, 0..100])).await;
    }
}

async fn stall(host: &Host) {
    host.state.lock().stalls += 1;
    a_while().await;
    host.state.lock().stalls -= 1;
}

async fn restart(host: &Host, ends: &[Fault]) {
    let _turn = host.power.lock().await;
    for end in ends {
        if *end != Fault::InterruptedTransfer {
            a_bad_moment(host).await;
        }
        match end {
            Fault::Crash => host.kill(),
            Fault::PowerLoss => host.cut_power(),
            _ => host.stop().await,
        }
        if end.is_gentle() || percent(if *PROFILE == Profile::Crashes { 80 } else { 30 }) {
            wait(20..3000).await
        } else {
            a_while().await
        }
        host.start();
        wait(20..3000).await;
    }
}

async fn revert(host: &'static Host) {
    let turn = host.power.lock().await;
    let (snapshot, taken) = (host.disk().snapshot(), history::now());
    host.note("has a snapshot taken of its disk");
    let queued = oracle::stored_on(&snapshot);
    let watch = tokio::spawn(async move {
        while network::is_intact() && host.others().iter().all(|other| other.is_healthy()) {
            wait(10..11).await;
        }
        oracle::lose_evidence(&queued);
    });
    wait(100..15_000).await;
    host.cut_power();
    host.note("is reverted to that snapshot");
    oracle::revert(host, taken);
    host.state.lock().disk = snapshot;
    a_while().await;
    host.start();
    drop(turn);
    while !host.node().is_some_and(|node| node.copies.is_settled()) {
        wait(100..200).await;
    }
    watch.abort();
}

async fn replace(host: &'static Host, fault: Fault) {
    let _turn = host.power.lock().await;
    a_bad_moment(host).await;
    host.cut_power();
    let mut disk = Disk::default();
    if fault == Fault::Rejoin {
        disk.files = host.disk().files
    } else {
        oracle::lose_disk(host)
    }
    a_while().await;
    fleet::replace(host, true, disk).await;
}

/// When the host is retired, it gets an empty disk.
async fn drain(host: &'static Host) {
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
    fleet::replace(host, false, Disk::default()).await;
}
