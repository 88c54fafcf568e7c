//! The blacklist: recipients that the fleet refuses at RCPT because their servers have rejected
//! them too often.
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

use std::borrow::Cow;

pub use commands::BlacklistCommand;
pub(super) use commands::remove;
pub use guard::FrozenDomain;
pub(super) use guard::{Freeze, Guarded};
use mxfleet_util::{Added, UnixTime, to_the_second};
pub(super) use notes::Noted;
pub use notes::RejectionNote;
pub(super) use policy::{DefaultPolicy, Policies};
pub use queries::BlacklistView;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
pub(super) use table::Blacklist;

use crate::domains::{Domains, SECOND_PREFIX};
use crate::text::ADDRESS_BYTES_MAX;
use crate::{CommandError, HostId, OwnerId, State, domain_of};

/// The reply of a customer's server about a recipient.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecipientEvent {
    /// The server rejected the recipient permanently as unknown.
    Rejected {
        /// The [`recipient_key`](crate::domains::recipient_key) of the canonical address. If the
        /// server is that of a second route, the key has the name of that route as its domain.
        address: String,
        at: UnixTime,
        /// The start of the server's reply, for display.
        reply: String,
        /// The message that was rejected.
        message: MessageKey,
        #[serde(skip_serializing_if = "Added::is_omitted")]
        owner: Added<19, OwnerId>,
    },
    /// The server accepted mail for the recipient.
    Accepted {
        /// The [`recipient_key`](crate::domains::recipient_key) of the canonical address.
        address: String,
        #[serde(skip_serializing_if = "Added::is_omitted")]
        owner: Added<19, OwnerId>,
    },
}

impl RecipientEvent {
    /// Returns whether the event belongs to the current period of its domain.
    fn is_current(&self, domains: &Domains) -> bool {
        let (Self::Rejected { address, owner, .. } | Self::Accepted { address, owner }) = self;
        domains.is_current(domain_of(address), owner)
    }

    /// Returns the key of the recipient.
    pub fn key(&self) -> Cow<'_, str> {
        let (Self::Rejected { address, .. } | Self::Accepted { address, .. }) = self;
        match domain_of(address).strip_prefix(SECOND_PREFIX) {
            Some(domain) => format!("{}@{domain}", local_part(address)).into(),
            None => address.into(),
        }
    }

    /// Returns the event with the key of its recipient, or `None` for a rejection by a server that
    /// the recipient has left since.
    fn on_present_route(&self, state: &State) -> Option<Self> {
        let mut event = self.clone();
        if let Self::Rejected { address, .. } = &mut event {
            let key = self.key();
            if state.route_of_key(&key).is_some_and(|route| route.name != domain_of(address)) {
                return None;
            }
            *address = key.into_owned();
        }
        Some(event)
    }
}

/// Identifies a message in the whole fleet, like its queue ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct MessageKey {
    /// The ID of the node that accepted the message.
    pub node: HostId,
    /// When the message was accepted, in microseconds since 1970, UTC. No two messages of a node
    /// have the same time.
    pub accepted_us: u64,
}

/// An exemption that keeps an address off the blacklist.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Exemption {
    /// The reason for the exemption, as free text.
    pub reason: String,
    /// When the exemption ends, or `None` if it is permanent.
    #[serde(serialize_with = "to_the_second")]
    pub until: Option<UnixTime>,
}

/// What the blacklist has recorded and concluded about one address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct BlacklistEntry {
    /// The times of the newest rejections that count, the oldest first.
    pub rejections: Vec<UnixTime>,
    /// When the blacklisting of the address ends or ended.
    pub listed_until: Option<UnixTime>,
    /// When the address stops or stopped being trusted because of accepted mail.
    pub trusted_until: Option<UnixTime>,
    /// The exemption that keeps the address off the blacklist, if there is one.
    pub exemption: Option<Exemption>,
}

/// A recipient that its server has rejected, whether or not it is blacklisted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RejectedRecipient<'a> {
    /// The recipient key of the address, as in [`RecipientEvent`].
    pub address: &'a str,
    /// When the recipient was last rejected.
    pub last_at: UnixTime,
    /// The number of rejections that count toward blacklisting.
    pub times: usize,
    /// When the blacklisting of the recipient ends, or `None` if it is not blacklisted now.
    pub listed_until: Option<UnixTime>,
}

/// The size of the blacklist, and cumulative counts of its safeguards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BlacklistCounts {
    /// The number of addresses with rejections that may still count.
    pub tracked: u64,
    /// The number of addresses that are or were trusted because they accepted mail.
    pub trusted: u64,
    /// The number of addresses that are exempt from blacklisting, or were recently.
    pub exempt: u64,
    /// How often a domain was frozen because trusted recipients were rejected.
    pub freezes: u64,
    /// The number of rejections that would have blacklisted a recipient if it were not trusted.
    pub withheld: u64,
    /// The number of recipients that left the blacklist because a callout found them valid again.
    pub corrected: u64,
}

fn local_part(address: &str) -> &str {
    address.rsplit_once('@').map_or("", |(local, _)| local)
}

fn is_address(address: &str) -> bool {
    address.len() <= ADDRESS_BYTES_MAX
        && !local_part(address).is_empty()
        && !domain_of(address).is_empty()
        && !address.contains(char::is_control)
}

fn check_address(address: &str) -> Result<(), CommandError> {
    if is_address(address) {
        return Ok(());
    }
    Err(CommandError::invalid(format!("{} is not a mail address", address.escape_debug())))
}
