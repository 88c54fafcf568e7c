//! Measures replicated writes, the blacklist, and large tables.
//!
//! `cargo bench -p mxfleet-cluster` runs all measurements, `-- NAME` one of them. Compare results
//! of the same machine only.

#![allow(clippy::unwrap_used, clippy::panic, reason = "a failed measurement may panic")]
#![allow(clippy::cast_possible_truncation, clippy::cast_precision_loss, reason = "for display")]

mod blacklist;
mod catch_up;
mod domains;
mod fifty;
mod process;
#[path = "../../tests/support/mod.rs"]
mod support;
mod writes;

/// As in the program.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() {
    let mut arguments = std::env::args().skip(1).filter(|word| !word.starts_with("--"));
    let name = arguments.next();
    // `cargo test` also runs benches, but without `--bench`. So does `fifty` with its processes.
    if let (Some(fifty::FOLLOWERS), Some(place)) = (name.as_deref(), arguments.next()) {
        return run(fifty::followers(place));
    }
    if !std::env::args().any(|argument| argument == "--bench") {
        return;
    }
    let chosen = |bench| name.as_deref().is_none_or(|name| name == bench);
    if chosen("domains") {
        run(domains::lookups());
    }
    if chosen("writes") {
        run(writes::single());
    }
    if chosen("counts") {
        run(writes::counts());
    }
    if chosen("blacklist") {
        run(blacklist::decisions());
    }
    if chosen("catch-up") {
        run(catch_up::snapshot_and_new_host());
    }
    if chosen("fifty") {
        run(fifty::leader());
    }
}

fn run(work: impl Future<Output = ()>) {
    tokio::runtime::Runtime::new().unwrap().block_on(work);
}
