//! Delivers mail from the spool to the customers' servers.
//!
//! 1. [`schedule`] decides which message is due next, for each destination.
//! 2. [`route`] finds the servers of a domain.
//! 3. [`client`] speaks SMTP with one of them, and [`attempt`] sends it one message.
//! 4. [`verdict`] judges the response for each recipient.
//! 5. [`health`] concludes from the verdicts what they mean for the server and for other mail.
//!
//! [`worker`] runs these steps, and [`queue`] describes the waiting mail. Operators select queued
//! messages with a [`matcher`].
//!
//! # Example
//!
//! The entry point is [`worker::QueueManager`]. It takes messages that the spool has stored, and
//! delivers them until the node stops.
//!
//! ```
//! use mxfleet_delivery::worker::QueueManager;
//! use mxfleet_spool::Queued;
//! use mxfleet_util::workers::Supervisor;
//!
//! fn deliver(queue: QueueManager, message: Queued, workers: &Supervisor) {
//!     // In a node, each SMTP session makes this call on a clone of the running queue manager.
//!     queue.accept(message);
//!     workers.start_graceful("queue", queue.run(workers.clone()));
//! }
//! ```

pub mod attempt;
pub mod check;
pub mod client;
pub mod health;
pub mod kept;
pub mod matcher;
mod own_host;
pub mod queue;
pub mod route;
pub mod schedule;
pub mod verdict;
pub mod worker;

pub use own_host::OwnHost;
