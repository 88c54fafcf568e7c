//! Fair queuing among the mailboxes of a destination.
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

/// The number of fair-queuing flows for mail to unknown recipients. A botnet can use all of them.
const UNKNOWN_FLOWS: u8 = 16;
/// By how many the unknown recipients of a message may outnumber the known ones before the message
/// is queued as mail to unknown recipients.
const UNKNOWN_EXCESS_MAX: usize = 3;

/// A group of jobs that counts as one participant in fair queuing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Flow {
    /// The jobs are for one mailbox, identified by a hash of its name. Collisions are rare.
    Mailbox(u16),
    /// The jobs are for unknown recipients. Anybody can invent those, so the flow is a hash of the
    /// client's network, and the first message to a mailbox seldom waits behind an attack from
    /// elsewhere.
    Unknown(u8),
    /// The jobs were recovered from the spool, and their addresses are not read until their
    /// attempt.
    Recovered,
}

impl Flow {
    /// Returns the flow of a job for these `recipients` of a message. Address extensions, which
    /// begin with one of `delimiters`, are ignored, because anybody could make up new flows with
    /// them.
    pub(crate) fn of(envelope: &Envelope, recipients: &[u32], delimiters: &str) -> Self {
        let all = || recipients.iter().filter_map(|at| envelope.recipients.get(*at as usize));
        let known = all().filter(|to| !to.is_unknown).count();
        if known == 0 || recipients.len() > 2 * known + UNKNOWN_EXCESS_MAX {
            let site = envelope.origin.ip.map(|ip| site_network(ip).to_string());
            let [hash, ..] = crc32fast::hash(site.unwrap_or_default().as_bytes()).to_le_bytes();
            return Self::Unknown(hash % UNKNOWN_FLOWS);
        }
        let hash = |to: &Recipient| {
            let mailbox =
                to.without_extension(delimiters).map_or_else(|| to.key(), |mailbox| mailbox.key());
            let [low, high, ..] = crc32fast::hash(mailbox.as_bytes()).to_le_bytes();
            u16::from_le_bytes([low, high])
        };
        Self::Mailbox(all().filter(|to| !to.is_unknown).map(hash).min().unwrap_or_default())
    }
}

/// A job's position in the fair-queuing order, packed into four bytes with the flags `is_reputable`
/// and `is_guess`. Earlier turns sort first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Turn(u32);

impl Turn {
    /// The highest turn number. A destination that always has due jobs reaches it after 67 million
    /// messages at the earliest. From then on, its jobs run in order of age.
    const LAST: u32 = u32::MAX >> 2;

    pub(super) fn number(self) -> u32 {
        self.0 >> 2
    }

    /// Returns whether SPF or DKIM confirms the job's message and no filter has marked it as spam.
    pub(super) fn is_reputable(self) -> bool {
        self.0 & 2 == 2
    }

    /// Returns whether the job is in [`Flow::Unknown`] and still waits for the first reply of its
    /// server.
    pub(super) fn is_guess(self) -> bool {
        self.0 & 1 == 1
    }

    /// Returns this turn with the `is_guess` flag cleared, for a job that the server has deferred.
    pub(super) fn without_guess_flag(self) -> Self {
        Self(self.0 & !1)
    }
}

/// The fair-queuing state of one destination.
#[derive(Debug, Default)]
pub(super) struct Turns {
    /// The highest turn number of any job that has started.
    current: u32,
    /// The earliest turn number that the next job of each flow may get.
    next: HashMap<Flow, u32>,
}

impl Turns {
    /// Assigns a turn to a new job. `is_idle` means that no other job is due, so no flow has had an
    /// advantage and the numbering restarts.
    pub(super) fn assign(&mut self, flow: Flow, is_reputable: bool, is_idle: bool) -> Turn {
        if is_idle {
            *self = Self::default();
        }
        let next = self.next.entry(flow).or_default();
        let earliest = self.current.max(*next);
        let number = match flow {
            // The flows of unknown recipients get turn numbers in rotation, so that together they
            // count as one mailbox.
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

    /// Records that the job with this `turn` has started.
    pub(super) fn begin(&mut self, turn: Turn) {
        self.current = self.current.max(turn.number());
    }
}
