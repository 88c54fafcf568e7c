//! mxfleet: a fleet of MX hosts that behaves as one mail relay.
//!
//! Each folder of `src/` is a crate of its own, with [`mxfleet_cli`] at the top. `ARCHITECTURE.md`
//! lists them and their invariants, and `GLOSSARY.md` the terms.

/// The replicated tables allocate many small blocks; with the system's allocator their changes take
/// 50% longer.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> std::process::ExitCode {
    mxfleet_cli::main()
}
