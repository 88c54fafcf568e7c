//! The queue as the rest of the node sees it: summaries for operators, problems of customers'
//! servers.

mod health;
mod monitor;
mod view;

pub use health::{Observation, ServerHealth};
pub use monitor::{ServerMonitor, findings};
pub use view::{DestinationView, EntryView, QueueGauges, QueueSummary, RecipientView};
