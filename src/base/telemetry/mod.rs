//! Metrics, the delivery log and the log of the node.

pub mod attempts;
pub mod delivery_log;
mod line_writer;
pub mod metrics;
pub mod tracing;
