//! Adds up the results of many seeds.

use std::collections::{BTreeMap, BTreeSet};

/// With this number of seeds, every named situation must occur.
const SEEDS_FOR_COVERAGE: u64 = 200;
/// The seeds that are named for each kind of failure.
const SEEDS_SHOWN_MAX: usize = 10;

#[derive(Default)]
pub(crate) struct Summary {
    seeds: u64,
    counts: BTreeMap<String, u64>,
    /// The seeds with each kind of failure.
    failed: BTreeMap<String, BTreeSet<u64>>,
}

impl Summary {
    /// Add what a seed has printed. The first failure of each kind is shown with its history.
    pub(crate) fn add(&mut self, seed: u64, result: &Result<String, String>) {
        self.seeds += 1;
        let (Ok(printed) | Err(printed)) = result;
        for (count, name) in printed.lines().filter_map(|line| line.split_once('\t')) {
            *self.counts.entry(name.into()).or_default() += count.parse::<u64>().unwrap();
        }
        if result.is_err() {
            // The details of a failure follow its kind, after a colon.
            let why = printed.rsplit_once("BROKEN: ").map_or("the process died", |(_, why)| why);
            let kind = why.split([':', '\n']).next().unwrap();
            let seeds = self.failed.entry(format!("FAILED: {kind}")).or_default();
            if seeds.is_empty() {
                println!("{printed}");
            }
            println!("Seed {seed} failed ({kind}): tests/run sim --seed {seed} --history");
            seeds.insert(seed);
        }
    }

    /// The number of seeds that have failed.
    pub(crate) fn failures(&self) -> usize {
        self.failed.values().map(BTreeSet::len).sum()
    }

    /// Returns whether the run has passed.
    pub(crate) fn print(&self) -> bool {
        self.counts.iter().for_each(|(name, count)| println!("{count:9} {name}"));
        for (kind, seeds) in &self.failed {
            let first = Vec::from_iter(seeds.iter().take(SEEDS_SHOWN_MAX));
            println!("{kind}, in {} of the seeds: {first:?}", seeds.len());
        }
        let is_long = self.seeds >= SEEDS_FOR_COVERAGE;
        let missing =
            Vec::from_iter(self.counts.iter().filter(|(_, times)| is_long && **times == 0));
        missing.iter().for_each(|(name, _)| println!("FAILED: this never occurred: {name}"));
        println!("{} of {} seeds failed", self.failures(), self.seeds);
        self.failed.is_empty() && missing.is_empty()
    }
}
