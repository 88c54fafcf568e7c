//! Sends DSNs to senders, and processes bounces from customers' servers.
//!
//! [`ResultReporter`] receives the results from the queue manager. `policy` decides whether a
//! sender is notified, `dsn` composes the message, and [`Notifier`] stores it. `recovery`
//! completes what a crash interrupted, and [`verp`] receives the bounces of servers that accept
//! every recipient first.

pub(crate) mod budget;
pub(crate) mod dsn;
mod generated;
mod local;
mod migration;
pub mod notify;
mod original;
pub(crate) mod policy;
mod recovery;

mod results;
pub mod verp;

pub use generated::GeneratedMail;
pub use local::LocalDomains;
pub use notify::Notifier;
pub use results::ResultReporter;
