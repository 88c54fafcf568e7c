//! The one rule by which parties share what is finite on a host: **a party may take at most a fixed
//! part of what the others leave free.**
//!
//! A party that is alone gets that part of the whole, and its limit shrinks as others take theirs.
//! So there is always room for a newcomer, and nobody needs to know how many parties there are
//! (Choudhury and Hahne, "Dynamic queue length thresholds", 1998).
//!
//! `rule.rs` has the rule, and is pure. A [`Pool`] applies it for concurrent tasks, and [`limited`]
//! remembers who has reached a limit. `ops/docs/design/shares.md` lists the resources.

pub mod limited;
mod party;
mod pool;
mod rule;

pub use limited::Resource;
pub use party::{Author, Party};
pub use pool::{Pool, Portion};
pub use rule::{Ledger, Share};
