//! Buffers recent events for following the trace live, but only while somebody is following.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use mxfleet_base::smtp::{Envelope, Recipient};
use mxfleet_base::system::clock::wall_us;
use mxfleet_base::telemetry::delivery_log::{Acceptance, Attempt, Rejection};
use mxfleet_cluster::OwnerId;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::record::{Filter, Outcome, TraceRow, truncate_reply};
use super::value;

/// The maximum number of buffered events. If older events are dropped, `Events::missed` shows it.
const EVENTS_MAX: usize = 5000;
/// The approximate size limit of one response. Other hosts refuse more than 2 MiB.
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// How long events are still buffered after the last poll.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);

/// The live events since the previous poll.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Events {
    /// The events, oldest first. Each row has the time of its event, not of the message's
    /// acceptance.
    pub rows: Vec<TraceRow>,
    /// The cursor for the next poll. It is a time, because a counter would reveal how much mail
    /// other customers get.
    pub next: u64,
    /// Nonzero if events were dropped from the buffer before this poll.
    pub missed: u64,
}

/// The buffer of this host's recent events, for following the trace live.
#[derive(Default)]
pub(super) struct LiveFeed {
    is_followed: AtomicBool,
    kept: Mutex<EventBuffer>,
}

#[derive(Default)]
struct EventBuffer {
    /// The events with their timestamps, which are microseconds since 1970, made strictly
    /// increasing.
    events: VecDeque<(u64, Event)>,
    /// The latest timestamp that was given to an event or returned as a cursor.
    stamp: u64,
    /// The timestamp of the last event that was dropped from the full buffer.
    dropped: u64,
    asked: Option<Instant>,
}

struct Event {
    row: TraceRow,
    /// The customer who may see the event.
    owner: Option<OwnerId>,
    /// The address in the From field, normalized by `stored_address`.
    author: Option<String>,
    message_id: Option<String>,
}

impl LiveFeed {
    pub(super) fn accepted(&self, acceptance: &Acceptance<'_>) {
        if self.is_followed.load(Ordering::Relaxed) {
            let recipients = acceptance.envelope.recipients.iter();
            let events =
                recipients.map(|to| event(acceptance.id, acceptance.envelope, to, Outcome::Queued));
            self.keep(events);
        }
    }

    pub(super) fn attempted(&self, attempt: &Attempt<'_>) {
        if self.is_followed.load(Ordering::Relaxed)
            && let Some(to) = attempt.envelope.recipients.get(attempt.recipient as usize)
        {
            let event = event(attempt.id, attempt.envelope, to, attempt.status.into());
            let reply = Some(truncate_reply(attempt.reply).to_owned());
            let row = TraceRow {
                reply,
                possible_duplicate: attempt.duplicate,
                server: attempt.relay.map(str::to_owned),
                ..event.row
            };
            self.keep(std::iter::once(Event { row, ..event }));
        }
    }

    pub(super) fn rejected(&self, rejection: &Rejection<'_>) {
        let Some((from, to)) = rejection.addresses else { return };
        if self.is_followed.load(Ordering::Relaxed) {
            let reply = Some(truncate_reply(rejection.reply).to_owned());
            let row = row(from, to, Outcome::Rejected, Some(rejection.client));
            let row = TraceRow { reply, ..row };
            let owner = rejection.domain.map(|(_, owner)| owner);
            self.keep(std::iter::once(Event { row, owner, author: None, message_id: None }));
        }
    }

    fn keep(&self, events: impl Iterator<Item = Event>) {
        let mut kept = self.kept.lock();
        if kept.asked.is_none_or(|asked| asked.elapsed() > IDLE_TIMEOUT) {
            self.is_followed.store(false, Ordering::Relaxed);
            kept.events.clear();
            kept.dropped = 0;
            return;
        }
        for event in events.take(EVENTS_MAX) {
            if kept.events.len() == EVENTS_MAX {
                kept.dropped = kept.events.pop_front().map_or(0, |(stamp, _)| stamp);
            }
            let stamp = event.row.at_us.max(kept.stamp + 1);
            kept.stamp = stamp;
            kept.events.push_back((stamp, event));
        }
    }

    /// Returns the matching events after the cursor `after`; `None` starts now. Mail waits for the
    /// lock meanwhile, so the texts of the filter must be short.
    pub(super) fn since(&self, filter: &Filter, after: Option<u64>) -> Events {
        let wanted = PreparedFilter::new(filter);
        let mut kept = self.kept.lock();
        kept.asked = Some(Instant::now());
        self.is_followed.store(true, Ordering::Relaxed);
        kept.stamp = kept.stamp.max(wall_us());
        let mut events = Events { next: kept.stamp, ..Events::default() };
        let Some(after) = after else {
            if filter.owner.is_some() {
                // A customer's cursor starts at its own last event, so that repeated calls return
                // the same value.
                let last = kept.events.iter().rev().find(|(_, event)| wanted.matches(event));
                events.next = last.map_or(0, |(stamp, _)| *stamp);
            }
            return events;
        };
        events.missed = u64::from((1..kept.dropped).contains(&after));
        let skipped = kept.events.partition_point(|(stamp, _)| *stamp <= after);
        let mut bytes = 0;
        for (stamp, event) in kept.events.range(skipped..).filter(|(_, new)| wanted.matches(new)) {
            if events.rows.len() >= filter.limit || bytes >= RESPONSE_BYTES_MAX {
                events.next = stamp - 1;
                break;
            }
            bytes += event.row.encoded_bytes_max();
            events.rows.push(event.row.clone());
        }
        events
    }
}

fn event(id: &str, envelope: &Envelope, to: &Recipient, status: Outcome) -> Event {
    let from = envelope.mail_from.as_ref().map_or("", |from| from.as_str());
    let orig_to = to.original.as_ref().map(|to| value::stored_address(to.as_str()).into_owned());
    let row = row(from, to.address.as_str(), status, envelope.origin.ip);
    let row = TraceRow { id: Some(id.to_owned()), orig_to, ..row };
    let field = envelope.origin.from.as_deref().unwrap_or_default();
    let author =
        value::split_from_field(field).1.map(|author| value::stored_address(author).into_owned());
    Event {
        row,
        owner: to.owner.filter(|_| !envelope.is_generated()),
        author,
        message_id: envelope.origin.message_id.clone(),
    }
}

fn row(from: &str, to: &str, status: Outcome, client: Option<IpAddr>) -> TraceRow {
    let at_us = wall_us();
    TraceRow {
        at_us,
        id: None,
        from: value::stored_address(from).into_owned(),
        to: Some(value::stored_address(to).into_owned()),
        orig_to: None,
        status,
        updated_us: Some(at_us),
        server: None,
        reply: None,
        client,
        count: 1,
        notifications: Vec::new(),
        is_queued: false,
        is_held: false,
        size: None,
        possible_duplicate: None,
    }
}

/// A filter whose texts are normalized once, to be compared with many events.
struct PreparedFilter<'a> {
    filter: &'a Filter,
    from: Option<[String; 2]>,
    to: Option<[String; 2]>,
    message_id: Option<&'a str>,
}

impl<'a> PreparedFilter<'a> {
    fn new(filter: &'a Filter) -> Self {
        // A search text may be part of a local part or of a domain, which are normalized
        // differently.
        let forms = |text: &String| {
            [value::stored_address(text), value::stored_domain(text)].map(Cow::into_owned)
        };
        let message_id = filter.message_id.as_deref().map(value::message_id);
        Self {
            filter,
            from: filter.from.as_ref().map(forms),
            to: filter.to.as_ref().map(forms),
            message_id,
        }
    }

    fn matches(&self, event: &Event) -> bool {
        let Event { row, owner, author, message_id } = event;
        let to = row.to.as_deref().unwrap_or_default();
        let is_to = |forms: &[String; 2]| {
            is_match(forms, to) || row.orig_to.as_ref().is_some_and(|to| is_match(forms, to))
        };
        let is_from = |forms: &[String; 2]| {
            is_match(forms, &row.from)
                || author.as_ref().is_some_and(|author| is_match(forms, author))
        };
        let message_id = message_id.as_deref().map(value::message_id);
        let Filter { client, status, .. } = self.filter;
        (self.filter.owner.is_none() || self.filter.owner == *owner)
            && (status.is_empty() || status.contains(&row.status))
            && client.is_none_or(|client| row.client == Some(client))
            && self.to.as_ref().is_none_or(is_to)
            && self.from.as_ref().is_none_or(is_from)
            && (self.message_id.is_none() || self.message_id == message_id)
    }
}

/// Returns whether `address` contains either form of a search text. An empty text matches only the
/// null sender.
fn is_match(forms: &[String; 2], address: &str) -> bool {
    forms.iter().any(|text| match text.as_str() {
        "" => address.is_empty(),
        text => address.contains(text),
    })
}

#[cfg(test)]
mod tests {
    use mxfleet_base::smtp::RejectionKind;

    use super::*;

    fn reject(live: &LiveFeed, to: &str) {
        live.rejected(&Rejection {
            domain: OwnerId::new(to.ends_with("@acme.test").into()).map(|id| ("acme.test", id)),
            id: None,
            client: [192, 0, 2, 9].into(),
            helo: None,
            tls: false,
            kind: RejectionKind { name: "blacklist", command: "RCPT", is_error: false },
            addresses: Some(("carol@partner.test", to)),
            reply: "550 no",
        });
    }

    #[test]
    fn a_customer_learns_nothing_from_where_it_begins() {
        let live = LiveFeed::default();
        let own = Filter { limit: 10, owner: OwnerId::new(1), ..Filter::default() };
        let first = live.since(&own, None);
        reject(&live, "john@bravo.test");
        assert_eq!(live.since(&own, None), first);
        reject(&live, "jane@acme.test");
        assert_eq!(live.since(&own, Some(first.next)).rows.len(), 1);
        assert_eq!(live.since(&own, Some(live.since(&own, None).next)).rows, []);
    }

    #[test]
    fn events_are_kept_while_somebody_follows() {
        let live = LiveFeed::default();
        let all = Filter { limit: 10_000, ..Filter::default() };
        reject(&live, "before@acme.test");
        let first = live.since(&all, None);
        assert_eq!((first.rows.len(), first.missed), (0, 0));
        reject(&live, "Jane@acme.test");
        reject(&live, "john@bravo.test");
        let to = |events: &Events| -> Vec<String> {
            events.rows.iter().filter_map(|row| row.to.clone()).collect()
        };
        let found = live.since(&all, Some(first.next));
        assert_eq!(to(&found), ["jane@acme.test", "john@bravo.test"]);
        let bravo = Filter { to: Some("BRAVO.test".to_owned()), ..all.clone() };
        assert_eq!(to(&live.since(&bravo, Some(first.next))), ["john@bravo.test"]);
        reject(&live, "J\u{dc}rgen@gr\u{fc}\u{df}e.test");
        for text in
            ["j\u{fc}rgen", "Gr\u{fc}\u{df}e", "@gr\u{fc}\u{df}e.test", "xn--gre-6ka8l.test"]
        {
            let filter = Filter { to: Some(text.to_owned()), ..all.clone() };
            let found = live.since(&filter, Some(found.next));
            assert_eq!(to(&found), ["j\u{fc}rgen@xn--gre-6ka8l.test"], "{text}");
        }
        let found = live.since(&all, Some(found.next));
        assert_eq!(to(&live.since(&all, Some(found.next))), Vec::<String>::new());
        for _ in 0..EVENTS_MAX + 3 {
            reject(&live, "jane@acme.test");
        }
        let late = live.since(&all, Some(found.next));
        assert_eq!(late.missed, 1);
        // The answer has a maximum size, and the next one continues there.
        let mut rest = late.clone();
        let mut count = late.rows.len();
        while !rest.rows.is_empty() {
            rest = live.since(&Filter { limit: 700, ..all.clone() }, Some(rest.next));
            count += rest.rows.len();
        }
        assert_eq!((count, rest.missed), (EVENTS_MAX, 0));
        assert_eq!(live.since(&all, Some(u64::MAX)).rows, [], "the host was restarted");
    }
}
