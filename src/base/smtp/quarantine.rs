//! What people need to decide about a message in the quarantine, without seeing its text.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Address;

/// The description of a message that was rejected after its text, and is kept in the quarantine.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Quarantined {
    /// The first address in the From field.
    #[schemars(with = "Option<String>")]
    pub author: Option<Address>,
    /// The beginning of the decoded subject, without control characters.
    pub subject: String,
    /// The score that Rspamd has given the message.
    pub score: Option<f64>,
    /// Whether a milter or a virus scanner has objected to the message, or has not checked it.
    /// Only an operator can release it then.
    pub may_be_malware: bool,
    /// The rule that would have allowed the message.
    pub allow: AllowRule,
}

/// The narrowest rule that would have allowed a message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum AllowRule {
    /// A rule for this address would have allowed it.
    Sender(String),
    /// No rule for an address would have allowed it, for this reason.
    Impossible(String),
}
