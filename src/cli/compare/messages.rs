//! Joins the lines about each message into deliveries. Pure.

use std::collections::HashMap;

use mxfleet_admin::replay::Envelope;

use super::line::{Event, Line};

/// Messages in one generation. A log may lack the end of any number of them, so older ones are
/// forgotten; their later deliveries are compared without sender and client.
const MESSAGES_MAX: usize = 200_000;

/// Mail that Postfix has delivered to one recipient.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Delivery {
    pub(super) envelope: Envelope,
    /// The recipient at the next hop.
    pub(super) to: String,
    /// `name[address]:port`, or a transport that is not SMTP; `None` for a content filter that has
    /// returned the message.
    pub(super) relay: Option<String>,
    /// Whether Postfix has used the transport of its relay domains.
    pub(super) is_relay_domain: bool,
}

/// What a line adds.
#[derive(Debug)]
pub(super) enum Seen {
    Nothing,
    Inbound(Delivery),
    /// A delivery of mail that Postfix has written, or that its own users have submitted.
    Own,
}

#[derive(Debug, Clone, Default)]
struct Message {
    /// Without a recipient.
    envelope: Envelope,
    is_submitted: bool,
}

/// The messages that are in Postfix's queue at this point of the log.
#[derive(Debug, Default)]
pub(super) struct Messages {
    /// By host and queue ID.
    recent: HashMap<String, Message>,
    older: HashMap<String, Message>,
}

impl Messages {
    pub(super) fn see(&mut self, Line { host, id, event }: Line<'_>) -> Seen {
        let key = [host, " ", id].concat();
        let known = self.recent.remove(&key).or_else(|| self.older.remove(&key));
        let (mut message, mut seen) = (known.unwrap_or_default(), Seen::Nothing);
        match event {
            Event::Removed => return seen,
            Event::Submitted => message = Message { is_submitted: true, ..Message::default() },
            Event::Received(name, client) => {
                let client_name = Some(name.to_owned()).filter(|name| name != "unknown");
                let envelope = Envelope { client, client_name, ..Envelope::default() };
                message = Message { envelope, is_submitted: false };
            }
            Event::Sender(sender) => {
                let is_notice = sender.is_empty() || sender.starts_with("double-bounce@");
                message.is_submitted |= is_notice && message.envelope.client.is_none();
                message.envelope.sender = Some(sender.to_owned());
            }
            Event::Sent(sent) => {
                let is_here = sent.relay.contains("[127.") || sent.relay.contains("[::1]");
                let next = sent.next_id.filter(|_| is_here).map(|id| [host, " ", id].concat());
                let returned = next.and_then(|next| self.recent.get_mut(&next));
                let relay = match returned {
                    Some(returned) => {
                        returned.clone_from(&message);
                        None
                    }
                    None if sent.program.ends_with("/lmtp") => Some(format!("lmtp:{}", sent.relay)),
                    None => Some(sent.relay.to_owned()),
                };
                let recipient = sent.original.to_owned();
                seen = match message.is_submitted {
                    true => Seen::Own,
                    false => Seen::Inbound(Delivery {
                        envelope: Envelope { recipient, ..message.envelope.clone() },
                        to: sent.to.to_owned(),
                        relay,
                        is_relay_domain: sent.program.ends_with("/relay/smtp"),
                    }),
                };
            }
        }
        if self.recent.len() >= MESSAGES_MAX {
            self.older = std::mem::take(&mut self.recent);
        }
        self.recent.insert(key, message);
        seen
    }
}
