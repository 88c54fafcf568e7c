//! A simulated machine: its power switch, its disk and its clock.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::{Arc, LazyLock, Weak};

use futures_util::future::BoxFuture;
use mxfleet_base::system::clock::micros;
use mxfleet_cluster::simulation::SimDisk;
use mxfleet_spool::sim_fs::{EIO, SimFs};
use mxfleet_spool::{DurableEntry, Spool};
use mxfleet_util::simulation::{Machine, Stream};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::chance::{number, one_of, percent, wait};
use crate::injected::{self, Effect, Lasting};
use crate::node::Node;
use crate::{history, network, run};

/// The date at the start of the run. Digests and tombstones group mail by its minute, so a new one
/// should often begin while mail arrives.
pub(crate) static EPOCH_US: LazyLock<u64> =
    LazyLock::new(|| 1_800_000_000_000_000 + number(20_000_000..50_000_000));
/// The folder of the spool on each disk.
pub(crate) const SPOOL: &str = "/spool";

/// In half of the runs, the hosts are in two failure zones.
pub(crate) static HOSTS: LazyLock<Vec<Host>> = LazyLock::new(|| {
    let count = one_of(&[2, 3, 3, 3, 3, 4, 5]);
    let (has_zones, in_first) = (percent(50), one_of(&Vec::from_iter(1..count)));
    let zone = |number| has_zones.then_some(if number <= in_first { "a" } else { "b" });
    (1..=count).map(|number| Host::new(number, zone(number))).collect()
});

pub(crate) struct Host {
    pub(crate) name: String,
    pub(crate) zone: Option<&'static str>,
    pub(crate) ip: IpAddr,
    pub(crate) state: Mutex<HostState>,
    /// Only one fault at a time switches the host off and on.
    pub(crate) power: tokio::sync::Mutex<()>,
    /// It has just accepted, received, marked or delivered a message: a bad moment for a fault.
    pub(crate) activity: Notify,
    /// It has just begun to transfer a message.
    pub(crate) transfer: Notify,
}

#[derive(Default)]
pub(crate) struct HostState {
    disk: Disk,
    pub(crate) clock_offset_us: i64,
    /// The faults that stall the disk.
    pub(crate) stalls: u32,
    /// Added to the longest time of an access to the disk.
    pub(crate) disk_delay_ms: u64,
    pub(crate) is_on: bool,
    /// Asks the process to stop.
    pub(crate) stop: CancellationToken,
    pub(crate) has_stopped: bool,
    /// The process has ended by itself, so its supervisor will start another one.
    has_exited: bool,
    pub(crate) node: Weak<Node>,
    pub(crate) errors: DiskErrors,
    /// The bad sectors that recovery has met at the last start.
    sectors_at_start: Vec<Sector>,
    downtime: Option<Lasting>,
    /// The entries of the spool, and the number of syncs of the disk when they were read.
    durable: Option<(u64, Vec<DurableEntry>)>,
    switch: Option<Switch>,
}

/// A file, and some of its bytes.
pub(crate) type Sector = (PathBuf, Range<u64>);

/// The calls that fail on the disk of a host.
#[derive(Default)]
pub(crate) struct DiskErrors {
    pub(crate) is_full: bool,
    pub(crate) fails_writes: bool,
    pub(crate) fails_syncs: bool,
    pub(crate) fails_reads: bool,
    pub(crate) bad_sectors: Vec<Sector>,
}

/// What the simulation must do with the process before its next turn.
pub(crate) enum Switch {
    On,
    Off,
}

/// Clones are handles to the same disk.
#[derive(Clone)]
pub(crate) struct Disk {
    pub(crate) files: SimFs,
    pub(crate) raft_log: SimDisk,
    /// The real folder with the identity of the host.
    pub(crate) folder: PathBuf,
}

impl Default for Disk {
    fn default() -> Self {
        let folder = run::FILES.join(number(0..u64::MAX).to_string());
        Self { files: SimFs::new(), raft_log: SimDisk::default(), folder }
    }
}

impl Disk {
    /// What would be left if the machine lost power now.
    pub(crate) fn snapshot(&self) -> Self {
        let files = self.files.copy().crash(number(0..u64::MAX));
        Self { files, raft_log: self.raft_log.copy(), ..self.clone() }
    }
}

/// The names of hosts, for the history.
pub(crate) fn names(hosts: &[&Host]) -> String {
    format!("[{}]", Vec::from_iter(hosts.iter().map(|host| host.name.as_str())).join(", "))
}

impl PartialEq for Host {
    fn eq(&self, other: &Self) -> bool {
        self.ip == other.ip
    }
}

impl Host {
    fn new(number: u8, zone: Option<&'static str>) -> Self {
        let (state, power, activity, transfer) = Default::default();
        Self {
            name: format!("mx{number}"),
            zone,
            ip: [192, 168, 0, number].into(),
            state,
            power,
            activity,
            transfer,
        }
    }

    pub(crate) fn any() -> &'static Self {
        one_of(&Vec::from_iter(HOSTS.iter()))
    }

    pub(crate) fn at(ip: IpAddr) -> Option<&'static Self> {
        HOSTS.iter().find(|host| host.ip == ip)
    }

    pub(crate) fn others(&self) -> Vec<&'static Self> {
        HOSTS.iter().filter(|host| host.ip != self.ip).collect()
    }

    pub(crate) fn shares_zone(&self, other: &Self) -> bool {
        self == other || self.zone.is_some() && self.zone == other.zone
    }

    pub(crate) fn note(&self, what: &str) {
        history::note(None, format!("{} {what}", self.name));
    }

    pub(crate) fn disk(&self) -> Disk {
        self.state.lock().disk.clone()
    }

    /// Its node, if that has started.
    pub(crate) fn node(&self) -> Option<Arc<Node>> {
        self.state.lock().node.upgrade()
    }

    /// What its spool would have after a power loss. A record in a bad sector counts until the host
    /// has had to read it at a start.
    pub(crate) fn durable_entries(&self) -> Vec<DurableEntry> {
        let files = self.disk().files;
        let known = self.state.lock().durable.take().filter(|(syncs, _)| *syncs == files.syncs());
        let read = || {
            let synced = files.synced();
            synced.fail_reads(self.state.lock().sectors_at_start.clone());
            (files.syncs(), Spool::durable_entries(&synced, SPOOL.as_ref()).unwrap())
        };
        let durable = known.unwrap_or_else(read);
        self.state.lock().durable.insert(durable).1.clone()
    }

    /// Give a host that is off another disk.
    pub(crate) fn set_disk(&self, disk: Disk) {
        let state = &mut *self.state.lock();
        (state.disk, state.durable) = (disk, None);
    }

    /// Do work in its process; `None` if that does not run, or ends meanwhile.
    pub(crate) async fn run<F>(&self, work: impl FnOnce(Arc<Node>) -> F) -> Option<F::Output>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        let task = self.node().map(|node| node.runtime.clone().spawn(work(node)));
        task?.await.ok()
    }

    pub(crate) fn take_switch(&self) -> Option<Switch> {
        self.state.lock().switch.take()
    }

    pub(crate) fn start(&self) {
        self.note("starts");
        let state = &mut *self.state.lock();
        (state.is_on, state.has_stopped, state.downtime) = (true, false, None);
        (state.stop, state.switch) = (CancellationToken::new(), Some(Switch::On));
        (state.has_exited, state.durable) = (false, None);
        state.sectors_at_start = state.errors.bad_sectors.clone();
        state.limit_disk();
    }

    /// The process ends by itself.
    pub(crate) fn exit(&'static self) {
        let state = &mut *self.state.lock();
        (state.has_stopped, state.has_exited) = (true, true);
        state.end_process(injected::begin(self, Effect::Stopped));
    }

    /// Start the process again when it has exited, as systemd does.
    pub(crate) async fn supervise(&self) {
        loop {
            wait(2000..2001).await;
            let has_exited = self.state.lock().has_exited;
            if has_exited && self.power.try_lock().is_ok() {
                self.start();
            }
        }
    }

    /// End the process as SIGTERM does.
    pub(crate) async fn stop(&'static self) {
        let _stopping = injected::begin(self, Effect::Stopping);
        self.note("is asked to stop");
        self.state.lock().stop.cancel();
        while !self.state.lock().has_stopped {
            wait(10..11).await;
        }
        self.note("has stopped");
        self.state.lock().end_process(injected::begin(self, Effect::Stopped));
    }

    pub(crate) fn kill(&'static self) {
        self.note("is killed");
        self.state.lock().end_process(injected::begin(self, Effect::Killed));
    }

    pub(crate) fn cut_power(&'static self) {
        self.note("loses power");
        let state = &mut *self.state.lock();
        state.disk.files = state.disk.files.crash(number(0..u64::MAX));
        state.disk.raft_log = state.disk.raft_log.crash();
        state.end_process(injected::begin(self, Effect::PoweredOff));
    }

    pub(crate) fn set_errors(&self, change: impl FnOnce(&mut DiskErrors)) {
        let mut state = self.state.lock();
        change(&mut state.errors);
        state.limit_disk();
    }
}

impl HostState {
    /// The process keeps handles to the old disk, so that its destructors change nothing.
    fn end_process(&mut self, downtime: Lasting) {
        (self.downtime, self.durable) = (Some(downtime), None);
        (self.disk.files, self.disk.raft_log) = (self.disk.files.kill(), self.disk.raft_log.copy());
        (self.is_on, self.node, self.switch) = (false, Weak::new(), Some(Switch::Off));
    }

    fn limit_disk(&self) {
        let (files, errors) = (&self.disk.files, &self.errors);
        files.set_capacity(errors.is_full.then_some(0));
        self.disk.raft_log.set_full(errors.is_full);
        files.fail_writes(errors.fails_writes.then_some(EIO));
        files.fail_syncs(errors.fails_syncs.then_some(EIO));
        let all = errors.fails_reads.then(|| (SPOOL.into(), 0..u64::MAX));
        files.fail_reads(errors.bad_sectors.iter().cloned().chain(all).collect());
    }
}

impl Machine for &'static Host {
    fn name(&self) -> &str {
        &self.name
    }

    fn wall_us(&self) -> u64 {
        (*EPOCH_US + micros(history::now()))
            .saturating_add_signed(self.state.lock().clock_offset_us)
    }

    fn access_disk(&self) -> BoxFuture<'_, ()> {
        let delay_ms = self.state.lock().disk_delay_ms;
        Box::pin(async move {
            wait(0..4 + delay_ms).await;
            while self.state.lock().stalls > 0 {
                wait(1..200).await;
            }
        })
    }

    fn connect(&self, to: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Stream>>> {
        Box::pin(network::connect(self, to))
    }
}
