//! The response of a server for one recipient, with the stage of the SMTP dialog. The client
//! returns it, and `verdict` classifies it.

use std::fmt;
use std::str::FromStr;

use super::{Enhanced, Reply};

/// A stage of the SMTP dialog.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Stage {
    /// The TCP connection.
    Connect,
    /// The server's greeting.
    Banner,
    /// EHLO or HELO.
    Helo,
    /// STARTTLS and the handshake after it.
    StartTls,
    /// MAIL FROM.
    Mail,
    /// RCPT TO, the only stage at which a recipient is rejected as unknown.
    Rcpt,
    Data,
    /// The end of the text.
    FinalDot,
}

/// The content of a response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// The server's reply.
    Reply(Reply),
    /// The description of a failure without a reply: network, TLS, timeout or invalid data.
    Broken(String),
    /// The server received the whole text, and its reply cannot be understood. It may have accepted
    /// the message.
    Unclear(String),
    /// The message was not sent, because the server does not support it.
    Unsupported {
        /// Our status code: 5.x.x is permanent, 4.x.x is temporary.
        enhanced: Enhanced,
        /// The reason.
        text: String,
    },
    /// There is no result for this recipient; another transaction can follow at once.
    NotTried,
}

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Reply(reply) => reply.fmt(f),
            Self::Broken(text) | Self::Unclear(text) | Self::Unsupported { text, .. } => {
                f.write_str(text)
            }
            Self::NotTried => f.write_str("the server closed the connection"),
        }
    }
}

/// The response for one recipient.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Response {
    /// The stage of the dialog.
    pub stage: Stage,
    /// The content.
    pub answer: Answer,
}

impl Response {
    /// A reply of the server.
    pub fn reply(stage: Stage, reply: Reply) -> Self {
        Self { stage, answer: Answer::Reply(reply) }
    }

    /// A failure without a reply.
    pub fn broken(stage: Stage, why: impl Into<String>) -> Self {
        Self { stage, answer: Answer::Broken(why.into()) }
    }

    /// A message that the server does not support.
    pub fn unsupported(stage: Stage, enhanced: Enhanced, text: impl Into<String>) -> Self {
        Self { stage, answer: Answer::Unsupported { enhanced, text: text.into() } }
    }

    /// The greeting came from a host of this fleet.
    pub fn loops_back() -> Self {
        let text = "this address leads back to one of our own hosts (mail loop)";
        Self::unsupported(Stage::Banner, Enhanced::LOOP, text)
    }

    /// Whether this is [`Response::loops_back`].
    pub fn is_loop(&self) -> bool {
        matches!(self.answer, Answer::Unsupported { enhanced: Enhanced::LOOP, .. })
    }
}

/// Names in logs and on the command line.
const NAMES: [(Stage, &str); 8] = [
    (Stage::Connect, "connect"),
    (Stage::Banner, "banner"),
    (Stage::Helo, "helo"),
    (Stage::StartTls, "starttls"),
    (Stage::Mail, "mail"),
    (Stage::Rcpt, "rcpt"),
    (Stage::Data, "data"),
    (Stage::FinalDot, "final-dot"),
];

impl fmt::Display for Stage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(NAMES.iter().find(|(stage, _)| stage == self).map_or("", |(_, name)| name))
    }
}

/// The text is not the name of a stage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the stage must be connect, banner, helo, starttls, mail, rcpt, data or final-dot")]
pub struct NoStage;

impl FromStr for Stage {
    type Err = NoStage;

    /// Parse a name in any case, or a common synonym.
    fn from_str(text: &str) -> Result<Self, NoStage> {
        let name = text.trim().to_ascii_lowercase();
        let name = match name.as_str() {
            "conn" => "connect",
            "ehlo" | "lhlo" => "helo",
            "mail from" => "mail",
            "rcpt to" => "rcpt",
            "dot" | "end of data" | "end-of-data" | "bdat" => "final-dot",
            other => other,
        };
        NAMES.iter().find(|(_, known)| *known == name).map(|(stage, _)| *stage).ok_or(NoStage)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_stage_is_read_back_from_its_name() {
        for (stage, _) in NAMES {
            assert_eq!(stage.to_string().parse(), Ok(stage));
        }
        assert_eq!("EHLO".parse(), Ok(Stage::Helo));
        assert_eq!("vrfy".parse::<Stage>(), Err(NoStage));
    }
}
