//! Reports the replies of customers' servers about recipients to the fleet's blacklist.
//!
//! When a customer's server rejects a recipient as unknown, that is an *event*. When it accepts
//! mail for a recipient that has rejections, that is another one, which clears them.
//! `src/reports/bounce/results.rs` passes events to [`EventRecorder::record`], and
//! the workers of [`EventRecorder`] propose them to the fleet, many in one command.
//!
//! # Every event counts at most once
//!
//! Events wait in a bounded buffer in memory. One batch at a time is proposed, and is repeated with
//! the same ID until its outcome is known. A crash, or a stop without a quorum, loses the buffer,
//! and an address is then blacklisted a few rejections later.
//!
//! After a crash or a takeover, a server may reject the same message again. The fleet recognizes
//! that rejection by the message (`cluster/state/blacklist/events.rs`).

mod buffer;
mod event;
mod gauges;
mod observations;
mod recorder;
#[cfg(test)]
mod tests;

pub use event::{excerpt, rejection};
pub use observations::{CalloutTrigger, Observations};
pub use recorder::EventRecorder;
