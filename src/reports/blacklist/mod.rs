//! Reports the replies of customers' servers about recipients to the fleet's blacklist.
//!
//! When a customer's server rejects a recipient as unknown, that is an *event*. When it accepts
//! mail for a recipient that has rejections, that is another one, which clears them.
//! `src/reports/bounce/results.rs` passes events to [`EventRecorder::record`], and
//! [`EventRecorder::run`] proposes them to the fleet, many in one command.
//!
//! # Every event counts exactly once
//!
//! 1. An event is on stable storage, in the `outbox`, before the spool records that the recipient
//!    failed. After a crash in between, the spool learns of it at startup: by then all events on
//!    disk whose message is still queued are known by queue ID and recipient. If the server rejects
//!    the recipient again, that event is ignored.
//! 2. Events that are proposed together are a *batch*. Its incarnation, sequence number and request
//!    ID are synced before it is first proposed. There is one batch at a time. It is proposed with
//!    the same bytes, also after crashes, until its outcome is known. The fleet accepts each (node,
//!    incarnation, sequence) once, in order.
//! 3. An incarnation is one run of the process. Its number is synced before it is used, and is at
//!    least the wall clock, so that it increases even if the file is lost. It is raised if the
//!    fleet knows a later one.
//! 4. A file of the outbox is deleted when the fleet has counted all its events and the spool has
//!    synced the outcomes that it recorded after them. Events that may still be needed are copied
//!    to the next file.
//! 5. If a host is lost after it reported a rejection, another host may deliver the message again.
//!    The fleet recognizes the repeated rejection by the message.
//!
//! Without a quorum, events wait on disk. Above a limit the oldest are dropped and counted in
//! `mxfleet_blacklist_events_dropped_total`.
//!
//! [`Observations`] need no counting, so they are kept in memory only.

mod backlog;
mod files;
mod gauges;
mod observations;
mod outbox;
mod record;
mod recorder;
#[cfg(test)]
mod tests;

pub use files::OutboxError;
pub use observations::{CalloutTrigger, Observations};
pub use record::{Event, excerpt};
pub use recorder::EventRecorder;
