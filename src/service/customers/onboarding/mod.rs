//! Setup guides with which customers make their mail servers accept the fleet's mail.
//!
//! A customer's server sees the fleet's IP addresses instead of the sender's. Until it is
//! configured for them, it applies SPF, DMARC, blocklists and rate limits to the fleet, and rejects
//! legitimate mail. This module lists the addresses (`hosts`), and fills them into guides for
//! common servers (`guides`). It does no I/O.

mod filters;
mod guide;
mod guides;
mod hosted;
mod hosts;
mod panels;
mod servers;
mod text;

pub use self::guide::{Guide, Instruction};
pub use self::guides::{filter_by_obstacle, guides, sort_likely_first};
pub use self::hosts::{DeliveryHost, DeliveryHosts};
pub use self::text::{describe_test_result, render, render_guides};
