//! The stages of a delivery.

use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A stage of the SMTP dialog with a next hop. The spool stores each stage by its number.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "kebab-case")]
pub enum Stage {
    /// The message is in the queue, and no connection was attempted.
    Queue = 0,
    /// The relay opens the TCP connection.
    Connect = 1,
    /// The relay waits for the server's greeting.
    Banner = 2,
    /// The relay sends EHLO or HELO.
    Helo = 3,
    /// The relay sends STARTTLS and performs the TLS handshake.
    #[serde(rename = "starttls")]
    StartTls = 4,
    /// The relay sends MAIL FROM.
    Mail = 5,
    /// The relay sends RCPT TO. Only at this stage can a recipient be rejected as unknown.
    Rcpt = 6,
    Data = 7,
    /// The relay has sent the whole message, and waits for the server's reply.
    FinalDot = 8,
}

/// The name of each stage in logs and on the command line.
const NAMES: [(Stage, &str); 9] = [
    (Stage::Queue, "queue"),
    (Stage::Connect, "connect"),
    (Stage::Banner, "banner"),
    (Stage::Helo, "helo"),
    (Stage::StartTls, "starttls"),
    (Stage::Mail, "mail"),
    (Stage::Rcpt, "rcpt"),
    (Stage::Data, "data"),
    (Stage::FinalDot, "final-dot"),
];

impl Stage {
    /// Returns the stage that the spool stores as `number`.
    pub fn from_number(number: u8) -> Option<Self> {
        NAMES.iter().map(|(stage, _)| *stage).find(|stage| *stage as u8 == number)
    }
}

impl fmt::Display for Stage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(NAMES.iter().find(|(stage, _)| stage == self).map_or("", |(_, name)| name))
    }
}

/// The error for a text that is not the name of an SMTP stage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the stage must be connect, banner, helo, starttls, mail, rcpt, data or final-dot")]
pub struct ParseStageError;

impl FromStr for Stage {
    type Err = ParseStageError;

    /// Parses the name of a stage, or a common synonym, ignoring case.
    fn from_str(text: &str) -> Result<Self, ParseStageError> {
        let name = text.trim().to_ascii_lowercase();
        let name = match name.as_str() {
            "conn" => "connect",
            "ehlo" | "lhlo" => "helo",
            "mail from" => "mail",
            "rcpt to" => "rcpt",
            "dot" | "end of data" | "end-of-data" | "bdat" => "final-dot",
            other => other,
        };
        NAMES
            .iter()
            .find(|(_, known)| *known == name)
            .map(|(stage, _)| *stage)
            .ok_or(ParseStageError)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_stage_is_read_back_from_its_name() {
        for (stage, _) in NAMES {
            assert_eq!(stage.to_string().parse(), Ok(stage));
            assert_eq!(serde_json::to_value(stage).unwrap(), stage.to_string());
            assert_eq!(Stage::from_number(stage as u8), Some(stage));
        }
        assert_eq!("EHLO".parse(), Ok(Stage::Helo));
        assert_eq!("vrfy".parse::<Stage>(), Err(ParseStageError));
    }
}
