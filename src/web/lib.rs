//! The web interfaces: the operators' console with the HTTP API, and the public site.

mod components;
pub mod console;
pub mod site;

pub use components::{interval_label, stats_gaps};
