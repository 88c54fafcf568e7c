//! What authentication and filters have found out about a message, as the column `authentication`
//! stores it: the header fields that the relay has added, and lines for what is not in the header.

use mxfleet_base::smtp::Envelope;
use mxfleet_base::smtp::spam::SPAM_FLAG;

// These names contain a space, so that no header field of a filter can be taken for them.
const SCORE: &str = "Spam score: ";
const NOTE: &str = "Filter note: ";

/// The decoded findings about one message.
pub(super) struct Findings {
    /// The value of the `Authentication-Results` field.
    pub(super) authentication: Option<String>,
    /// The values of the `X-Spam-Status` fields, and the notes of the filters.
    pub(super) remarks: Vec<String>,
    pub(super) score: Option<f64>,
    pub(super) is_spam: bool,
}

pub(super) fn encode(envelope: &Envelope) -> String {
    let mut text = envelope.added_fields();
    text.extend(envelope.spam_score.map(|score| format!("{SCORE}{score:.1}\r\n")));
    text.extend(envelope.filter_notes.iter().map(|note| format!("{NOTE}{note}\r\n")));
    text
}

pub(super) fn decode(column: Option<String>) -> Findings {
    let text = column.unwrap_or_default().replace("\r\n\t", " ").replace("\r\n ", " ");
    let values = |name| text.lines().filter_map(move |line| line.strip_prefix(name));
    Findings {
        authentication: values("Authentication-Results: ").next().map(str::to_owned),
        remarks: values("X-Spam-Status: ").chain(values(NOTE)).map(str::to_owned).collect(),
        score: values(SCORE).find_map(|score| score.parse().ok()),
        is_spam: text.contains(SPAM_FLAG),
    }
}
