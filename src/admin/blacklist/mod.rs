//! Calls about recipients that are rejected because their server keeps rejecting them.

pub(super) mod answers;
mod view;

use clap::Subcommand;
use mxfleet_state::blacklist::Exemption;
use mxfleet_util::UnixTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub(super) use self::answers::last_callout;
pub use self::view::BlacklistView;
use super::time::parse;

/// The number of recipients listed if the call sets no limit.
const DEFAULT_LIMIT: usize = 1000;

fn limit() -> usize {
    DEFAULT_LIMIT
}

/// Calls about the blacklist.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, Subcommand)]
#[serde(tag = "verb", rename_all = "snake_case")]
pub enum BlacklistCall {
    /// List blacklisted recipients
    List {
        /// Only recipients in this domain
        #[arg(long)]
        domain: Option<String>,
        /// Only recipients that this search finds: an address, a domain, or a part of one
        #[arg(long, value_name = "TEXT")]
        find: Option<String>,
        /// Only recipients after this address, to get the next page
        #[arg(long, value_name = "ADDRESS")]
        after: Option<String>,
        /// Maximum number of recipients to show
        #[arg(long, default_value_t = DEFAULT_LIMIT)]
        #[serde(default = "limit")]
        limit: usize,
        /// List the recipients that are exempt from blacklisting instead (see `blacklist allow`)
        #[arg(long)]
        #[serde(default)]
        allowed: bool,
        /// List the recipients that their server has rejected, but that are not blacklisted yet,
        /// instead
        #[arg(long, conflicts_with = "allowed")]
        #[serde(default)]
        not_yet: bool,
    },
    /// Show whether a recipient is blacklisted, until when and why
    Show {
        /// Recipient address
        address: String,
    },
    /// Remove a recipient from the blacklist and forget its rejections
    Remove {
        /// Recipient address
        address: String,
    },
    /// Never blacklist a recipient
    #[command(after_help = "Examples:\n  \
        mxfleet blacklist allow ceo@acme.test --reason \"ticket 4711\"\n  \
        mxfleet blacklist allow new@acme.test --until 30d")]
    Allow {
        /// Recipient address
        address: String,
        /// Reason, for other operators
        #[arg(long, default_value = "")]
        reason: String,
        /// Until when: 30d (from now), YYYY-MM-DD or YYYY-MM-DDTHH:MM:SSZ; by default forever
        #[arg(long = "until", value_name = "TIME", value_parser = parse)]
        until: Option<UnixTime>,
    },
    /// Undo `blacklist allow`
    Disallow {
        /// Recipient address
        address: String,
    },
    /// Stop blacklisting recipients of a domain. Those on the blacklist stay there
    Freeze {
        /// The domain
        domain: String,
    },
    /// Resume blacklisting recipients of a domain that an operator or the fleet has frozen
    Unfreeze {
        /// The domain
        domain: String,
    },
    /// Show statistics of the blacklist, and the frozen domains
    Stats,
}

/// A blacklisted recipient.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BlacklistRow {
    /// The recipient's address in canonical form.
    pub address: String,
    /// When the recipient leaves the blacklist.
    pub until: String,
}

/// What the fleet has recorded about a recipient.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BlacklistEntryRow {
    /// The recipient's address in canonical form.
    pub address: String,
    /// Whether the recipient is blacklisted.
    pub listed: bool,
    /// When the recipient leaves the blacklist; absent if it is not blacklisted.
    pub until: Option<String>,
    /// The latest rejections that count toward blacklisting, oldest first.
    pub rejections: Vec<RejectionRow>,
    /// The time before which the recipient cannot be blacklisted; set if its server has recently
    /// accepted mail for it.
    pub trusted_until: Option<String>,
    /// The recipient's exemption from blacklisting, if an operator has granted one.
    pub allowed: Option<Exemption>,
    /// The result of the last callout, which asked the server whether the recipient exists.
    pub last_check: Option<CalloutRow>,
}

/// The result of a callout, which asks a customer's server whether a recipient exists.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CalloutRow {
    /// When the server was asked.
    pub at: String,
    /// Whether the server accepts the recipient; absent if the reply was inconclusive.
    pub accepted: Option<bool>,
    /// The beginning of the server's reply.
    pub reply: String,
}

/// A rejection of a recipient by its server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RejectionRow {
    /// When the server rejected the recipient.
    pub at: String,
    /// The node that received the rejection; absent for older rejections.
    pub node: Option<String>,
    /// The beginning of the server's reply; absent for older rejections.
    pub reply: Option<String>,
}

/// A recipient that is exempt from blacklisting.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AllowedRecipientRow {
    /// The recipient's address in canonical form.
    pub address: String,
    /// The reason for the exemption, and when it ends.
    #[serde(flatten)]
    pub allowed: Exemption,
}

/// The number of recipients in each state of the blacklist, and the frozen domains.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BlacklistStats {
    /// The number of recipients with rejections that count toward blacklisting.
    pub tracked: u64,
    /// The number of blacklisted recipients.
    pub listed: usize,
    /// The number of recipients that cannot be blacklisted because their server has recently
    /// accepted mail for them.
    pub trusted: u64,
    /// The number of recipients that operators have exempted from blacklisting.
    pub allowed: usize,
    /// Domains in which no new recipient is blacklisted.
    pub frozen_domains: Vec<FrozenRow>,
    /// The number of rejections that this node has not reported to the fleet yet.
    pub unreported: usize,
}

/// A frozen domain, in which no new recipient is blacklisted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FrozenRow {
    /// The name of the frozen domain.
    pub domain: String,
    /// When the domain was frozen.
    pub since: String,
    /// When the fleet unfreezes the domain; absent if only an operator can.
    pub until: Option<String>,
    /// Why the domain was frozen.
    pub reason: String,
}
