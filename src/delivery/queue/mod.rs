//! The queue as the rest of the node sees it: summaries for operators, problems of customers'
//! servers.

mod findings;
mod recipient;
mod text;
mod view;

pub use findings::StallDetector;
pub use recipient::{RecipientStatus, RecipientView};
pub use text::TextPart;
pub use view::{DestinationState, DestinationView, EntryView, QueueGauges, QueueSummary};
