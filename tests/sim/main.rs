//! Runs the real Raft, spool, copies and deliveries of two to five hosts on one thread, with
//! simulated time, disks and networks. A seed decides everything, so each failure can be repeated.
//! `tests/README.md` describes it.
//!
//! This file runs each seed in a new process: hash tables, tokio and the metrics have global state.

#![allow(clippy::unwrap_used, clippy::panic, reason = "a test that panics has failed")]

mod chance;
mod disk_faults;
mod faults;
mod fleet;
mod history;
mod host;
mod injected;
mod kept_mail;
mod mailboxes;
mod network;
mod node;
mod oracle;
mod run;
mod servers;
mod settings;
mod stand_ins;
mod summary;
mod trace;
mod traffic;

use std::process::{Command, ExitCode};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use clap::Parser;
use parking_lot::Mutex;

use crate::summary::Summary;

/// The name under which `cargo test` selects the fixed seeds.
const TEST: &str = "sim::fixed_seeds";
const FIXED_SEEDS: u64 = 12;

/// Simulate fleets with faults. The exit code is 0 if no promise is broken.
#[derive(Parser)]
#[command(bin_name = "tests/run sim")]
struct Options {
    /// The first seed
    #[arg(long)]
    seed: Option<u64>,
    /// The number of seeds [default: 1 with --seed, otherwise those of `cargo test`]
    #[arg(long, value_name = "COUNT")]
    seeds: Option<u64>,
    /// Begin no more seeds after this number of failures
    #[arg(long, value_name = "COUNT")]
    failures_max: Option<usize>,
    /// Run each seed twice, and compare the histories
    #[arg(long)]
    twice: bool,
    /// Print the whole history of one seed
    #[arg(long, requires = "seed", conflicts_with_all = ["seeds", "twice"])]
    history: bool,
    /// Run the seed in this process
    #[arg(long, hide = true)]
    child: bool,
}

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let has = |word: &str| arguments.iter().any(|argument| argument == word);
    let mut names = arguments.iter().filter(|word| !word.starts_with('-')).peekable();
    let has_passed = if arguments.first().is_some_and(|first| first == "--simulate") {
        simulate(&Options::parse_from(&arguments))
    } else if has("--ignored") || names.peek().is_some() && !names.any(|name| TEST.contains(name)) {
        true // `cargo test` has selected other tests
    } else if has("--list") {
        println!("{TEST}: test");
        true
    } else {
        oracle::is_documented() && run_all(1, FIXED_SEEDS, None, |seed| seed <= 2)
    };
    if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn simulate(options: &Options) -> bool {
    let first = options.seed.unwrap_or(1);
    if options.child || options.history {
        return run::seed(first, options.history);
    }
    let count = options.seeds.unwrap_or(options.seed.map_or(FIXED_SEEDS, |_| 1));
    run_all(first, count, options.failures_max, |_| options.twice)
}

/// Run seeds on all cores, and print the failures and the sums of the counts.
fn run_all(
    first: u64,
    count: u64,
    failures_max: Option<usize>,
    is_repeated: impl Fn(u64) -> bool + Sync,
) -> bool {
    let (next, summary) = (AtomicU64::new(0), Mutex::new(Summary::default()));
    let is_wanted =
        |at: &u64| *at < count && failures_max.is_none_or(|max| summary.lock().failures() < max);
    let work = || {
        let offsets = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        for seed in offsets.take_while(is_wanted).map(|at| first.wrapping_add(at)) {
            let result = run_one(seed, is_repeated(seed));
            summary.lock().add(seed, &result);
        }
    };
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(work);
        }
    });
    summary.into_inner().print()
}

/// The summary of a seed, which has a digest of its history, or the report of its failure.
fn run_one(seed: u64, is_repeated: bool) -> Result<String, String> {
    let mut child = Command::new(std::env::current_exe().unwrap());
    let done = child.args(["--simulate", "--child", "--seed", &seed.to_string()]).output().unwrap();
    let printed = String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned();
    match done.status.success() {
        true if is_repeated && run_one(seed, false)? != printed => {
            Err("BROKEN: two runs have different histories".to_owned())
        }
        true => Ok(printed),
        false => Err(printed),
    }
}
