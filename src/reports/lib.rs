//! What follows a delivery: [`bounce`] notifies the sender of a failure, [`blacklist`] reports
//! rejected recipients to the fleet, [`trace`] records what happened to each message, and
//! [`stats`] counts it. [`signing`] signs bounces and all other mail that the fleet writes.
//!
//! # Example
//!
//! The entry point is [`bounce::ResultReporter`], which the queue manager calls with its results.
//! The trace and the statistics observe the delivery log instead.
//!
//! ```
//! use std::sync::Arc;
//! use mxfleet_delivery::{OwnHost, worker::Handlers};
//! use mxfleet_reports::{bounce::ResultReporter, stats::Stats, trace::Trace};
//!
//! fn add_reports(
//!     (mut host, mut handlers): (OwnHost, Handlers),
//!     reporter: ResultReporter,
//!     trace: Trace,
//!     stats: &Stats,
//! ) -> (OwnHost, Handlers) {
//!     handlers.reporter = Arc::new(reporter);
//!     host.log = host.log.with_observer(Arc::new(trace)).with_observer(stats.observer());
//!     (host, handlers)
//! }
//! ```

pub mod blacklist;
pub mod bounce;
pub mod signing;
pub mod stats;
pub mod trace;
