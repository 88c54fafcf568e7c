//! Fair turns among the mailboxes of a destination.
//!
//! This is start-time fair queuing (Goyal, Vin and Cheng, SIGCOMM 1996). Each job belongs to a
//! *flow*, and gets the turn at which the earlier jobs of its flow will be done. So the mail of a
//! mailbox stays in order, and waits for at most one job of each other flow.
//!
//! A job takes one turn whatever its size: a mailbox must not wait for an attachment that has long
//! been delivered. The flows of unknown recipients together count as one mailbox.

use std::collections::HashMap;

use mxfleet_base::smtp::{Envelope, Recipient};
use mxfleet_base::system::client_network::site_network;

/// The flows of unknown recipients. A botnet can use all of them.
const UNKNOWN_FLOWS: u8 = 16;
/// A message for known mailboxes is in their flow unless it has more unknown recipients than this
/// beyond their number.
const UNKNOWN_EXCESS_MAX: usize = 3;

/// The jobs that share their turns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Flow {
    /// Those for one mailbox, by a hash of its name. Two mailboxes rarely have the same.
    Mailbox(u16),
    /// Those for unknown recipients, of which anybody can invent new ones, by a hash of the client's
    /// network. So a first message seldom waits for an attack from elsewhere.
    Unknown(u8),
    /// Those that were found in the spool, whose addresses are not read until their attempt.
    Recovered,
}

impl Flow {
    /// The flow of a message for some of its recipients. `delimiters` begin an extension, with
    /// which anybody could make up new flows.
    pub(crate) fn of(envelope: &Envelope, recipients: &[u32], delimiters: &str) -> Self {
        let all = || recipients.iter().filter_map(|at| envelope.recipients.get(*at as usize));
        let known = all().filter(|to| !to.is_unknown).count();
        if known == 0 || recipients.len() > 2 * known + UNKNOWN_EXCESS_MAX {
            let site = envelope.origin.ip.map(|ip| site_network(ip).to_string());
            let [hash, ..] = crc32fast::hash(site.unwrap_or_default().as_bytes()).to_le_bytes();
            return Self::Unknown(hash % UNKNOWN_FLOWS);
        }
        let hash = |to: &Recipient| {
            let mailbox = to.mailbox(delimiters).map_or_else(|| to.key(), |mailbox| mailbox.key());
            let [low, high, ..] = crc32fast::hash(mailbox.as_bytes()).to_le_bytes();
            u16::from_le_bytes([low, high])
        };
        Self::Mailbox(all().filter(|to| !to.is_unknown).map(hash).min().unwrap_or_default())
    }
}

/// The turn of a job, and whether it is reputable or a guess, in four bytes. Earlier turns are less.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Turn(u32);

impl Turn {
    /// A destination that always has due jobs reaches this after 67 million messages at the
    /// earliest. From then on, its jobs are in order of age.
    const LAST: u32 = u32::MAX >> 2;

    pub(super) fn number(self) -> u32 {
        self.0 >> 2
    }

    /// See [`Arrival::is_reputable`](super::Arrival::is_reputable).
    pub(super) fn is_reputable(self) -> bool {
        self.0 & 2 == 2
    }

    /// Whether the job is in [`Flow::Unknown`], and waits for the first reply of its server.
    pub(super) fn is_guess(self) -> bool {
        self.0 & 1 == 1
    }

    /// The same turn after the server has deferred the job.
    pub(super) fn deferred(self) -> Self {
        Self(self.0 & !1)
    }
}

/// The turns of one destination.
#[derive(Debug, Default)]
pub(super) struct Turns {
    /// The latest turn that has begun.
    current: u32,
    /// The next turn of each flow.
    next: HashMap<Flow, u32>,
}

impl Turns {
    /// The turn of a new job. `is_idle`: no other one is due, so no flow has had an advantage.
    pub(super) fn assign(&mut self, flow: Flow, is_reputable: bool, is_idle: bool) -> Turn {
        if is_idle {
            *self = Self::default();
        }
        let next = self.next.entry(flow).or_default();
        let earliest = self.current.max(*next);
        let number = match flow {
            // Each turn belongs to one of these flows.
            Flow::Unknown(own) => {
                let flows = u32::from(UNKNOWN_FLOWS);
                earliest + (u32::from(own) + flows - earliest % flows) % flows
            }
            Flow::Mailbox(_) | Flow::Recovered => earliest,
        };
        *next = (number + 1).min(Turn::LAST);
        let is_guess = matches!(flow, Flow::Unknown(_));
        Turn(number.min(Turn::LAST) << 2 | u32::from(is_reputable) << 1 | u32::from(is_guess))
    }

    /// A job is started.
    pub(super) fn begin(&mut self, turn: Turn) {
        self.current = self.current.max(turn.number());
    }
}
