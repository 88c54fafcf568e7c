//! The course of one seed: a fleet is created, gets mail and faults, and heals.
//!
//! Some runs mix all faults. Others concentrate on crashes, on transfers, on disks that cannot be
//! read, or on one long fault: an outage, or a disk that stays full or fails with EIO, during which
//! other hosts may restart or fail too. A node that exits is started again after two seconds. After
//! each episode, the fleet is left alone for 30 seconds.
//!
//! Two domains have a second route, and some of their mailboxes move to it and back.
//!
//! A tenth of the mail is quarantined, and some runs have a tiny budget for kept mail. At the end,
//! the operator releases their holds, and the queues must become empty even if a server still
//! refuses two hosts. At last, the servers learn the unknown recipients, and all kept mail is
//! queued again.
//!
//! In half of the runs, the hosts are up to 400 ms apart, and in half they are in two zones. The
//! timers between them are always the real ones. One run in twelve also has the default settings
//! and timeouts. Another one outlasts a `queue.lifetime` of five minutes, with a server that never
//! works.

use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;

use mxfleet_cluster::timers;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use tokio::time::{sleep, timeout};

use crate::host::{HOSTS, Host, Switch};
use crate::node::Node;
use crate::settings::{SETTINGS, Timers};
use crate::{
    chance, faults, fleet, history, kept_mail, mailboxes, network, node, oracle, servers, traffic,
};

/// The hosts take turns, each for this long. Shorter turns cost more time than the hosts' work.
const TICK: Duration = Duration::from_millis(10);
/// A run is stuck if its hosts have not recovered from all faults after this time. With default
/// settings, one outage lasts 11 minutes, and three of them may hit one host in turn.
const FAULTS_MAX: Duration = Duration::from_mins(45);

/// The folder for the few real files: keys, snapshots and saved clocks.
pub(crate) static FILES: LazyLock<PathBuf> = LazyLock::new(|| {
    let prefix = format!("mxfleet-sim-{}-", std::process::id());
    tempfile::TempDir::with_prefix(prefix).unwrap().keep()
});

pub(crate) fn remove_files() {
    std::fs::remove_dir_all(&*FILES).unwrap();
}

/// Run a seed. A broken promise or a panic ends the process.
pub(crate) fn seed(seed: u64, is_printed: bool) -> bool {
    timers::use_defaults();
    LazyLock::force(&FILES);
    mad_turmoil::rand::set_rng(StdRng::seed_from_u64(seed));
    chance::seed(seed);
    std::panic::set_hook(Box::new(|panic| history::fail(None, panic)));
    // A new thread draws new keys for its hash tables, and tokio derives its seeds from them.
    let thread = std::thread::Builder::new().stack_size(64 << 20);
    thread.spawn(move || simulate(seed, is_printed)).unwrap().join().is_ok()
}

fn simulate(seed: u64, is_printed: bool) {
    let _clocks = mad_turmoil::time::SimClocksGuard::init();
    history::start(is_printed);
    let mut sim = turmoil::Builder::new()
        .rng_seed(seed)
        .tick_duration(TICK)
        .max_message_latency(chance::one_of(&[1, 3, 6]) * TICK)
        .simulation_duration(FAULTS_MAX + 3 * healing_max())
        .tcp_capacity(4096)
        .build();
    for host in HOSTS.iter() {
        sim.host(host.ip, || node::run(host));
        sim.crash(host.ip);
    }
    // In half of the runs, hosts are far apart, up to the longest supported round trip.
    let is_distant = chance::percent(50);
    for (at, host) in HOSTS.iter().enumerate().filter(|_| is_distant) {
        for other in &HOSTS[..at] {
            let round_trip = timers::ROUND_TRIP_MAX / chance::one_of(&[1, 1, 2, 4, 20]);
            sim.set_link_latency(host.ip, other.ip, round_trip / 2);
            history::note(None, format!("{} is {round_trip:?} from {}", host.name, other.name));
        }
    }
    // It has the last turn, so a host that it switches off does nothing more.
    sim.client(network::OUTSIDE, script());
    while !sim.step().unwrap_or_else(|error| oracle::fail_stuck(error)) {
        history::set_time(sim.elapsed());
        for host in HOSTS.iter() {
            match host.take_switch() {
                Some(Switch::On) => sim.bounce(host.ip),
                Some(Switch::Off) => sim.crash(host.ip),
                None => {}
            }
        }
    }
    history::print_summary();
    remove_files();
    std::mem::forget(sim); // the end of the process is faster
}

/// The queues and the copies must be empty this long after the last fault. The pause of a message
/// grows sixfold with each reply that is lost.
fn healing_max() -> Duration {
    match SETTINGS.timers {
        Timers::Default => 2 * SETTINGS.retry_max,
        Timers::Short | Timers::ShortLifetime => Duration::from_mins(20),
    }
}

async fn script() -> turmoil::Result {
    servers::start().await?;
    if timeout(FAULTS_MAX, disturb()).await.is_err() {
        oracle::fail_stuck("the hosts do not recover");
    }
    history::note(None, "all faults have ended, and the operator has left");
    await_none(Node::queued, async || ()).await;
    servers::revive();
    oracle::begin_requeuing();
    await_none(Node::remaining, kept_mail::requeue_all).await;
    oracle::check_all();
    Ok(())
}

/// Repeat `work` until `count` finds no message on any host.
async fn await_none(count: impl Fn(&Node) -> u64, work: impl AsyncFn()) {
    let is_empty = |host: &Host| host.node().is_some_and(|node| count(&node) == 0);
    let deadline = history::now() + healing_max();
    while !HOSTS.iter().all(is_empty) {
        if history::now() > deadline {
            oracle::fail_stuck("the queues and the copies do not become empty");
        }
        work().await;
        sleep(Duration::from_secs(1)).await;
    }
    sleep(Duration::from_secs(1)).await; // the traces write their last records
}

async fn disturb() {
    fleet::create().await;
    HOSTS.iter().for_each(|host| drop(tokio::spawn(host.supervise())));
    tokio::spawn(fleet::watch_losses());
    tokio::spawn(mailboxes::watch());
    tokio::spawn(oracle::watch_disks());
    faults::episodes().await;
    traffic::release_all().await;
    servers::end_backlog();
}
