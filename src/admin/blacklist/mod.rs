//! Calls about recipients that are rejected because their server keeps rejecting them.

pub(super) mod answers;

use clap::Subcommand;
use mxfleet_cluster::UnixTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub(super) use self::answers::last_callout;
use super::time::parse;

/// Recipients in a list, if the call has no limit.
const LIMIT: usize = 1000;

fn limit() -> usize {
    LIMIT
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
        /// Maximum number of recipients to show
        #[arg(long, default_value_t = LIMIT)]
        #[serde(default = "limit")]
        limit: usize,
        /// List the recipients that are exempt from blacklisting instead (see `blacklist allow`)
        #[arg(long)]
        #[serde(default)]
        allowed: bool,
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
    /// Its address in canonical form.
    pub address: String,
    /// When it leaves the blacklist.
    pub until: String,
}

/// What the fleet has recorded about a recipient.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BlacklistEntryRow {
    /// Its address in canonical form.
    pub address: String,
    /// Whether it is blacklisted.
    pub listed: bool,
    /// When it leaves the blacklist.
    pub until: Option<String>,
    /// The latest rejections that count, oldest first.
    pub rejections: Vec<RejectionRow>,
    /// Set if its server accepted mail recently: it is not blacklisted before this time.
    pub trusted_until: Option<String>,
    /// Set if it is never blacklisted.
    pub allowed: Option<AllowedRow>,
    /// The last callout.
    pub last_check: Option<CalloutRow>,
}

/// The result of a callout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CalloutRow {
    /// When the server was asked.
    pub at: String,
    /// Whether it accepts the recipient; absent if the reply leaves it open.
    pub accepted: Option<bool>,
    /// The beginning of its reply.
    pub reply: String,
}

/// A rejection of a recipient by its server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RejectionRow {
    /// When it happened.
    pub at: String,
    /// The node that observed it; absent for older rejections.
    pub node: Option<String>,
    /// The beginning of the reply; absent for older rejections.
    pub reply: Option<String>,
}

/// Why a recipient is never blacklisted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AllowedRow {
    /// The operator's note.
    pub reason: String,
    /// When this ends, if it does.
    pub until: Option<String>,
}

/// A recipient that is never blacklisted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AllowedRecipientRow {
    /// Its address in canonical form.
    pub address: String,
    /// Reason and end.
    #[serde(flatten)]
    pub allowed: AllowedRow,
}

/// The number of recipients by state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BlacklistStats {
    /// Recipients with rejections that count.
    pub tracked: u64,
    /// Blacklisted recipients.
    pub listed: usize,
    /// Recipients that accepted mail recently and so are not blacklisted.
    pub trusted: u64,
    /// Recipients that are never blacklisted.
    pub allowed: usize,
    /// Domains in which no new recipient is blacklisted.
    pub frozen_domains: Vec<FrozenRow>,
    /// Rejections that this node has not reported to the fleet yet.
    pub unreported: usize,
}

/// A frozen domain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FrozenRow {
    /// The domain.
    pub domain: String,
    /// When it was frozen.
    pub since: String,
    /// When the fleet unfreezes it; absent if only an operator can.
    pub until: Option<String>,
    /// Why it was frozen.
    pub reason: String,
}
