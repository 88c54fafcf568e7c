//! Measures the speed of the spool: `cargo bench --bench spool [-- --dir DIR] [--entries N]`. With
//! `--copies N`, measures only the memory for N copies of other hosts' messages.
//!
//! First 1, 8, 50 and 64 concurrent writers commit messages of 4 KiB. Then a spool with a million
//! entries is opened. Results depend on the disk, whose raw speed the output shows in the `device`
//! lines.

#![expect(clippy::unwrap_used, reason = "a benchmark that cannot go on should stop")]

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mxfleet_base::config::Limits;
use mxfleet_base::smtp::envelope::Origin;
use mxfleet_base::smtp::{Address, Envelope, Recipient};
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_spool::{
    EntryId, MessageCopy, OsFs, Ownership, RecipientOutcome, RecipientState, Recovered, Spool,
    SpoolConfig, StatusUpdate,
};

/// The allocator that the `mxfleet` program uses, so that the measurements apply to it.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

const MESSAGE_BYTES: usize = 4096;
const BACKLOG_BYTES: usize = 1024;
/// Time between messages at low load.
const PAUSE: Duration = Duration::from_millis(10);
/// Environment variable of the child process that only opens the spool.
const CHILD: &str = "SPOOL_BENCH_CHILD";

fn main() {
    let arguments: Vec<String> = std::env::args().collect();
    let option = |name: &str| {
        let at = arguments.iter().position(|argument| argument == name)?;
        arguments.get(at + 1).cloned()
    };
    let dir = option("--dir").map_or_else(|| PathBuf::from("target/bench-spool"), PathBuf::from);
    let entries = option("--entries").map_or(1_000_000, |entries| entries.parse().unwrap());
    if std::env::var_os(CHILD).is_some() {
        return restart(&dir);
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    clean(&dir);
    if let Some(copies) = option("--copies") {
        runtime.block_on(hold_copies(&dir, copies.parse().unwrap()));
        return clean(&dir);
    }
    measure_device(&dir, "device, append + fdatasync", Duration::ZERO);
    for writers in [1, 8, 50, 64] {
        runtime.block_on(measure_commits(&dir, writers));
        clean(&dir);
    }
    measure_device(&dir, "device, 100 a second", PAUSE);
    runtime.block_on(measure_low_load(&dir));
    clean(&dir);
    runtime.block_on(write_backlog(&dir, entries));
    drop(runtime);
    // A separate process shows the memory that a restart needs.
    let child = Command::new(std::env::current_exe().unwrap())
        .args(["--dir", dir.to_str().unwrap()])
        .env(CHILD, "1")
        .status();
    assert!(child.unwrap().success());
    clean(&dir);
}

fn clean(dir: &Path) {
    let _ = std::fs::remove_dir_all(dir);
    std::fs::create_dir_all(dir).unwrap();
}

fn open(dir: &Path) -> (Spool, Recovered) {
    let limits = Arc::new(Limits::default());
    let config = SpoolConfig { dir: dir.join("spool"), node_id: 1, limits };
    Spool::open(config, Arc::new(OsFs)).unwrap()
}

fn envelope(number: u64) -> Envelope {
    Envelope {
        mail_from: Some(Address::parse("sender@elsewhere.test", false).unwrap()),
        recipients: vec![Recipient::new(
            Address::parse(&format!("user{number}@d{}.test", number % 1000), false).unwrap(),
        )],
        origin: Origin {
            ip: Some("192.0.2.1".parse().unwrap()),
            helo: "client.elsewhere.test".into(),
            received_at_us: 1_780_000_000_000_000,
            ..Origin::default()
        },
        ..Envelope::default()
    }
}

/// Measures the raw speed of the disk, by alternating writes and syncs in space that was written
/// before.
fn measure_device(dir: &Path, what: &str, pause: Duration) {
    let file = File::create(dir.join("device")).unwrap();
    let bytes = [7; MESSAGE_BYTES];
    let rounds = if pause.is_zero() { 2000 } else { 300 };
    file.write_all_at(&vec![0; MESSAGE_BYTES * rounds], 0).unwrap();
    file.sync_all().unwrap();
    let mut times = Vec::new();
    for number in 0..rounds {
        std::thread::sleep(pause);
        let start = Instant::now();
        file.write_all_at(&bytes, (number * MESSAGE_BYTES) as u64).unwrap();
        file.sync_data().unwrap();
        times.push(start.elapsed());
    }
    print(what, &mut times, 1, None);
}

/// Measures commit throughput with `writers` tasks, each of which stores and delivers one message
/// after another.
async fn measure_commits(dir: &Path, writers: u64) {
    let (spool, _) = open(dir);
    let rounds = if writers == 1 { 5000 } else { 60_000 / writers };
    let syncs = METRICS.spool_fsync_duration_seconds.get_sample_count();
    let start = Instant::now();
    let tasks: Vec<_> = (0..writers)
        .map(|writer| {
            let spool = spool.clone();
            tokio::spawn(async move {
                let mut times = Vec::new();
                for _ in 0..rounds {
                    times.push(store_message(&spool, writer, MESSAGE_BYTES, true).await);
                }
                times
            })
        })
        .collect();
    let mut times = Vec::new();
    for task in tasks {
        times.extend(task.await.unwrap());
    }
    let elapsed = start.elapsed();
    let syncs = METRICS.spool_fsync_duration_seconds.get_sample_count() - syncs;
    print(&format!("{writers} writers"), &mut times, writers, Some((elapsed, syncs)));
    spool.close().await.unwrap();
}

/// Measures commit latency at 100 messages per second.
async fn measure_low_load(dir: &Path) {
    let (spool, _) = open(dir);
    let mut times = Vec::new();
    let mut tick = tokio::time::interval(PAUSE);
    for _ in 0..500 {
        tick.tick().await;
        times.push(store_message(&spool, 1, MESSAGE_BYTES, true).await);
    }
    print("100 messages per second", &mut times, 1, None);
    spool.close().await.unwrap();
}

/// Stores one message. Returns the time from its last byte to the confirmation.
async fn store_message(spool: &Spool, number: u64, bytes: usize, deliver: bool) -> Duration {
    let mut draft = spool.begin(bytes as u64).unwrap();
    let text = vec![b'x'; bytes];
    draft.push(&text).await.unwrap();
    let envelope = envelope(number);
    let start = Instant::now();
    let queued = draft.commit(envelope).await.unwrap();
    let elapsed = start.elapsed();
    if deliver {
        let (recipient, reply) = (0, "250 2.0.0 Ok: queued as 12345678".to_owned());
        let (outcome, dsn) = (RecipientOutcome::Delivered, mxfleet_base::smtp::Enhanced(2, 0, 0));
        spool.record(
            queued.id,
            vec![StatusUpdate::Final { recipient, outcome, dsn, reply, at_us: 1 }],
        );
    }
    elapsed
}

fn print(what: &str, times: &mut [Duration], writers: u64, total: Option<(Duration, u64)>) {
    times.sort();
    let at = |percent: usize| times[(times.len() * percent / 100).min(times.len() - 1)];
    let sum: Duration = times.iter().sum();
    let alone = sum / u32::try_from(writers).unwrap();
    let (elapsed, syncs) = total.unwrap_or((alone, 0));
    println!(
        "{what:28} {:>8.0}/s  p50 {:>7.3} ms  p99 {:>7.3} ms  {:.3} syncs per message",
        times.len() as f64 / elapsed.as_secs_f64(),
        at(50).as_secs_f64() * 1e3,
        at(99).as_secs_f64() * 1e3,
        syncs as f64 / times.len() as f64,
    );
}

async fn write_backlog(dir: &Path, entries: u64) {
    let (spool, _) = open(dir);
    let start = Instant::now();
    let tasks: Vec<_> = (0..64)
        .map(|writer| {
            let spool = spool.clone();
            tokio::spawn(async move {
                for number in 0..entries / 64 {
                    store_message(&spool, number * 64 + writer, BACKLOG_BYTES, false).await;
                }
            })
        })
        .collect();
    for task in tasks {
        task.await.unwrap();
    }
    println!("backlog of {entries} entries written in {:.1} s", start.elapsed().as_secs_f64());
    // Wait until the last segment indexes (sidecars) are written, as they would be in a running
    // node.
    tokio::time::sleep(Duration::from_secs(2)).await;
    let before = resident_kib();
    println!("resident with the backlog in the index {} MiB", before / 1024);
    spool.close().await.unwrap();
}

async fn hold_copies(dir: &Path, copies: u64) {
    let (spool, _) = open(dir);
    let before = resident_kib();
    let tasks: Vec<_> = (0..64)
        .map(|writer| {
            let spool = spool.clone();
            tokio::spawn(async move {
                for number in 0..copies / 64 {
                    hold_copy(&spool, number * 64 + writer).await;
                }
            })
        })
        .collect();
    for task in tasks {
        task.await.unwrap();
    }
    tokio::time::sleep(Duration::from_secs(12)).await; // the allocator returns unused memory
    let held = spool.stats().copies;
    let bytes = (resident_kib() - before) * 1024 / held;
    println!("{held} copies: {bytes} bytes of memory each");
    spool.close().await.unwrap();
}

async fn hold_copy(spool: &Spool, number: u64) {
    let id = EntryId::new(1_780_000_000_000_000 + number, 2).unwrap();
    let mut draft = spool.begin_copy(id, BACKLOG_BYTES as u64).unwrap();
    draft.push(&[b'x'; BACKLOG_BYTES]).await.unwrap();
    let (envelope, states) = (envelope(number), vec![RecipientState::default()]);
    let ownership = Ownership::new(2, Some(1));
    draft.commit_copy(MessageCopy { envelope, states, ownership }).await.unwrap();
}

fn restart(dir: &Path) {
    let start = Instant::now();
    let (spool, recovered) = open(dir);
    let opened = start.elapsed();
    println!("{:?}", recovered.report());
    let mut destinations = 0;
    let count = recovered.map(|entry| destinations += entry.unwrap().destinations.len()).count();
    println!(
        "restart with {count} entries ({destinations} destinations): open {:.2} s, iterated \
         after {:.2} s, resident {} MiB, {} bytes per entry",
        opened.as_secs_f64(),
        start.elapsed().as_secs_f64(),
        resident_kib() / 1024,
        resident_kib() * 1024 / u64::try_from(count.max(1)).unwrap(),
    );
    drop(spool);
}

fn resident_kib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("VmRSS:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse().unwrap()
}
