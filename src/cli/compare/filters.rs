//! Follows mail through content filters. Pure.
//!
//! Postfix logs such mail as two messages. The first has the client and the original recipient, and
//! the second has the next hop. Only the sender and the recipient join them in every setup, and
//! either one can be logged first.

use std::collections::{HashMap, HashSet};

use mxfleet_admin::replay::Envelope;

/// Deliveries that wait for their other part. Then they are taken for complete.
const WAITING_MAX: usize = 200_000;

/// Mail that Postfix has delivered to one recipient.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Delivery {
    pub(super) envelope: Envelope,
    /// The recipient at the next hop.
    pub(super) to: String,
    /// `name[address]:port`, or a transport that is not SMTP.
    pub(super) relay: String,
    /// Whether Postfix has used the transport of its relay domains.
    pub(super) is_relay_domain: bool,
}

/// What a delivery has turned out to be.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Seen {
    Inbound(Delivery),
    /// Mail of Postfix or its own users, or mail that a filter has kept.
    Skipped,
}

/// A delivery in the log.
#[derive(Debug)]
pub(super) struct Part {
    pub(super) delivery: Delivery,
    /// By itself, it is not from a stranger.
    pub(super) is_own: bool,
}

impl Part {
    pub(super) fn seen(self) -> Seen {
        if self.is_own { Seen::Skipped } else { Seen::Inbound(self.delivery) }
    }
}

/// The parts with one host, sender and recipient.
#[derive(Debug, Default)]
struct Parts {
    entered: Vec<Part>,
    returned: Vec<Part>,
}

/// The deliveries that may have passed a filter.
#[derive(Debug, Default)]
pub(super) struct Filters {
    waiting: HashMap<String, Parts>,
    count: usize,
    /// The next hops that have returned mail.
    known: HashSet<String>,
}

impl Filters {
    /// Add a delivery to a next hop that may be a filter, or of a message that `is_returned`
    /// perhaps. Returns earlier deliveries if too many wait.
    pub(super) fn add(&mut self, host: &str, part: Part, is_returned: bool) -> Vec<Seen> {
        let Delivery { envelope, to, .. } = &part.delivery;
        let (sender, to) =
            (envelope.sender.as_deref(), if is_returned { &envelope.recipient } else { to });
        let key = format!("{host} {} {to}", sender.unwrap_or_default()).to_lowercase();
        let parts = self.waiting.entry(key).or_default();
        if is_returned { &mut parts.returned } else { &mut parts.entered }.push(part);
        self.count += 1;
        if self.count < WAITING_MAX { Vec::new() } else { self.finish() }
    }

    /// Join the parts.
    pub(super) fn finish(&mut self) -> Vec<Seen> {
        let (mut waiting, mut seen) = (std::mem::take(&mut self.waiting), Vec::new());
        self.count = 0;
        for Parts { entered, returned } in waiting.values_mut() {
            // A next hop that gets both parts is no filter: they are different messages.
            let last: HashSet<_> = returned.iter().map(|part| &part.delivery.relay).collect();
            let direct = entered.extract_if(.., |part| last.contains(&part.delivery.relay));
            seen.extend(direct.map(Part::seen));
        }
        let joined = waiting.values().filter(|parts| !parts.returned.is_empty());
        self.known
            .extend(joined.flat_map(|parts| &parts.entered).map(|p| p.delivery.relay.clone()));
        for Parts { entered, returned } in waiting.into_values() {
            let followed = returned.len();
            for (at, mut part) in returned.into_iter().enumerate() {
                // An alias behind the filter makes several deliveries of one.
                if let Some(first) = entered.get(at).or(entered.last()) {
                    part.delivery.envelope = first.delivery.envelope.clone();
                    part.is_own = first.is_own;
                }
                seen.push(part.seen());
            }
            let is_kept = |part: &Part| self.known.contains(&part.delivery.relay);
            let rest = entered.into_iter().skip(followed);
            seen.extend(rest.map(|part| if is_kept(&part) { Seen::Skipped } else { part.seen() }));
        }
        seen
    }
}
