//! What the fuzz targets check. `tests/process/fuzz_twins.rs` runs the same checks with bounded
//! input in the first tier.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a panic is a finding")]

pub mod bodies;
pub mod filters;
pub mod strangers;
