//! Follows mail in Postfix's log through content filters. This module does no I/O.
//!
//! Postfix logs filtered mail as two messages. The first has the client and the original recipient,
//! and the second has the next hop. Only the sender and the recipient link the two in every setup,
//! and either message can be logged first.

use std::collections::{HashMap, HashSet};

use mxfleet_admin::replay::Envelope;

/// The maximum number of deliveries that wait to be paired with their other half. At this limit,
/// all waiting deliveries are treated as complete.
const WAITING_MAX: usize = 200_000;

/// Mail that Postfix has delivered to one recipient.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Delivery {
    pub(super) envelope: Envelope,
    /// The recipient at the next hop.
    pub(super) to: String,
    /// The next hop as `name[address]:port`, or the name of a transport other than SMTP.
    pub(super) relay: String,
    /// Whether Postfix used the transport for its relay domains.
    pub(super) is_relay_domain: bool,
}

/// The classification of a logged delivery: inbound mail to compare, or mail to skip.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ClassifiedDelivery {
    Inbound(Delivery),
    /// The mail came from Postfix or its own users, or a content filter did not pass it on.
    Skipped,
}

/// A logged delivery that may be only one leg of a message's way: into a content filter, or onward
/// from it.
#[derive(Debug)]
pub(super) struct DeliveryLeg {
    pub(super) delivery: Delivery,
    /// Whether this leg, taken alone, looks like mail from Postfix or its own users.
    pub(super) is_own: bool,
}

impl DeliveryLeg {
    pub(super) fn classify(self) -> ClassifiedDelivery {
        if self.is_own {
            ClassifiedDelivery::Skipped
        } else {
            ClassifiedDelivery::Inbound(self.delivery)
        }
    }
}

/// The deliveries into a filter and onward from it that have the same host, sender and recipient.
#[derive(Debug, Default)]
struct MatchingLegs {
    entered: Vec<DeliveryLeg>,
    returned: Vec<DeliveryLeg>,
}

/// Pairs the deliveries into content filters with the deliveries of the mail that the filters
/// returned.
#[derive(Debug, Default)]
pub(super) struct FilterTracker {
    waiting: HashMap<String, MatchingLegs>,
    count: usize,
    /// The next hops that have returned mail to Postfix, and so are known to be filters.
    known: HashSet<String>,
}

impl FilterTracker {
    /// Adds a delivery to a possible filter or, if `is_returned`, of a message that may have come
    /// back from one. Returns all waiting deliveries once `WAITING_MAX` is reached.
    pub(super) fn add(
        &mut self,
        host: &str,
        part: DeliveryLeg,
        is_returned: bool,
    ) -> Vec<ClassifiedDelivery> {
        let Delivery { envelope, to, .. } = &part.delivery;
        let (sender, to) =
            (envelope.sender.as_deref(), if is_returned { &envelope.recipient } else { to });
        let key = format!("{host} {} {to}", sender.unwrap_or_default()).to_lowercase();
        let parts = self.waiting.entry(key).or_default();
        if is_returned { &mut parts.returned } else { &mut parts.entered }.push(part);
        self.count += 1;
        if self.count < WAITING_MAX { Vec::new() } else { self.finish() }
    }

    /// Pairs up and classifies all waiting deliveries, and returns them.
    pub(super) fn finish(&mut self) -> Vec<ClassifiedDelivery> {
        let (mut waiting, mut seen) = (std::mem::take(&mut self.waiting), Vec::new());
        self.count = 0;
        for MatchingLegs { entered, returned } in waiting.values_mut() {
            // A next hop that receives both deliveries is not a filter, so the two are different
            // messages.
            let last: HashSet<_> = returned.iter().map(|part| &part.delivery.relay).collect();
            let direct = entered.extract_if(.., |part| last.contains(&part.delivery.relay));
            seen.extend(direct.map(DeliveryLeg::classify));
        }
        let joined = waiting.values().filter(|parts| !parts.returned.is_empty());
        self.known
            .extend(joined.flat_map(|parts| &parts.entered).map(|p| p.delivery.relay.clone()));
        for MatchingLegs { entered, returned } in waiting.into_values() {
            let followed = returned.len();
            for (at, mut part) in returned.into_iter().enumerate() {
                // An alias that is expanded after the filter turns one delivery into several, so
                // extra deliveries reuse the last envelope.
                if let Some(first) = entered.get(at).or(entered.last()) {
                    part.delivery.envelope = first.delivery.envelope.clone();
                    part.is_own = first.is_own;
                }
                seen.push(part.classify());
            }
            let is_kept = |part: &DeliveryLeg| self.known.contains(&part.delivery.relay);
            let rest = entered.into_iter().skip(followed);
            seen.extend(rest.map(|part| {
                if is_kept(&part) { ClassifiedDelivery::Skipped } else { part.classify() }
            }));
        }
        seen
    }
}
