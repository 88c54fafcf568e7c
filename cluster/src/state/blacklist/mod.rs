//! Recipients that are rejected at RCPT because of too many rejections.
//!
//! The table records, for each address, the times of its newest rejections, and when its server
//! last accepted mail for it. Whether an address is listed is derived from these times and the
//! current settings when it is needed, so a changed setting also applies to older rejections: with
//! `blacklist.threshold` `k`, an address is listed while the `k`-th newest rejection is less than
//! `blacklist.window` older than the newest, and the newest less than `blacklist.hold` ago. A
//! rejection while listed does not count. The first one after a listing starts a new count. Times
//! in the future do not count, because a clock was wrong when they were recorded.
//!
//! Accepted mail deletes the rejections of its address. An address without rejections is *trusted*
//! for a window after it accepts mail, and not listed in that time. `guard` describes what happens
//! when a server rejects trusted addresses.

mod commands;
mod events;
mod guard;
mod leaf;
mod leaves;
mod notes;
mod policy;
mod queries;
mod rules;
mod table;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

pub use commands::BlacklistCommand;
pub(super) use commands::remove;
pub use guard::FrozenDomain;
pub(super) use notes::NotesChunk;
pub use notes::RejectionNote;
pub(super) use policy::{DefaultPolicy, Policies};
pub use queries::BlacklistView;
pub(super) use rules::RulesPart;
pub(super) use table::Blacklist;

use super::{CommandError, domain_of};
use crate::clocks::UnixTime;
use crate::state::HostId;
use crate::state::text::ADDRESS_BYTES_MAX;

/// The reply of a customer's server about a recipient.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecipientEvent {
    /// It rejected the recipient permanently as unknown.
    Rejected {
        /// The [`recipient_key`](crate::recipient_key) of the canonical address.
        address: String,
        at: UnixTime,
        /// The start of the reply, for people.
        reply: String,
        /// The message that was rejected.
        message: MessageKey,
    },
    /// It accepted mail for the recipient.
    Accepted {
        /// As in `Rejected`.
        address: String,
    },
}

/// Identifies a message in the whole fleet, like its queue ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct MessageKey {
    /// The ID of the node that accepted it.
    pub node: HostId,
    /// When: microseconds since 1970, UTC. No two messages of a node have the same time.
    pub accepted_us: u64,
}

/// Why an address is never listed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exemption {
    /// The reason, for people.
    pub reason: String,
    /// When it ends; `None` is never.
    pub until: Option<UnixTime>,
}

/// Everything about an address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct BlacklistEntry {
    /// The times of the newest rejections that count, the oldest first.
    pub rejections: Vec<UnixTime>,
    /// The replies to the newest of them, the oldest first. Older ones may be gone.
    pub notes: Vec<RejectionNote>,
    /// When its listing ends or ended.
    pub listed_until: Option<UnixTime>,
    /// When its trust ends or ended.
    pub trusted_until: Option<UnixTime>,
    /// Why it is never listed.
    pub exemption: Option<Exemption>,
}

/// A recipient with rejections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RejectedRecipient<'a> {
    /// The address, in the form of [`RecipientEvent`].
    pub address: &'a str,
    /// When it was rejected last.
    pub last_at: UnixTime,
    /// The number of rejections that count.
    pub times: usize,
    /// When its listing ends, if it is listed now.
    pub listed_until: Option<UnixTime>,
}

/// The size of the table, and what happened so far.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BlacklistCounts {
    /// Addresses with rejections that may still count.
    pub tracked: u64,
    /// Addresses that are or were trusted.
    pub trusted: u64,
    /// Addresses that are exempt, or were lately.
    pub exempt: u64,
    /// Domains frozen because trusted recipients were rejected.
    pub freezes: u64,
    /// Rejections that would have listed a recipient if it were not trusted.
    pub withheld: u64,
    /// Listings removed because a callout found that the recipient is accepted again.
    pub corrected: u64,
}

fn local_of(address: &str) -> &str {
    address.rsplit_once('@').map_or("", |(local, _)| local)
}

fn is_address(address: &str) -> bool {
    address.len() <= ADDRESS_BYTES_MAX
        && !local_of(address).is_empty()
        && !domain_of(address).is_empty()
        && !address.contains(char::is_control)
}

fn check_address(address: &str) -> Result<(), CommandError> {
    if is_address(address) {
        return Ok(());
    }
    Err(CommandError::invalid(format!("{} is not a mail address", address.escape_debug())))
}
