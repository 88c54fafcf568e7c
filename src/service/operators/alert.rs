//! Builds the alert about a message to `trouble@`: a JSON object for the webhook. The alert is
//! queued as the one-line text of a generated message. This module does no I/O.

use mxfleet_base::smtp::is_unprintable;
use serde::{Deserialize, Serialize};

use super::Mail;

/// The most bytes that are read from a queued alert. The result of [`Alert::line`] is always
/// shorter.
pub(crate) const BYTES_MAX: usize = 512 * 1024;
/// The maximum length of the subject in an alert. A longer subject is truncated.
const SUBJECT_BYTES_MAX: usize = 500;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Alert {
    /// The queue ID of the alert. It stays the same if the alert is repeated because the response
    /// was lost.
    pub id: String,
    /// The recipient of the message.
    pub to: String,
    /// The author; empty unless the From field has one address.
    pub from: String,
    /// Whether SPF or DKIM confirms the author.
    pub authenticated: bool,
    pub subject: String,
    /// The first KiB of the message's text.
    pub text: String,
    pub queue_id: String,
    /// The name of the host that received the message.
    pub node: String,
    /// When the message arrived, in RFC 3339 format and UTC.
    pub time: String,
    pub diagnostics: String,
}

impl Alert {
    /// Returns the alert with the author, subject and text of `mail` filled in.
    #[must_use]
    pub(crate) fn with_mail(self, mail: &Mail) -> Self {
        let subject = &mail.subject[..mail.subject.floor_char_boundary(SUBJECT_BYTES_MAX)];
        Self {
            from: mail.author.as_ref().map(ToString::to_string).unwrap_or_default(),
            subject: clean(subject),
            text: clean(&mail.excerpt),
            ..self
        }
    }

    /// Serializes the alert for the queue, as one line of JSON.
    pub(crate) fn line(&self) -> String {
        // Strings can always be serialized, and JSON escapes newlines.
        format!("{}\r\n", serde_json::to_string(self).unwrap_or_default())
    }
}

/// Returns `text` without control characters other than newlines.
fn clean(text: &str) -> String {
    text.chars().filter(|c| *c == '\n' || !is_unprintable(*c)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_alert_is_one_line_of_limited_size() {
        let mail = Mail {
            author: mxfleet_base::smtp::Address::parse("jane@acme.test", false).ok(),
            subject: format!("Störung\r\n\x1b[2J{}", "x".repeat(100_000)),
            excerpt: "mail is\r\nstuck \u{7}".to_owned(),
            ..Mail::default()
        };
        let alert = Alert {
            id: "P1".into(),
            to: "trouble@relay.test".into(),
            from: String::new(),
            authenticated: true,
            subject: String::new(),
            text: String::new(),
            queue_id: "Q1".into(),
            node: "mx1".into(),
            time: "2025-11-24T16:00:01Z".into(),
            diagnostics: "ü".repeat(24 * 1024),
        };
        let alert = alert.with_mail(&mail);
        let line = alert.line();
        assert!(line.starts_with('{') && line.ends_with("}\r\n") && line.len() < BYTES_MAX);
        assert_eq!(line.trim_end().lines().count(), 1);
        let read: Alert = serde_json::from_str(&line).unwrap();
        assert_eq!(read, alert);
        assert_eq!((&*read.from, &*read.text), ("jane@acme.test", "mail is\nstuck "));
        assert!(read.subject.starts_with("Störung\n[2Jx") && read.subject.len() <= 500);
    }
}
