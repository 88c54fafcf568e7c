//! Describes the history of a message in plain sentences, which support staff can read to a
//! customer.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use mxfleet_base::smtp::{Cause, DsnKind, FailureKind, Stage};
use mxfleet_base::telemetry::delivery_log::Encryption;
use mxfleet_reports::trace::{MessageHistory, Notification, PastAttempt, TraceStatus};
use mxfleet_util::duration::round_duration;

use super::super::protocol::OnHost;
pub use super::gaps::format_time_us;
use super::{FleetTrace, KnownMessage, NextAttempt};

/// The history of a message in plain sentences.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MessageNarrative {
    /// The sentences that describe how the message was accepted.
    pub message: Vec<String>,
    /// Each recipient's address, with what has happened for that recipient and what happens next.
    pub recipients: Vec<(String, Vec<Event>)>,
}

/// Something that happened to a message for one recipient, or that happens next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// The outcome, if the event is a delivery attempt.
    pub outcome: Option<TraceStatus>,
    /// When the event happened, or `None` for a remark or a future step.
    pub times: Option<Occurrences>,
    /// The sentence that describes the event, without the time.
    pub what: String,
    /// The reply of a server, or why there was none. It completes the sentence, after a colon.
    pub reply: Option<String>,
}

/// The first and last time of a possibly repeated event, in microseconds since 1970, UTC.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Occurrences {
    pub first_us: u64,
    pub last_us: u64,
    /// How many times the event happened; at least 1.
    pub count: u64,
}

impl Event {
    fn remark(what: impl Into<String>) -> Self {
        Self { outcome: None, times: None, what: what.into(), reply: None }
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.times {
            None => {}
            Some(Occurrences { first_us, count: 1, .. }) => {
                write!(f, "On {}, ", format_time_us(first_us))?
            }
            Some(Occurrences { first_us, last_us, count }) => {
                write!(
                    f,
                    "{count} times from {} to {}, ",
                    format_time_us(first_us),
                    format_time_us(last_us)
                )?;
            }
        }
        f.write_str(&self.what)?;
        self.reply.iter().try_for_each(|reply| write!(f, ": {reply}"))
    }
}

impl MessageNarrative {
    /// Builds the description of a message from the histories that the hosts returned in `found`.
    pub fn new(found: &FleetTrace) -> Self {
        let hosts = found.histories.as_slice();
        let Some(first) = hosts.first() else { return Self::default() };
        let mut recipients: BTreeMap<&str, Vec<Event>> = BTreeMap::new();
        for OnHost { host, row } in hosts {
            for recipient in &row.history.recipients {
                let is_new =
                    |one: &&PastAttempt| !is_duplicate_result(hosts, &recipient.address, one);
                let attempts = recipient.attempts.iter().filter(is_new);
                let attempts = attempts.map(|one| describe_attempt(host, one));

                let notifications =
                    recipient.notifications.iter().filter_map(describe_notification);
                let events = recipients.entry(&recipient.address).or_default();
                let alias = |to| {
                    Event::remark(format!("It was sent to {to}, which is in an alias domain."))
                };
                events.extend(
                    recipient.orig_to.iter().map(alias).chain(attempts).chain(notifications),
                );
            }
        }
        let recipients = recipients.into_iter().map(|(address, mut events)| {
            events.sort_by_key(|event| event.times.map(|times| times.first_us));
            events.dedup(); // several hosts may know the result of another one

            let next = hosts.iter().find_map(|OnHost { host, row }| {
                let next = row.next.iter().find(|next| next.address == address)?;
                let risk = if next.lacks_copy { " No other host has a copy of it." } else { "" };
                Some(Event::remark(describe_next_step(host, next) + risk))
            });
            let mut states = hosts.iter().flat_map(|host| &host.row.history.recipients);
            let is_final = states.any(|one| one.address == address && one.status.is_final());
            // Report an unrecorded result only if all hosts answered, because a silent host may
            // still have the message in its queue.
            if !is_final && next.is_none() && found.is_complete {
                events.push(Event::remark(
                    "It has left the queue, but the result was not recorded: the host stopped at \
                     that moment, its disk went back in time, or its trace was full.",
                ));
            }
            events.extend(next);
            (address.to_owned(), events)
        });
        Self {
            message: describe_acceptance(
                first.row.accepted_by.as_ref().unwrap_or(&first.host),
                &first.row.history,
            ),
            recipients: recipients.collect(),
        }
    }
}

/// Returns whether `result` was learned from another host whose own record of the attempt is also
/// in `hosts`.
fn is_duplicate_result(
    hosts: &[OnHost<KnownMessage>],
    address: &str,
    result: &PastAttempt,
) -> bool {
    let recipients = hosts.iter().flat_map(|host| &host.row.history.recipients);
    let mut attempts =
        recipients.filter(|one| one.address == address).flat_map(|one| &one.attempts);
    let is_final = result.status.is_final();
    result.count == 0 && attempts.any(|one| one.count > 0 && one.status.is_final() == is_final)
}

fn describe_acceptance(host: &str, message: &MessageHistory) -> Vec<String> {
    let from = match message.from.as_str() {
        "" => "without a sender (such as a bounce)".to_owned(),
        from => format!("from {from}"),
    };
    let size = message.bytes.map_or(String::new(), |bytes| format!(", {bytes} bytes"));
    let (at, id) = (format_time_us(message.at_us), &message.id);
    let verb = if message.is_rejected() { "received" } else { "accepted" };
    let mut text = vec![format!("On {at}, {host} {verb} message {id} {from}{size}.")];
    if let Some(client) = message.client {
        // Nobody has verified this name, unlike the one that Postfix logs.
        let name = message.helo.iter().map(|name| format!(", which called itself {name}"));
        let name: String = name.collect();
        let how = match &message.tls {
            Some(version) => format!("encrypted with {version}"),
            None => "without encryption".to_owned(),
        };
        text.push(format!("It was sent by {client}{name}, {how}."));
    }
    if let Some(author) = &message.author {
        text.push(format!("Its From field is {author}."));
    }
    if let Some(message_id) = &message.message_id {
        text.push(format!("Its Message-ID is {message_id}."));
    }
    if let Some(field) = &message.authentication {
        let results = field.split_once(';').map_or("", |(_, results)| results);
        let results: Vec<&str> = results.split_whitespace().collect();
        text.push(format!("Its authentication results are: {}.", results.join(" ")));
    }
    if let Some(score) = message.score {
        text.push(format!("Its spam score is {score:.1}."));
    }
    if !message.filters.is_empty() {
        text.push(format!("Filters reported: {}.", message.filters.join("; ")));
    }
    text
}

fn describe_attempt(host: &str, attempt: &PastAttempt) -> Event {
    let PastAttempt { first_us, last_us, count, status, server, reply, failure, .. } = attempt;
    let reply = format!("{reply}{}", failure.map_or("", in_reply_to));
    let server = server.as_deref();
    let host = if *count == 0 { "another host" } else { host };
    let how = attempt.encryption.as_ref().map(describe_encryption).unwrap_or_default();
    let at = server.map_or(String::new(), |server| format!(" at {server}{how}"));
    let times = Occurrences { first_us: *first_us, last_us: *last_us, count: (*count).max(1) };
    let event = |what| Event { outcome: Some(*status), times: Some(times), what, reply: None };
    let what = match status {
        TraceStatus::Delivered => {
            let own = if *count == 0 { "the next server" } else { "this fleet" };
            format!("{host} delivered it to {}{how}, which replied", server.unwrap_or(own))
        }
        // An entry without a server is a takeover, a mark as a possible duplicate, or a failed
        // lookup.
        TraceStatus::Deferred | TraceStatus::Queued if server.is_none() => {
            return event(format!("{host} kept it in the queue: {reply}"));
        }
        TraceStatus::Deferred | TraceStatus::Queued => {
            format!("{host} could not deliver it{at} yet")
        }
        TraceStatus::Bounced => format!("delivery failed{at}, and the sender gets a bounce"),
        TraceStatus::Failed => format!("delivery failed{at}, and the sender was not notified"),
        TraceStatus::Removed | TraceStatus::Requeued => return event(format!("it was {reply}.")),
        TraceStatus::Rejected | TraceStatus::Unknown => "it was rejected".to_owned(),
    };
    Event { reply: Some(reply), ..event(what) }
}

/// Returns a suffix for the name of a server that says how the connection to it was encrypted.
fn describe_encryption(encryption: &Encryption) -> String {
    match (&encryption.tls, &encryption.verified_as) {
        (None, _) => " (without encryption)".to_owned(),
        (Some(version), None) => format!(" (encrypted with {version}, certificate not verified)"),
        (Some(version), Some(name)) => {
            format!(" (encrypted with {version}, certificate verified for {name})")
        }
    }
}

/// Returns a suffix that names the SMTP command to which the server replied. The suffix is empty
/// for failures other than replies, whose text already names the stage.
fn in_reply_to(failure: FailureKind) -> &'static str {
    match failure.stage {
        _ if failure.cause != Cause::Reply => "",
        Stage::Queue | Stage::Connect => "",
        Stage::Banner => " (as its greeting)",
        Stage::Helo => " (in reply to EHLO)",
        Stage::StartTls => " (in reply to STARTTLS)",
        Stage::Mail => " (in reply to MAIL)",
        Stage::Rcpt => " (in reply to RCPT)",
        Stage::Data => " (in reply to DATA)",
        Stage::FinalDot => " (in reply to the final dot)",
    }
}

/// Describes a DSN to the sender. Returns `None` if no DSN was sent, because the last reply already
/// gives the reason.
fn describe_notification(notification: &Notification) -> Option<Event> {
    let Notification { at_us, kind, dsn, .. } = notification;
    let what = match kind {
        DsnKind::Failed => "the failure",
        DsnKind::Delayed => "the delay",
        DsnKind::Relayed => "the delivery",
    };
    let what = format!("the sender was notified of {what} (message {}).", dsn.as_ref()?);
    let times = Occurrences { first_us: *at_us, last_us: *at_us, count: 1 };
    Some(Event { times: Some(times), ..Event::remark(what) })
}

fn describe_next_step(host: &str, next: &NextAttempt) -> String {
    match next {
        NextAttempt { is_poison: true, .. } => {
            let why = "a node ended three times while processing it";
            format!("It is held as a poison message: {why}. An operator has to examine it.")
        }
        NextAttempt { is_held: true, .. } => {
            "An operator holds it. It is delivered when the operator releases it.".to_owned()
        }
        NextAttempt { seconds: Some(seconds), .. } => {
            match round_duration(Duration::from_secs(*seconds)) {
                Some(time) => format!("Next, {host} tries again in {time}."),
                None => format!("Next, {host} tries again within a minute."),
            }
        }
        NextAttempt { .. } => {
            format!("Next, {host} delivers it as soon as the server accepts a connection.")
        }
    }
}

#[cfg(test)]
mod tests {
    use mxfleet_reports::trace::RecipientHistory;

    use super::*;

    /// 2026-11-24T10:00:00Z.
    const START_US: u64 = 1_795_514_400_000_000;

    fn attempt(minute: u64, count: u64, status: TraceStatus, reply: &str) -> PastAttempt {
        let first_us = START_US + minute * 60_000_000;
        PastAttempt {
            first_us,
            last_us: first_us + (count - 1) * 60_000_000,
            count,
            status,
            server: Some("mail.acme.test[192.0.2.7]:25".to_owned()),
            reply: reply.to_owned(),
            possible_duplicate: None,
            failure: None,
            encryption: None,
        }
    }

    fn message(attempts: Vec<PastAttempt>) -> MessageHistory {
        let (address, status) = ("info@acme.test".to_owned(), TraceStatus::Deferred);
        let notifications = attempts.iter().take(1).map(|attempt| Notification {
            at_us: attempt.last_us + 1_000_000,
            kind: DsnKind::Delayed,
            suppressed: None,
            dsn: Some("0dcS3dZg2R002".to_owned()),
            reply: attempt.reply.clone(),
        });
        let notifications = notifications.filter(|_| attempts.len() > 1).collect();
        MessageHistory {
            id: "0dcS3dZg2R001".to_owned(),
            at_us: START_US,
            from: "carol@partner.test".to_owned(),
            author: Some("Carol <carol@partner.test>".to_owned()),
            client: "192.0.2.9".parse().ok(),
            helo: Some("mail.partner.test".to_owned()),
            tls: Some("TLSv1.3".to_owned()),
            bytes: Some(4096),
            message_id: Some("<1@partner.test>".to_owned()),
            authentication: None,
            filters: vec!["Yes, score=7.5, Rspamd".to_owned()],
            score: Some(7.5),
            recipients: vec![RecipientHistory {
                owner: None,
                address,
                orig_to: None,
                wildcard: None,
                status,
                attempts,
                notifications,
            }],
        }
    }

    #[test]
    fn a_history_can_be_read_to_a_caller() {
        let next = NextAttempt {
            address: "info@acme.test".to_owned(),
            is_held: false,
            is_poison: false,
            lacks_copy: false,
            seconds: Some(720),
        };
        let one = OnHost {
            host: "mx1".to_owned(),
            row: KnownMessage {
                history: message(vec![
                    attempt(0, 3, TraceStatus::Deferred, "451 later"),
                    attempt(4, 1, TraceStatus::Deferred, "450 busy"),
                ]),
                accepted_by: None,
                next: vec![],
            },
        };
        let two = OnHost {
            host: "mx2".to_owned(),
            row: KnownMessage {
                history: message(vec![attempt(9, 1, TraceStatus::Deferred, "452 full")]),
                accepted_by: None,
                next: vec![next],
            },
        };
        let histories = vec![one, two];
        let story = MessageNarrative::new(&FleetTrace { histories, ..FleetTrace::default() });
        assert_eq!(
            story.message,
            [
                "On 2026-11-24 10:00:00 UTC, mx1 accepted message 0dcS3dZg2R001 from \
                 carol@partner.test, 4096 bytes.",
                "It was sent by 192.0.2.9, which called itself mail.partner.test, encrypted with TLSv1.3.",
                "Its From field is Carol <carol@partner.test>.",
                "Its Message-ID is <1@partner.test>.",
                "Its spam score is 7.5.",
                "Filters reported: Yes, score=7.5, Rspamd.",
            ]
        );
        let [(address, events)] = &story.recipients[..] else { panic!("{story:?}") };
        assert_eq!(address, "info@acme.test");
        assert_eq!(
            events.iter().map(Event::to_string).collect::<Vec<_>>(),
            [
                "3 times from 2026-11-24 10:00:00 UTC to 2026-11-24 10:02:00 UTC, mx1 could not \
                 deliver it at mail.acme.test[192.0.2.7]:25 yet: 451 later",
                "On 2026-11-24 10:02:01 UTC, the sender was notified of the delay (message \
                 0dcS3dZg2R002).",
                "On 2026-11-24 10:04:00 UTC, mx1 could not deliver it at \
                 mail.acme.test[192.0.2.7]:25 yet: 450 busy",
                "On 2026-11-24 10:09:00 UTC, mx2 could not deliver it at \
                 mail.acme.test[192.0.2.7]:25 yet: 452 full",
                "Next, mx2 tries again in 12 minutes.",
            ]
        );
    }

    #[test]
    fn the_result_of_a_lost_host_is_known_to_others() {
        let on_host = |host: &str, count| {
            let earlier = PastAttempt { count, ..attempt(0, 1, TraceStatus::Delivered, "250 ok") };
            let mut history = message(vec![PastAttempt { server: None, ..earlier }]);
            history.recipients[0].status = TraceStatus::Delivered;
            let accepted_by = Some("mx2".to_owned());
            OnHost {
                host: host.to_owned(),
                row: KnownMessage { history, accepted_by, next: vec![] },
            }
        };
        let events = |histories| {
            let is_complete = true;
            let story = MessageNarrative::new(&FleetTrace {
                histories,
                is_complete,
                ..FleetTrace::default()
            });
            assert!(story.message[0].contains("UTC, mx2 accepted message"), "{story:?}");
            story.recipients[0].1.iter().map(Event::to_string).collect::<Vec<_>>()
        };
        let known = "On 2026-11-24 10:00:00 UTC, another host delivered it to the next server, \
                     which replied: 250 ok";
        assert_eq!(events(vec![on_host("mx1", 0), on_host("mx3", 0)]), [known]);
        let [event] = &events(vec![on_host("mx1", 0), on_host("mx2", 1)])[..] else { panic!() };
        assert!(event.contains("mx2 delivered it"), "{event}");
    }
}
