//! Mail that the relay writes itself: bounces, mail to the operators and notifications to
//! customers.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strum::IntoStaticStr;

/// The event that a delivery status notification (DSN) reports.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema, IntoStaticStr,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum DsnKind {
    /// The message could not be delivered.
    Failed,
    /// The message has not been delivered yet, and attempts continue.
    Delayed,
    /// The message was sent to a server that does not support DSN, and the sender asked for a
    /// report of successful delivery (RFC 3461 section 5.2.2).
    Relayed,
}

impl DsnKind {
    /// Returns the label of this kind of DSN in metrics.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// Kinds of mail that the relay writes in response to another message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GeneratedKind {
    /// The message forwards mail for a role address to the operators. The aliases are in spools of
    /// 1.0.0-rc.2, which had three such messages.
    #[serde(alias = "role_copy")]
    #[serde(alias = "role_alert")]
    #[serde(alias = "role_acknowledgement")]
    OperatorCopy,
    /// The message is a DSN to the sender of the original.
    #[serde(untagged)]
    Dsn(DsnKind),
}

/// The original message and recipients that a generated message responds to. This record is in the
/// generated message's envelope, so that after a crash the relay finds that message in the queue
/// and does not write it again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Generated {
    /// Whether the generated message is a DSN, or a copy for the operators.
    pub kind: GeneratedKind,
    /// The queue ID of the original message.
    pub id: String,
    /// The indexes of the affected recipients in the original message's envelope.
    pub recipients: Vec<u32>,
}
