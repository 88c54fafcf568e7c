//! Joins the log lines about each message into deliveries. This module does no I/O.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use mxfleet_admin::replay::Envelope;

use super::filters::{ClassifiedDelivery, Delivery, DeliveryLeg, FilterTracker};
use super::line::{Event, Line, Sent};

/// The number of messages in each of the two generations that are remembered. Later deliveries of a
/// forgotten message are compared without sender and client.
const MESSAGES_MAX: usize = 200_000;

#[derive(Debug, Clone, Default)]
struct Message {
    /// The sender, client and size of the message. The recipient is left empty, because each
    /// delivery has its own.
    envelope: Envelope,
    /// Whether the message comes from Postfix itself, or from one of its own users or programs.
    is_own: bool,
    /// Whether the message may have been returned by a content filter.
    is_returned: bool,
    /// Whether the log line about the message's arrival has been read.
    has_arrived: bool,
}

/// Tracks the recent messages of the log, to connect each delivery with its sender and client.
#[derive(Debug, Default)]
pub(super) struct MessageTracker {
    /// The current generation of messages, keyed by host and queue ID.
    recent: HashMap<String, Message>,
    older: HashMap<String, Message>,
    pub(super) filters: FilterTracker,
}

impl Message {
    /// Creates a message that was received from a client. A loopback client is treated as unknown,
    /// because it may be a content filter that hides the real client.
    fn from_client(name: &str, client: Option<IpAddr>) -> Self {
        let is_local =
            client.is_some_and(|ip| ip == Ipv4Addr::LOCALHOST || ip == Ipv6Addr::LOCALHOST);
        let client_name = Some(name.to_owned()).filter(|name| name != "unknown" && !is_local);
        let envelope =
            Envelope { client: client.filter(|_| !is_local), client_name, ..Envelope::default() };
        Self { envelope, is_own: false, is_returned: is_local, has_arrived: true }
    }
}

impl MessageTracker {
    /// Processes one log line, and returns the deliveries that it completes.
    pub(super) fn process_line(
        &mut self,
        Line { host, id, event }: Line<'_>,
    ) -> Vec<ClassifiedDelivery> {
        let key = [host, " ", id].concat();
        let known = self.recent.remove(&key).or_else(|| self.older.remove(&key));
        let (mut message, mut seen) = (known.unwrap_or_default(), Vec::new());
        let own = Message { is_own: true, has_arrived: true, ..Message::default() };
        match event {
            Event::Submitted => message = own,
            Event::PickedUp => message = Message { is_returned: true, ..own },
            Event::Received(name, client) => message = Message::from_client(name, client),
            Event::Forwarded(name, client) => {
                message = Message { is_returned: true, ..Message::from_client(name, client) };
            }
            Event::Sender(sender, bytes) => {
                let is_notice = sender.is_empty() || sender.starts_with("double-bounce@");
                // Postfix reuses short queue IDs, so a different sender means that this is a new
                // message.
                if message.envelope.sender.as_ref().is_some_and(|known| known != sender) {
                    message = Message::default();
                }
                message.is_own |= is_notice && !message.has_arrived;
                message.envelope.sender = Some(sender.to_owned());
                message.envelope.bytes = bytes.or(message.envelope.bytes);
            }
            Event::Sent(sent) => seen = self.record_delivery(host, &message, &sent),
        }
        if self.recent.len() >= MESSAGES_MAX {
            self.older = std::mem::take(&mut self.recent);
        }
        self.recent.insert(key, message);
        seen
    }

    fn record_delivery(
        &mut self,
        host: &str,
        message: &Message,
        sent: &Sent<'_>,
    ) -> Vec<ClassifiedDelivery> {
        let kind = if sent.program.ends_with("/lmtp") { "lmtp:" } else { "" };
        let delivery = Delivery {
            envelope: Envelope { recipient: sent.original.to_owned(), ..message.envelope.clone() },
            to: sent.to.to_owned(),
            relay: [kind, sent.relay].concat(),
            is_relay_domain: sent.program.ends_with("/relay/smtp"),
        };
        let part = DeliveryLeg { delivery, is_own: message.is_own };
        // A filter on another host can be recognized only by its reply, which contains the queue ID
        // of the returned message.
        let next = sent.next_id.and_then(|id| self.recent.get_mut(&[host, " ", id].concat()));
        let has_returned = next.map(|next| next.is_returned = true).is_some();
        let is_here =
            ["[127.0.0.1]", "[::1]", "[private/"].iter().any(|at| sent.relay.contains(at));
        let is_pipe = !sent.relay.contains('[') && !["local", "virtual"].contains(&sent.relay);
        if message.is_returned && !has_returned && !sent.program.ends_with("/pipe") {
            self.filters.add(host, part, true)
        } else if has_returned || is_here || is_pipe {
            self.filters.add(host, part, false)
        } else {
            vec![part.classify()]
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::line::parse;
    use super::*;

    const ARRIVAL: &str = "smtpd A1: client=mx.partner.test[192.0.2.9]
        qmgr A1: from=<a@partner.test>, size=700, nrcpt=1 (queue active)";
    const DELIVERY: &str = "qmgr B2: from=<a@partner.test>, size=900, nrcpt=1 (queue active)
        smtp B2: to=<jane@acme.test>, relay=s[192.0.2.25]:25, status=sent (250 ok)";

    /// The client, the recipient and the next hop of each delivery.
    fn deliveries(log: &[&str]) -> Vec<String> {
        let (mut messages, mut seen) = (MessageTracker::default(), Vec::new());
        for (program, text) in log.join("\n").lines().filter_map(|l| l.trim().split_once(' ')) {
            seen.extend(
                messages
                    .process_line(parse(&format!("old1 postfix/{program}[1]: {text}")).unwrap()),
            );
        }
        let text = |seen| match seen {
            ClassifiedDelivery::Inbound(Delivery {
                envelope: Envelope { client, recipient, .. },
                relay,
                ..
            }) => {
                format!("{client:?} {recipient} {relay}")
            }
            ClassifiedDelivery::Skipped => "skipped".to_owned(),
        };
        let mut all: Vec<_> = seen.into_iter().chain(messages.filters.finish()).map(text).collect();
        all.sort();
        all
    }

    #[test]
    fn mail_through_a_filter_is_one_delivery_whichever_part_is_logged_first() {
        let expected = "Some(192.0.2.9) info@acme.test s[192.0.2.25]:25";
        let to = "to=<jane@acme.test>, orig_to=<info@acme.test>, relay=";
        for (filter, back) in [
            (format!("pipe A1: {to}scan, status=sent (done)"), "pickup B2: uid=7 from=<a>"),
            (
                format!("smtp A1: {to}f[127.0.0.1]:10024, status=sent (250 ok)"),
                "smtpd B2: client=localhost[127.0.0.1]",
            ),
        ] {
            assert_eq!(deliveries(&[ARRIVAL, &filter, back, DELIVERY]), [expected]);
            assert_eq!(deliveries(&[ARRIVAL, back, DELIVERY, &filter]), [expected]);
            let kept = filter.replace("jane", "joe");
            assert_eq!(
                deliveries(&[ARRIVAL, &filter, &kept, back, DELIVERY]),
                [expected, "skipped"]
            );
            assert_eq!(deliveries(&[ARRIVAL, &filter]).len(), 1, "it may be no filter");
        }
        let remote = format!("smtp A1: {to}f[10.0.0.5]:10024, status=sent (250 queued as B2)");
        assert_eq!(
            deliveries(&[ARRIVAL, "smtpd B2: client=f[10.0.0.5]", &remote, DELIVERY]),
            [expected]
        );
    }

    #[test]
    fn a_local_message_with_the_same_addresses_does_not_make_a_mail_store_a_filter() {
        let store =
            |id, to| format!("lmtp {id}: to=<{to}>, relay=m[127.0.0.1]:24, status=sent (ok)");
        let local = "pickup B2: uid=0 from=<a>\nqmgr B2: from=<a@partner.test>, size=9, nrcpt=1";
        let [jane, joe] = ["jane@box.test", "joe@box.test"].map(|to| store("A1", to));
        let found = deliveries(&[ARRIVAL, &jane, &joe, local, &store("B2", "jane@box.test")]);
        assert_eq!(found.iter().filter(|one| *one != "skipped").count(), 2, "{found:?}");
    }

    #[test]
    fn mail_of_local_programs_is_skipped_and_a_client_behind_a_proxy_is_unknown() {
        assert_eq!(deliveries(&["pickup B2: uid=0 from=<root>", DELIVERY]), ["skipped"]);
        let behind_proxy = deliveries(&["smtpd B2: client=localhost[127.0.0.1]", DELIVERY]);
        assert_eq!(behind_proxy, ["None jane@acme.test s[192.0.2.25]:25"]);
    }
}
