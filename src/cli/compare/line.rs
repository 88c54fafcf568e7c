//! Parses a line of Postfix's log. This module does no I/O.
//!
//! Timestamps differ between loggers and are ignored. The first `: ` in a line ends the name of the
//! program, or the queue ID if the logger has left that name out.

use std::net::IpAddr;

/// The maximum length of a Postfix queue ID. Even long queue IDs have only about 16 characters.
const ID_BYTES_MAX: usize = 32;

/// A parsed line of Postfix's log about one message.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Line<'a> {
    /// The host that wrote the line, or an empty string if the log does not name it.
    pub(super) host: &'a str,
    pub(super) id: &'a str,
    pub(super) event: Event<'a>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Event<'a> {
    /// The message arrived by SMTP from a client with this name and address.
    Received(&'a str, Option<IpAddr>),
    /// A content filter returned the message, and passed on the name and address of its original
    /// client (XFORWARD).
    Forwarded(&'a str, Option<IpAddr>),
    /// A client submitted the message after SASL authentication.
    Submitted,
    /// A local program, which may be a content filter, submitted the message.
    PickedUp,
    /// The line gives the envelope sender and the size of the message.
    Sender(&'a str, Option<u64>),
    Sent(Sent<'a>),
}

/// A successful delivery to one recipient, from a `status=sent` log line.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Sent<'a> {
    /// The recipient at the next hop.
    pub(super) to: &'a str,
    /// The recipient as the client gave it, before Postfix rewrote it.
    pub(super) original: &'a str,
    /// The next hop as `name[address]:port`, or the name of a transport.
    pub(super) relay: &'a str,
    /// The program that logged the delivery, such as `postfix/relay/smtp`; may be empty.
    pub(super) program: &'a str,
    /// The queue ID that the next hop has replied with.
    pub(super) next_id: Option<&'a str>,
}

/// Returns whether a line looks like it is from Postfix, even if [`parse`] ignores the line.
pub(super) fn is_postfix_line(line: &str) -> bool {
    line.contains("postfix") || line.contains("NOQUEUE: ")
}

pub(super) fn parse(line: &str) -> Option<Line<'_>> {
    let (head, rest) = line.split_once(": ")?;
    let mut words = head.rsplit(' ');
    let last = words.next()?;
    let (host, program, id, text) = match rest.split_once(": ").filter(|(id, _)| is_queue_id(id)) {
        Some((id, text)) => (words.next().unwrap_or_default(), last, id, text),
        None => ("", "", Some(last).filter(|id| is_queue_id(id))?, rest),
    };
    let program = program.split('[').next()?;
    let event = if let Some(rest) = text.strip_prefix("to=<") {
        Event::Sent(parse_delivery(rest, program)?)
    } else if let Some(rest) = text.strip_prefix("from=<") {
        let (sender, rest) = rest.split_once(">, ")?;
        let size = rest.strip_prefix("size=").and_then(|rest| rest.split(',').next()?.parse().ok());
        Event::Sender(sender, size)
    } else if let Some(rest) = text.strip_prefix("client=") {
        parse_client(rest)?
    } else {
        text.starts_with("uid=").then_some(Event::PickedUp)?
    };
    Some(Line { host, id, event })
}

fn is_queue_id(text: &str) -> bool {
    text.len() <= ID_BYTES_MAX
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric())
        && !text.bytes().all(|byte| byte.is_ascii_lowercase())
}

/// Parses the rest of a `client=` line. For mail from a content filter, `orig_client` names the
/// real external client.
fn parse_client(text: &str) -> Option<Event<'_>> {
    if text.contains(", sasl_username=") {
        return Some(Event::Submitted);
    }
    let original = text.split_once(", orig_client=").map(|(_, original)| original);
    let (name, rest) = original.unwrap_or(text).split_once('[')?;
    let event = if original.is_some() { Event::Forwarded } else { Event::Received };
    Some(event(name, rest.split_once(']')?.0.parse().ok()))
}

fn parse_delivery<'a>(text: &'a str, program: &'a str) -> Option<Sent<'a>> {
    let (recipients, rest) = text.split_once(">, relay=")?;
    let (relay, rest) = rest.split_once(", ")?;
    let reply = rest.split_once("status=")?.1.strip_prefix("sent")?;
    let (to, original) = recipients.split_once(">, orig_to=<").unwrap_or((recipients, recipients));
    let next_id = reply.rsplit_once("queued as ").map(|(_, id)| id.trim_end_matches(')'));
    // Postfix's discard service logs `status=sent` with `relay=none`, which is not a delivery.
    (relay != "none").then_some(Sent { to, original, relay, program, next_id })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_prefix_of_each_logger_is_understood() {
        let text = "to=<a@b.test>, orig_to=<c@d.test>, relay=b.test[192.0.2.1]:25, conn_use=2, \
                    delay=1, dsn=2.0.0, status=sent (250 2.0.0 Ok: queued as 77AB31)";
        for (prefix, id, host) in [
            ("Dec  6 10:00:00 old1 postfix/smtp[12]: ", "3F2A1C0", "old1"),
            ("2026-12-06T10:00:00.1+01:00 old1 in/relay/smtp[12]: ", "4Y2kLm3n4Pz9sTq", "old1"),
            ("Dec 06 10:00:00 old1 postfix-2/smtp: ", "3F2A1C0", "old1"),
            ("<22>1 2026-12-06T10:00:00Z old1 postfix/smtp 12 - - ", "3F2A1C0", ""),
            ("", "3F2A1C0", ""),
        ] {
            let line = format!("{prefix}{id}: {text}");
            let found = parse(&line).unwrap();
            let Event::Sent(sent) = found.event else { panic!("{line}") };
            assert_eq!((found.host, found.id, sent.next_id), (host, id, Some("77AB31")));
            assert_eq!((sent.to, sent.original), ("a@b.test", "c@d.test"));
        }
    }

    #[test]
    fn only_deliveries_count() {
        for text in [
            "3F2A1C0: to=<a@b.test>, relay=b[::1]:25, status=deferred (x status=sent)",
            "3F2A1C0: to=<a@b.test>, relay=b[::1]:25, status=deliverable (250 Ok)",
            "3F2A1C0: to=<a@b.test>, relay=none, delay=0, status=sent (discarded)",
            "NOQUEUE: reject: RCPT from a[::1]: 550 3F2A1C0: to=<a@b.test>, relay=b, status=sent",
            "warning: removed",
        ] {
            assert_eq!(parse(&format!("Dec 6 10:00:00 old1 postfix/smtp[1]: {text}")), None);
        }
    }
}
