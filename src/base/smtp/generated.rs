//! Mail that the relay writes itself: bounces, mail to the operators and notifications to
//! customers.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What a DSN reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DsnKind {
    /// The message could not be delivered.
    Failed,
    /// It is not delivered yet.
    Delayed,
    /// It was sent to a server that does not support DSN, and the sender asked for a report of
    /// successful delivery (RFC 3461 section 5.2.2).
    Relayed,
}

impl DsnKind {
    /// The name in metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Failed => "failed",
            Self::Delayed => "delayed",
            Self::Relayed => "relayed",
        }
    }
}

/// What the relay writes in response to mail to a role address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum OperatorMail {
    /// The copy for the operators.
    #[serde(rename = "role_copy")]
    Copy,
    /// The alert sent to the webhook.
    #[serde(rename = "role_alert")]
    Alert,
    /// The confirmation for the sender.
    #[serde(rename = "role_acknowledgement")]
    Acknowledgement,
}

impl OperatorMail {
    /// The name in metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Copy => "copy",
            Self::Alert => "alert",
            Self::Acknowledgement => "acknowledgement",
        }
    }
}

/// Kinds of mail that the relay writes in response to another message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(untagged)]
pub enum GeneratedKind {
    /// A DSN to its sender.
    Dsn(DsnKind),
    /// It was sent to a role address.
    Role(OperatorMail),
}

/// The message and recipients that a generated message responds to. It is part of the generated
/// message's envelope, so that after a crash the relay finds it in the queue and does not write it
/// again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Generated {
    /// What was generated.
    pub kind: GeneratedKind,
    /// The queue ID of the original message.
    pub id: String,
    /// Indexes into the original message's recipients.
    pub recipients: Vec<u32>,
}
