//! Simulated runs: random faults, then a check that nothing acknowledged was lost.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use mxfleet_state::customers::{Customer, CustomerCommand, CustomerStatus};
use mxfleet_state::hosts::{ClusterCommand, NewHost, PeerMembership};
use mxfleet_state::{Command, HostId, Request, State};
use mxfleet_util::UnixTime;
use mxfleet_util::duration::SECOND;
use mxfleet_util::testing::sample_or_full;
use openraft::rt::WatchReceiver as _;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::Bug;
use super::fleet::Fleet;
use super::reports::Reports;
use super::runtime::{self, below, between, chance, disks_fill, next};
use crate::node::propose::{Forwarder, ProposeError};

const FAULTS: Duration = Duration::from_secs(20);
/// Some bugs only cause rare failures.
const LONG_FAULTS: Duration = Duration::from_secs(40);
const RECOVERY_MAX: Duration = Duration::from_secs(30);
const CLIENTS: u64 = 3;
/// The number of steps between two comparisons of all states.
const COMPARE_EVERY: u64 = 10;
/// The number of seeds at full size.
const SEEDS: u64 = 12;

/// The outcome that a client received for the customer it added.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Done,
    Nothing,
    Unknown,
    /// An impossible one: the customer is new, but was refused.
    Impossible,
}

type History = Arc<Mutex<BTreeMap<String, Outcome>>>;

fn add(id: &str) -> Request {
    let customer = Customer {
        id: id.to_owned(),
        name: String::new(),
        contacts: Vec::new(),
        status: CustomerStatus::Active,
    };
    let unique = (u128::from(next()) << 64) | u128::from(next());
    Request::new(
        unique,
        "client",
        UnixTime::from_ms(1_700_000_000_000),
        Command::Customer(CustomerCommand::Add(customer)),
    )
}

async fn client(id: String, forwarder: Forwarder, history: History, trace: Arc<Mutex<String>>) {
    // A node that crashes does not answer.
    let outcome = match timeout(Duration::from_secs(8), forwarder.propose(add(&id))).await {
        Ok(Ok(Ok(1))) => Outcome::Done,
        Ok(Err(ProposeError::NoQuorum | ProposeError::Refused(_))) => Outcome::Nothing,
        Ok(Err(_)) | Err(_) => Outcome::Unknown,
        Ok(Ok(_)) => Outcome::Impossible,
    };
    history.lock().insert(id.clone(), outcome);
    writeln!(trace.lock(), "{id} {outcome:?}").unwrap();
}

fn inject_fault(fleet: &Fleet, ids: &[HostId]) -> String {
    let mut world = fleet.world.lock();
    let pick = || ids[usize::try_from(below(ids.len() as u64)).unwrap()];
    match below(5) {
        0 => {
            let (a, b) = (pick(), pick());
            world.cut.insert((a, b));
            format!("cut {a} to {b}")
        }
        1 => {
            let alone = pick();
            for other in ids {
                world.cut.extend([(alone, *other), (*other, alone)]);
            }
            format!("cut off {alone}")
        }
        2 => {
            world.loss_percent = below(30);
            format!("lose {}%", world.loss_percent)
        }
        3 => {
            world.slow = !world.slow;
            format!("slow {}", world.slow)
        }
        _ => {
            world.cut.clear();
            world.loss_percent = 0;
            "heal".to_owned()
        }
    }
}

/// One run: faults under load, then no faults, then the checks.
async fn run(size: HostId, bug: Option<Bug>) -> Result<String, String> {
    let mut fleet = Fleet::of(size, bug).await;
    let (history, trace) = (History::default(), Arc::new(Mutex::new(String::new())));
    let reports = Reports::of(size, bug);
    let faults = if bug.is_some() { sample_or_full(FAULTS / 2, LONG_FAULTS) } else { FAULTS };
    let begun = Instant::now();
    let note = |what: &str| {
        let at = begun.elapsed().as_micros();
        writeln!(trace.lock(), "{at} {what}").unwrap();
    };
    let (mut written, mut moments) = (0_u64, 0_u64);
    while begun.elapsed() < faults {
        sleep(between(20_000, 120_000)).await;
        let ids = fleet.ids();
        for _ in 0..below(CLIENTS + 1) {
            let id = ids[usize::try_from(below(ids.len() as u64)).unwrap()];
            let Some(node) = fleet.nodes.get(&id) else { continue };
            written += 1;
            let (forwarder, name) = (node.forwarder.clone(), format!("c{written}"));
            tokio::spawn(client(name, forwarder, Arc::clone(&history), Arc::clone(&trace)));
        }
        for (id, node) in fleet.nodes.iter().filter(|_| chance(4)) {
            reports.send(*id, node.forwarder.clone(), true);
        }
        if chance(6) {
            note(&inject_fault(&fleet, &ids));
        }
        let id = ids[usize::try_from(below(ids.len() as u64)).unwrap()];
        if chance(5) {
            fleet.crash(id);
            note(&format!("crash {id}"));
        }
        if disks_fill() && chance(5) {
            let full = chance(40);
            fleet.set_full(id, full);
            note(&format!("disk of {id} full {full}"));
        }
        if chance(1) {
            ids.iter().for_each(|id| fleet.crash(*id));
            note("all lose power");
        }
        for id in fleet.off.keys().copied().collect::<Vec<_>>() {
            if chance(10) {
                fleet.start(id).await?;
                note(&format!("start {id}"));
            }
        }
        fleet.check()?;
        moments += 1;
        if moments.is_multiple_of(COMPARE_EVERY) {
            fleet.compare()?;
        }
    }
    fleet.heal();
    for id in fleet.off.keys().copied().collect::<Vec<_>>() {
        fleet.start(id).await?;
    }
    note("all faults end");
    verify(&mut fleet, &history, &reports, &trace).await?;
    let trace = trace.lock().clone();
    Ok(trace)
}

/// Check that all nodes reach the same state, and that it matches the outcomes of all clients.
async fn verify(
    fleet: &mut Fleet,
    history: &History,
    reports: &Reports,
    trace: &Mutex<String>,
) -> Result<(), String> {
    let healed = Instant::now();
    loop {
        sleep(Duration::from_millis(500)).await;
        fleet.check()?;
        fleet.compare()?;
        let states: Vec<Arc<State>> = fleet.nodes.values().map(|n| n.view.state()).collect();
        let same = states.windows(2).all(|p| p[0].applied_index() == p[1].applied_index());
        let taken = reports.are_applied();
        for (id, node) in &fleet.nodes {
            reports.send(*id, node.forwarder.clone(), false);
        }
        // By then, all clients have an outcome or have given up.
        if same && taken && healed.elapsed() > Duration::from_secs(10) {
            break;
        }
        if healed.elapsed() > RECOVERY_MAX {
            let all: Vec<_> = fleet
                .nodes
                .values()
                .map(|n| n.raft.metrics().borrow_watched().to_string())
                .collect();
            return Err(format!("the nodes did not reach the same state:\n{}", all.join("\n")));
        }
    }
    let forwarder = fleet.nodes[&1].forwarder.clone();
    if forwarder.propose(add("last")).await != Ok(Ok(1)) {
        return Err("a fleet without faults does not apply changes".to_owned());
    }
    let state = fleet.nodes[&1].view.state();
    for (id, outcome) in history.lock().iter() {
        match (outcome, state.customers().get(id).is_some()) {
            (Outcome::Impossible, _) => return Err(format!("{id} is new but was refused")),
            (Outcome::Done, false) => return Err(format!("{id} was acknowledged but is lost")),
            (Outcome::Nothing, true) => return Err(format!("{id} was refused but exists")),
            _ => {}
        }
    }
    let reported = reports.check(&state)?;
    let digest = crate::raft::snapshot::digest(&state).map_err(|error| error.to_string())?;
    let outcomes: Vec<Outcome> = history.lock().values().copied().collect();
    let (done, all) =
        (outcomes.iter().filter(|outcome| **outcome == Outcome::Done).count(), outcomes.len());
    writeln!(trace.lock(), "{done} of {all} done, {reported} reported, {digest:02x?}").unwrap();
    Ok(())
}

/// Run a seed in its own thread, so that a panic is reported as an error.
fn simulate(seed: u64, bug: Option<Bug>) -> Result<String, String> {
    let work = move || {
        runtime::seed(seed);
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .unwrap();
        let size = if seed.is_multiple_of(4) { 5 } else { 3 };
        runtime.block_on(run(size, bug))
    };
    std::thread::spawn(work).join().unwrap_or_else(|_| Err("a panic".to_owned()))
}

fn seeds() -> u64 {
    let chosen = std::env::var("SIM_SEEDS").ok().and_then(|text| text.parse().ok());
    chosen.unwrap_or(sample_or_full(4, SEEDS))
}

/// Run `work` for each seed on all processors. Returns the error with the lowest seed.
fn in_parallel(
    seeds: std::ops::Range<u64>,
    work: impl Fn(u64) -> Result<(), String> + Sync,
) -> Option<(u64, String)> {
    let next = AtomicU64::new(seeds.start);
    let failed = Mutex::new(BTreeMap::new());
    let run = || {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= seeds.end || !failed.lock().is_empty() {
                return;
            }
            if let Err(error) = work(seed) {
                failed.lock().insert(seed, error);
            }
        }
    };
    std::thread::scope(|scope| {
        let threads = std::thread::available_parallelism().map_or(1, usize::from);
        (0..threads).for_each(|_| drop(scope.spawn(run)));
    });
    failed.into_inner().pop_first()
}

#[test]
fn with_random_faults_nothing_acknowledged_is_lost_and_all_nodes_agree() {
    let first = std::env::var("SIM_FIRST").ok().and_then(|text| text.parse().ok()).unwrap_or(0);
    let failed = in_parallel(first..first + seeds(), |seed| {
        let trace = simulate(seed, None)?;
        if seeds() > SEEDS {
            eprintln!("seed {seed}: {}", trace.lines().last().unwrap_or_default());
        }
        Ok(())
    });
    assert_eq!(failed, None);
}

#[test]
fn two_runs_with_the_same_seed_are_equal() {
    let (one, two) = (simulate(3, None).unwrap(), simulate(3, None).unwrap());
    let differ = one.lines().zip(two.lines()).position(|(one, two)| one != two);
    if let Some(at) = differ {
        let around = |trace: &str| {
            trace.lines().skip(at.saturating_sub(6)).take(9).collect::<Vec<_>>().join("\n")
        };
        panic!("from line {at}\n{}\n---\n{}", around(&one), around(&two));
    }
}

#[test]
fn every_injected_bug_is_detected() {
    let bugs = [
        Bug::VoteNotSynced,
        Bug::AppendNotSynced,
        Bug::SyncedIsLost,
        Bug::TruncateIgnored,
        Bug::EntryChanged,
        Bug::AppliedTwice,
        Bug::AnsweredEarly,
        Bug::RefusedApplied,
        Bug::CountedTwice,
    ];
    let found = |bug| in_parallel(0..80, |seed| simulate(seed, Some(bug)).map(|_| ()));
    let missed: Vec<_> = bugs
        .into_iter()
        .filter(|bug| match found(*bug) {
            Some((seed, how)) => {
                eprintln!("{bug:?}: seed {seed}, {how}");
                false
            }
            None => true,
        })
        .collect();
    assert!(missed.is_empty(), "not found: {missed:?}");
}

#[test]
fn an_unsynced_vote_is_detected_at_the_restart() {
    let found = (0..10).find_map(|seed| simulate(seed, Some(Bug::VoteNotSynced)).err());
    let how = found.unwrap();
    assert!(how.contains("sent the vote"), "{how}");
}

/// A partitioned node has an old hosts table and must ask others about new hosts.
#[test]
fn a_node_with_an_old_hosts_table_accepts_new_hosts() {
    let work = async {
        let fleet = Fleet::of(3, None).await;
        let forwarder = fleet.nodes[&1].forwarder.clone();
        let change = async |command: Command| {
            let id = (u128::from(next()) << 64) | u128::from(next());
            let request = Request::new(id, "ops", UnixTime::from_ms(1_700_000_000_000), command);
            forwarder.propose(request).await.unwrap().unwrap()
        };
        let host = |n: u8| NewHost {
            name: format!("mx{n}"),
            address: format!("192.0.2.{n}:7946"),
            version: String::new(),
            key: [n; 32],
            protocol_version: mxfleet_util::CLUSTER_VERSION,
        };
        let join = async |n: u8| {
            let (token, expires_at) = ([n; 32], forwarder.view.state().time().0 + 1000 * SECOND);
            change(Command::Cluster(ClusterCommand::IssueToken {
                hash: token,
                name: host(n).name,
                expires_at,
            }))
            .await;
            assert_eq!(
                change(Command::Cluster(ClusterCommand::Join { token, host: host(n) })).await,
                u64::from(n)
            );
        };
        change(Command::Cluster(ClusterCommand::Bootstrap { host: host(1), seed: 1 })).await;
        join(2).await;
        join(3).await;
        fleet.nodes[&3].view.wait_for_index(forwarder.view.state().applied_index()).await;
        fleet.world.lock().cut.extend([(1, 3), (3, 1), (2, 3), (3, 2)]);
        join(4).await;
        join(5).await;
        change(Command::Cluster(ClusterCommand::Remove { name: "mx5".to_owned(), force: true }))
            .await;

        let partitioned = Arc::clone(&fleet.world.lock().handlers[&3].1);
        assert_eq!(
            partitioned.confirm_membership(4, [4; 32]).await,
            PeerMembership::Unknown,
            "no host can be asked"
        );
        fleet.heal();
        assert_eq!(partitioned.confirm_membership(4, [4; 32]).await, PeerMembership::Member);
        assert_eq!(partitioned.confirm_membership(4, [9; 32]).await, PeerMembership::OtherKey);
        assert_eq!(partitioned.confirm_membership(5, [5; 32]).await, PeerMembership::Removed);
        assert_eq!(partitioned.confirm_membership(60_000, [4; 32]).await, PeerMembership::Unknown);
    };
    runtime::seed(1);
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_time().start_paused(true).build().unwrap().block_on(work);
}
