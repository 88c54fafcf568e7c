//! Composes delivery status notifications, without I/O: RFC 3464 in the multipart/report of
//! RFC 6522, and RFC 6533 where addresses are not ASCII.
//!
//! Replies, addresses, envelope IDs and messages are untrusted, so they are sanitized and truncated
//! here.

use std::fmt::Write as _;

use mail_builder::headers::content_type::ContentType;
use mail_builder::mime::{BodyPart, MimePart};
use mxfleet_base::smtp::{DsnKind, Enhanced, Envelope, Recipient, Ret, date, field, xtext};

use super::original;

/// The delivery status of one recipient in a DSN.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ReportedRecipient {
    /// The index of the recipient in the envelope.
    pub recipient: u32,
    /// The enhanced status code (RFC 3463) for the `Status` field.
    pub status: Enhanced,
    /// The name of the remote server, if one was reached.
    pub remote: Option<String>,
    /// The reply of the remote server, or a description of another error.
    pub diagnostic: String,
    /// Whether `diagnostic` is a reply of the remote server.
    pub is_reply: bool,
    /// The time of the last attempt, if there was one, in microseconds since 1970, UTC.
    pub attempted_at_us: Option<u64>,
}

/// The content of a DSN. The caller sends it with the null return path.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Report<'a> {
    /// Whether the DSN reports a failure, a delay or a successful relay.
    pub kind: DsnKind,
    /// The hostname of this host, which the DSN names as `Reporting-MTA`.
    pub host: &'a str,
    /// The queue ID of the DSN, from which its Message-ID is derived.
    pub id: &'a str,
    /// The queue ID of the original message.
    pub about: &'a str,
    /// The date of the DSN, in microseconds since 1970, UTC.
    pub now_us: u64,
    /// The time at which the message expires, which a delay warning gives as `Will-Retry-Until`.
    pub retry_until_us: Option<u64>,
    /// The envelope of the original message, which has a sender.
    pub envelope: &'a Envelope,
    /// The recipients that the DSN reports on; never empty.
    pub recipients: &'a [ReportedRecipient],
    /// Whether the DSN includes only the original header, even if RET requests the full message.
    pub headers_only: bool,
    /// The dot-stuffed text of the original message, or at least its beginning.
    pub text: &'a [u8],
    /// The full size of the original message, which may exceed the length of `text`.
    pub bytes: u64,
}

impl Report<'_> {
    /// Returns whether the DSN can only be sent to servers that offer SMTPUTF8 (RFC 6533).
    pub(crate) fn needs_smtputf8(&self) -> bool {
        let sender_is_ascii = self.envelope.mail_from.as_ref().is_none_or(|a| a.is_ascii());
        let recipients_are_ascii =
            self.recipients().all(|(_, recipient)| recipient.address.is_ascii());
        self.envelope.smtputf8 || !sender_is_ascii || !recipients_are_ascii
    }

    fn recipients(&self) -> impl Iterator<Item = (&ReportedRecipient, &Recipient)> {
        self.recipients.iter().filter_map(|reported| {
            let index = usize::try_from(reported.recipient).ok()?;
            Some((reported, self.envelope.recipients.get(index)?))
        })
    }
}

/// Composes the DSN in wire format: dot-stuffed, with CRLF, without the final dot. A result that is
/// not ASCII requires 8BITMIME.
pub(crate) fn compose(report: &Report<'_>) -> Vec<u8> {
    let utf8 = report.needs_smtputf8();
    let wants_all = !report.headers_only && report.envelope.ret == Some(Ret::Full);
    let (returned, is_whole) = match report.kind {
        DsnKind::Failed if wants_all => match original::full_message(report.text, report.bytes) {
            Some(text) => (text, true),
            None => (original::sanitized_header(report.text), false),
        },
        // RET applies to failures only (RFC 3461 section 4.3).
        _ => (original::sanitized_header(report.text), false),
    };
    let content_type = ContentType::new("multipart/report")
        .attribute("report-type", "delivery-status")
        .attribute("boundary", boundary(report.id, &returned));
    let (charset, status_type) = match utf8 {
        true => ("utf-8", "message/global-delivery-status"),
        false => ("us-ascii", "message/delivery-status"),
    };
    let returned_type = match (is_whole, utf8) {
        (true, false) => "message/rfc822",
        (true, true) => "message/global",
        (false, false) => "text/rfc822-headers",
        (false, true) => "message/global-headers",
    };
    let is_8bit = !returned.is_ascii();
    // No line of ours begins with a dot, and the returned text is dot-stuffed already.
    let parts = vec![
        part(
            ContentType::new("text/plain").attribute("charset", charset),
            explanation(report, utf8),
            utf8,
        ),
        // A string would get a charset, which this type does not have (RFC 3464 section 2.1).
        part(ContentType::new(status_type), delivery_status(report, utf8).into_bytes(), utf8),
        part(ContentType::new(returned_type), &returned[..], is_8bit),
    ];
    let mut text = header(report, utf8).into_bytes();
    // RFC 2045 section 6.4: the encoding of a multipart must cover all of its parts.
    part(content_type, parts, utf8 || is_8bit).write_part(&mut text);
    text
}

/// Returns a MIME part whose body is written unchanged.
fn part<'a>(
    content_type: ContentType<'a>,
    body: impl Into<BodyPart<'a>>,
    is_8bit: bool,
) -> MimePart<'a> {
    MimePart::new(content_type, body).transfer_encoding(if is_8bit { "8bit" } else { "7bit" })
}

/// Returns a MIME boundary that does not occur in `returned`, the text quoted in the DSN.
fn boundary(id: &str, returned: &[u8]) -> String {
    let id = id.chars().filter(char::is_ascii_alphanumeric).take(40).collect::<String>();
    let mut boundary = format!("=_report_{id}");
    while memchr::memmem::find(returned, boundary.as_bytes()).is_some() {
        boundary.push('_');
    }
    boundary
}

fn header(report: &Report<'_>, utf8: bool) -> String {
    let host = field::sanitize(report.host, utf8);
    let to = match &report.envelope.mail_from {
        Some(sender) => sender.to_string(),
        None => format!("postmaster@{host}"),
    };
    let subject = match report.kind {
        DsnKind::Failed => "Your message could not be delivered",
        DsnKind::Delayed => "Your message is delayed",
        DsnKind::Relayed => "Your message was relayed",
    };
    let from = &format!("Mail Delivery System <MAILER-DAEMON@{host}>");
    let id = &format!("{}@{host}", report.id);
    let mut out = String::new();
    field::Header { from, to: &[&to], subject, at_us: report.now_us, id, is_reply: true, utf8 }
        .write(&mut out);
    out
}

/// Returns the part of the DSN that people read.
fn explanation(report: &Report<'_>, utf8: bool) -> String {
    let host = field::sanitize(report.host, utf8);
    let mut out = format!("This is the mail relay {host}.\r\n\r\n");
    let arrived = date(report.envelope.origin.received_at_us);
    let _ = write!(out, "Your message of {arrived} ");
    match (report.kind, report.retry_until_us) {
        (DsnKind::Failed, _) => out.push_str(
            "could not be delivered to the\r\nrecipients below. It will not be tried again.\r\n",
        ),
        (DsnKind::Delayed, until) => {
            out.push_str(
                "has not yet been delivered to\r\nthe recipients below. You do not need to do \
                 anything: delivery will be retried",
            );
            let until = until.map(|until| format!("\r\nuntil {}", date(until)));
            let _ = write!(out, "{}.\r\n", until.unwrap_or_default());
        }
        (DsnKind::Relayed, _) => out.push_str(
            "was relayed to the servers\r\nof the recipients below, which send no delivery \
             reports.\r\n",
        ),
    }
    for (reported, recipient) in report.recipients() {
        out.push_str("\r\n");
        // Each recipient's line is folded like a header field, with the address as the field name.
        let mut name = format!("<{}>", field::sanitize(recipient.address.as_str(), utf8));
        if let Some(given) = &recipient.original {
            let _ = write!(name, " (expanded from <{}>)", field::sanitize(&given.mailbox(), utf8));
        }
        // The wording matches the bounces of other mail servers, because programs parse it.
        let diagnostic = match &reported.remote {
            Some(remote) if reported.is_reply => format!("{remote} said: {}", reported.diagnostic),
            _ => reported.diagnostic.clone(),
        };
        field::write(&mut out, &name, &diagnostic, utf8);
    }
    out + &format!(
        "\r\nReference for the postmaster: {}.\r\n",
        field::sanitize(report.about, false)
    )
}

/// Returns the part of the DSN that programs read (RFC 3464 section 2.1).
fn delivery_status(report: &Report<'_>, utf8: bool) -> String {
    let mut out = String::new();
    field::write(&mut out, "Reporting-MTA", &format!("dns; {}", report.host), utf8);
    if let Some(envid) = &report.envelope.envid {
        let decoded = xtext::decode(envid);
        field::write(&mut out, "Original-Envelope-Id", decoded.as_ref().unwrap_or(envid), utf8);
    }
    let arrived = date(report.envelope.origin.received_at_us);
    field::write(&mut out, "Arrival-Date", &arrived, utf8);
    for (reported, recipient) in report.recipients() {
        out.push_str("\r\n");
        write_recipient(&mut out, report, reported, recipient, utf8);
    }
    out
}

fn write_recipient(
    out: &mut String,
    report: &Report<'_>,
    reported: &ReportedRecipient,
    recipient: &Recipient,
    utf8: bool,
) {
    let mut add = |name: &str, value: &str| field::write(out, name, value, utf8);
    if let Some(original) = recipient.orcpt_to_send().as_deref().and_then(original_recipient) {
        add("Original-Recipient", &original);
    }
    let kind = if recipient.address.is_ascii() { "rfc822" } else { "utf-8" };
    add("Final-Recipient", &format!("{kind}; {}", recipient.address));
    add(
        "Action",
        match report.kind {
            DsnKind::Failed => "failed",
            DsnKind::Delayed => "delayed",
            DsnKind::Relayed => "relayed",
        },
    );
    add("Status", &reported.status.to_string());
    if let Some(remote) = &reported.remote {
        add("Remote-MTA", &format!("dns; {remote}"));
    }
    let kind = if reported.is_reply { "smtp" } else { "x-mxfleet" };
    add("Diagnostic-Code", &format!("{kind}; {}", reported.diagnostic));
    if let Some(at) = reported.attempted_at_us {
        add("Last-Attempt-Date", &date(at));
    }
    if let (DsnKind::Delayed, Some(until)) = (report.kind, report.retry_until_us) {
        add("Will-Retry-Until", &date(until));
    }
}

/// Formats an ORCPT parameter as `type; address`, decoded if that gives printable text. Returns
/// `None` if the parameter is malformed.
fn original_recipient(orcpt: &str) -> Option<String> {
    let (kind, address) = orcpt.split_once(';')?;
    let is_atom = |c: char| c.is_ascii_alphanumeric() || c == '-';
    if kind.is_empty() || !kind.chars().all(is_atom) || address.is_empty() {
        return None;
    }
    let address = xtext::decode(address).unwrap_or_else(|| address.to_owned());
    Some(format!("{kind}; {address}"))
}

#[cfg(test)]
mod tests;
