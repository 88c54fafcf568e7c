//! Shares the connections of the host among the parties.
//!
//! A connection may hang for minutes, so a party's share is enforced when one is opened. A
//! destination without room leaves the queue of its server, and is *parked* here.
//!
//! The destinations of a party share its connections by the same rule, so that a customer's servers
//! that hang leave room for its other domains.

use std::collections::{BTreeMap, VecDeque};

use mxfleet_base::share::{Ledger, Party, Share};

use super::destination::DestinationQueue;
use super::table::Table;
use super::time::ScheduleTime;
use super::{Id, Schedule};

/// The connections of each party, and the destinations that wait for room.
#[derive(Debug)]
pub(super) struct Parties {
    pub(super) connections: Ledger<Party>,
    /// The numbers of each party's parked destinations, oldest first. No list is empty.
    parked: BTreeMap<Party, VecDeque<u32>>,
}

impl Parties {
    pub(super) fn new(connections_max: usize) -> Self {
        Self { connections: Ledger::new(connections_max as u64), parked: BTreeMap::new() }
    }

    /// Returns whether `party` is within its share with `more` connections than it has.
    pub(super) fn allows(&self, party: Party, more: u64) -> bool {
        self.connections.held(party) + more <= self.limit(party)
    }

    /// Returns whether a destination is within its part of its party's share with `more`
    /// connections than it has. One connection is always allowed.
    pub(super) fn allows_within_party(&self, queue: &DestinationQueue, more: u64) -> bool {
        let free = self.limit(queue.party).saturating_sub(self.connections.held(queue.party));
        let own = u64::from(queue.connections);
        own + more <= Share::HALF.of(own + free).max(1)
    }

    fn limit(&self, party: Party) -> u64 {
        self.connections.limit(party, party.share(Share::HALF))
    }

    pub(super) fn has_parked(&self, party: Party) -> bool {
        self.parked.contains_key(&party)
    }

    pub(super) fn park(&mut self, party: Party, destination: u32) {
        self.parked.entry(party).or_default().push_back(destination);
    }

    /// Returns the oldest parked destination that has room, of the first party that has one.
    fn unpark(&mut self, queues: &Table<DestinationQueue>) -> Option<u32> {
        let stays =
            |queue: &DestinationQueue| queue.is_parked && !self.allows_within_party(queue, 1);
        let may_go = |number: &u32| !queues.get(*number).is_some_and(stays);
        let mut parties = self.parked.iter().filter(|(party, _)| self.allows(**party, 1));
        let (party, at) =
            parties.find_map(|(party, all)| Some((*party, all.iter().position(may_go)?)))?;
        let destinations = self.parked.get_mut(&party)?;
        let number = destinations.remove(at);
        if destinations.is_empty() {
            self.parked.remove(&party);
        }
        number
    }
}

impl<I: Id> Schedule<I> {
    /// Returns a parked destination to the queue of its server. Returns `false` if none has room.
    pub(super) fn unpark(&mut self, now: ScheduleTime) -> bool {
        let Some(number) = self.parties.unpark(&self.jobs.destinations) else { return false };
        // The destination may have been removed, and its number may belong to another by now.
        if let Some(queue) = self.jobs.destinations.get_mut(number)
            && std::mem::take(&mut queue.is_parked)
            && let Some(server) = self.servers.rows.get_mut(queue.server)
        {
            queue.is_waiting = true;
            server.waiting.push_back(number);
            self.servers.update(queue.server, now);
        }
        true
    }

    /// Returns the parties that have mail waiting, because they have their share of the connections.
    pub(crate) fn limited_parties(&self) -> Vec<Party> {
        self.parties.parked.keys().copied().collect()
    }
}
