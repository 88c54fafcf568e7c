//! Small tools that all layers use: the kinds of time, durations, the binary format and how it
//! grows, files, panics, and the workers of a node.
//!
//! The tools for tasks need the feature `tokio`, so that the replicated state can do without it.

mod clocks;
pub mod codec;
pub mod duration;
mod file;
pub mod json_time;
pub mod panics;
mod random;
#[cfg(all(feature = "testing", feature = "tokio"))]
pub mod simulation;
mod since;
#[cfg(feature = "tokio")]
mod tasks;
#[cfg(feature = "testing")]
pub mod testing;
#[cfg(feature = "tokio")]
mod ticks;
#[cfg(feature = "tokio")]
pub mod workers;

pub use clocks::{AgreedTime, Clock, FleetClock, StateTime, UnixTime, to_the_second};
pub use file::replace_file;
pub use random::{random_id, random_secret};
pub use since::{Added, CLUSTER_VERSION, OLDEST_VERSION, Since, in_oldest_layout, is_unused};
#[cfg(feature = "tokio")]
pub use tasks::{block_in_place, results_of, spawn_blocking};
#[cfg(feature = "tokio")]
pub use ticks::{Ticks, next_tick, tick};
