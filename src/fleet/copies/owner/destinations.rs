//! Which destinations accept connections.
//!
//! A power loss erases the log of delivery intents. For that case there is a synced list of
//! unreachable destinations, whose messages were certainly not being sent.

use std::collections::{BTreeSet, HashMap};
use std::time::{Duration, Instant};

use mxfleet_base::smtp::Destination;

use super::Owner;
use crate::copies::previous::{Previous, Running};

/// How long after a message was sent its destination counts as working. New messages for it get
/// their delivery intent in advance.
const WORKING_FOR: Duration = Duration::from_mins(10);
/// A destination works, although a connection has failed, if a message was sent this recently.
pub(super) const SENT_JUST_NOW: Duration = Duration::from_secs(3);
/// The longest list of unreachable destinations, about 50 kB.
const UNREACHABLE_MAX: usize = 2000;

#[derive(Debug, Default)]
pub(crate) struct Destinations {
    /// When a message was last sent to each one.
    working: HashMap<Destination, Instant>,
    /// Those whose servers have accepted no connection since a message was last sent.
    unreachable: BTreeSet<String>,
    /// What the next process may find on the disk.
    recorded: Running,
}

impl Destinations {
    pub(super) fn after(previous: &Previous) -> Self {
        let clean = || Running { boot: previous.boot.clone(), ..Running::default() };
        Self { recorded: previous.crashed.clone().unwrap_or_else(clean), ..Self::default() }
    }

    /// A message is about to be sent, or is still being sent.
    pub(crate) fn sending(&mut self, to: &Destination, now: Instant) {
        if self.working.insert(to.clone(), now).is_none() {
            self.unreachable.remove(&to.to_string());
        }
    }

    /// No server of a destination has accepted a connection.
    pub(crate) fn unreachable(&mut self, to: &Destination, now: Instant) {
        if self.working.get(to).is_none_or(|sent| now - *sent >= SENT_JUST_NOW) {
            self.working.remove(to);
            if self.unreachable.len() < UNREACHABLE_MAX {
                self.unreachable.insert(to.to_string());
            }
        }
    }

    /// Whether messages for a destination are probably sent soon.
    pub(crate) fn works(&self, to: &Destination) -> bool {
        self.working.contains_key(to)
    }

    /// Whether the next process may take a destination for unreachable.
    pub(super) fn is_recorded(&self, to: &Destination) -> bool {
        let list = &self.recorded.unreachable;
        !list.is_empty() && list.contains(&to.to_string())
    }

    /// The result of [`Owner::checkpoint`] was written.
    pub(crate) fn recorded(&mut self, running: Running) {
        self.recorded = running;
    }
}

impl Owner {
    /// What must be written for the next process; `None` if the disk has it.
    pub(crate) fn checkpoint(&mut self, now: Instant) -> Option<Running> {
        let (is_checked, all) = (self.is_checked(), &mut self.destinations);
        all.working.retain(|_, sent| now - *sent < WORKING_FOR);
        let running = if is_checked {
            Running { boot: self.previous.boot.clone(), unreachable: all.unreachable.clone() }
        } else {
            // The evidence of the last crash stays until its messages are marked.
            let working = all.working.keys().map(ToString::to_string).collect();
            Running { unreachable: &all.recorded.unreachable - &working, ..all.recorded.clone() }
        };
        (running != all.recorded).then(|| {
            // During the write, the disk has the old list or the new one.
            all.recorded.unreachable.extend(running.unreachable.iter().cloned());
            running
        })
    }
}
