//! How much mail arrives for each customer, and by which MX names.

use std::sync::Arc;

use mxfleet_util::UnixTime;
use mxfleet_util::duration::DAY;
use serde::{Deserialize, Serialize};

use crate::collections::Sharded;
use crate::table::{Table, TableCommand, save_fields};
use crate::{CommandError, CommandResult, State};

/// The most traffic counts in one report. A node that has more reports only the largest.
pub const TRAFFIC_COUNTS_MAX: usize = 500;
/// The most MX names recorded for one customer; the least recently used are dropped.
const NAMES_MAX: usize = 32;

/// The number of messages that one node accepted for a customer since its last report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrafficCount {
    /// The customer's ID.
    pub customer: String,
    /// The MX name that the client connected to (from TLS SNI); `None` if it sent none.
    pub name: Option<String>,
    pub messages: u64,
}

/// The message counts of one day (UTC) and of the day before.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
struct Days {
    day: u64,
    messages: u64,
    before: u64,
}

impl Days {
    fn add(&mut self, messages: u64, now: UnixTime) {
        let day = now.periods(DAY);
        if day > self.day {
            self.before = if day == self.day + 1 { self.messages } else { 0 };
            (self.day, self.messages) = (day, 0);
        }
        self.messages = self.messages.saturating_add(messages);
    }

    fn per_day(&self, now: UnixTime) -> u64 {
        match now.periods(DAY).saturating_sub(self.day) {
            0 => self.messages.max(self.before),
            1 => self.messages,
            _ => 0,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct CustomerTraffic {
    all: Days,
    /// The MX names through which the customer's mail has arrived, each with the time of its last
    /// use.
    names: Vec<(String, UnixTime)>,
}

/// The daily message counts of all customers, and the MX names that their mail arrives through.
#[derive(Debug, Clone, Default)]
pub(crate) struct Traffic {
    rows: Sharded<Arc<str>, Arc<CustomerTraffic>>,
}

impl Table for Traffic {
    save_fields!(rows);

    fn forget_customer(&mut self, customer: &str) {
        self.rows.remove(customer);
    }
}

impl Traffic {
    /// Estimates a customer's messages per day as the larger of today's and yesterday's counts.
    pub(super) fn per_day(&self, customer: &str, now: UnixTime) -> u64 {
        self.rows.get(customer).map_or(0, |row| row.value.all.per_day(now))
    }

    /// Returns when mail for `customer` last arrived through the MX name `name`.
    pub(super) fn last_use(&self, customer: &str, name: &str) -> Option<UnixTime> {
        self.names_of(customer).find(|(used, _)| *used == name).map(|(_, at)| at)
    }

    /// Returns the MX names through which mail for `customer` has arrived, each with the time of
    /// its last use.
    pub(crate) fn names_of(&self, customer: &str) -> impl Iterator<Item = (&str, UnixTime)> {
        let names = self.rows.get(customer).map(|row| row.value.names.as_slice());
        names.unwrap_or_default().iter().map(|(name, at)| (name.as_str(), *at))
    }

    fn add(&mut self, count: &TrafficCount, name: Option<&str>, now: UnixTime) {
        let row = self.rows.get(count.customer.as_str());
        let mut traffic = row.map(|row| CustomerTraffic::clone(&row.value)).unwrap_or_default();
        traffic.all.add(count.messages, now);
        if let Some(name) = name {
            let has_room = traffic.names.len() < NAMES_MAX;
            match traffic.names.iter_mut().find(|(used, _)| used == name) {
                Some((_, at)) => *at = now,
                None if has_room => traffic.names.push((name.to_owned(), now)),
                None => {
                    let oldest = traffic.names.iter_mut().min_by_key(|(_, at)| *at);
                    if let Some(oldest) = oldest {
                        *oldest = (name.to_owned(), now);
                    }
                }
            }
        }
        self.rows.put(count.customer.as_str().into(), 0, Arc::new(traffic));
    }
}

/// Adds a node's traffic counts to the state. Customers and MX names that were removed in the
/// meantime are skipped.
impl TableCommand for Vec<TrafficCount> {
    fn apply(&self, state: &mut State) -> CommandResult {
        if self.len() > TRAFFIC_COUNTS_MAX {
            return Err(CommandError::invalid("a report has at most 500 self"));
        }
        let mut changed = 0;
        for count in self.iter().filter(|count| state.customers.get(&count.customer).is_some()) {
            let name = count.name.as_deref().filter(|name| state.names.get(name).is_some());
            state.traffic.add(count, name, state.clock);
            changed += 1;
        }
        Ok(changed)
    }
}

#[cfg(test)]
mod tests {
    use mxfleet_util::duration::MILLISECOND;
    use mxfleet_util::testing::{EPOCH, at_ms};

    use super::*;

    fn add(traffic: &mut Traffic, name: Option<&str>, messages: u64, now: UnixTime) {
        let count = TrafficCount { customer: "acme".to_owned(), name: None, messages };
        traffic.add(&count, name, now);
    }

    #[test]
    fn the_load_is_that_of_the_busier_of_two_days() {
        let mut traffic = Traffic::default();
        add(&mut traffic, None, 70, EPOCH + DAY);
        add(&mut traffic, None, 30, EPOCH + DAY + MILLISECOND);
        assert_eq!(traffic.per_day("acme", EPOCH + DAY + 2 * MILLISECOND), 100);
        assert_eq!(traffic.per_day("acme", EPOCH + 2 * DAY), 100);
        add(&mut traffic, None, 5, EPOCH + 2 * DAY);
        assert_eq!(traffic.per_day("acme", EPOCH + 2 * DAY), 100);
        assert_eq!(traffic.per_day("acme", EPOCH + 3 * DAY), 5);
        assert_eq!(traffic.per_day("acme", EPOCH + 9 * DAY), 0);
    }

    #[test]
    fn the_names_used_last_are_recorded() {
        let mut traffic = Traffic::default();
        add(&mut traffic, Some("mx-a.test"), 1, at_ms(5));
        add(&mut traffic, Some("mx-a.test"), 1, at_ms(9));
        assert_eq!(traffic.last_use("acme", "mx-a.test"), Some(at_ms(9)));
        assert_eq!(traffic.last_use("acme", "mx-b.test"), None);
        for n in 0..100 {
            add(&mut traffic, Some(&format!("n{n}.test")), 1, at_ms(10 + n));
        }
        assert_eq!(traffic.last_use("acme", "n99.test"), Some(at_ms(109)), "the oldest made room");
        assert_eq!(traffic.last_use("acme", "mx-a.test"), None);
        assert_eq!(traffic.rows.sorted()[0].value.names.len(), NAMES_MAX);
    }
}
