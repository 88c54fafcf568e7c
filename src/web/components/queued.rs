//! The queued mail of each domain, summed over all hosts, for the console and the customer pages.

use std::collections::BTreeMap;

use mxfleet_service::customers::portal::Waiting;

/// The mail that is queued for one destination.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct DomainQueue {
    /// The destination's name in the admin API. For customers' mail, this is the name in the domain
    /// table.
    pub(crate) name: String,
    pub(crate) messages: u64,
    pub(crate) oldest_seconds: Option<u64>,
    /// Whether some host can deliver no mail at all to this destination. A single full mailbox does
    /// not count.
    pub(crate) is_deferred: bool,
    /// The reason why the destination is deferred, from the first host that has one.
    pub(crate) error: Option<String>,
    // Only the console learns the remaining fields.
    /// Whether the fleet wrote this mail itself.
    pub(crate) is_generated: bool,
    /// The number of messages that an operator has put on hold.
    pub(crate) held: u64,
    pub(crate) hosts: Vec<String>,
    /// The server's last reply for the oldest message.
    pub(crate) last_reply: Option<String>,
}

impl DomainQueue {
    /// Returns the best explanation of why the mail waits.
    pub(crate) fn reply(&self) -> Option<&str> {
        self.error.as_deref().or(self.last_reply.as_deref())
    }
}

/// The queued mail of each destination, by name.
#[derive(Debug, Default)]
pub(crate) struct DomainQueues(BTreeMap<String, DomainQueue>);

impl DomainQueues {
    /// Adds the mail that one host has for the destination `name`, and returns the new sum.
    pub(crate) fn add(&mut self, name: &str, mail: &Waiting) -> &mut DomainQueue {
        let sum = self.0.entry(name.to_owned()).or_default();
        name.clone_into(&mut sum.name);
        sum.messages += mail.messages as u64;
        sum.oldest_seconds = sum.oldest_seconds.max(mail.oldest_seconds);
        sum.is_deferred |= mail.is_deferred;
        sum.error = sum.error.take().or_else(|| mail.error.clone());
        sum
    }

    pub(crate) fn get(&self, name: &str) -> Option<&DomainQueue> {
        self.0.get(name)
    }

    /// Returns all destinations in order of name.
    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = &DomainQueue> {
        self.0.values()
    }

    /// Returns the number of messages that are queued for the destination `name`.
    pub(crate) fn messages(&self, name: &str) -> u64 {
        self.get(name).map_or(0, |queue| queue.messages)
    }

    /// Returns the names of the destinations to which some host can deliver no mail.
    pub(crate) fn deferred(&self) -> impl Iterator<Item = &str> {
        self.iter().filter(|queue| queue.is_deferred).map(|queue| queue.name.as_str())
    }
}
