//! How much mail arrives for each customer, and by which MX names.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::state::collections::Sharded;
use crate::state::{CommandError, Outcome, State};

/// Counts in one report. A node reports its largest.
pub const TRAFFIC_COUNTS_MAX: usize = 500;
const DAY_MS: u64 = 86_400_000;
/// Names recorded for one customer; the least recently used are dropped.
const NAMES_MAX: usize = 32;

/// Messages that one node accepted for a customer since its last report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrafficCount {
    /// The customer's ID.
    pub customer: String,
    /// The MX name that the client connected to (from TLS SNI); `None` if it sent none.
    pub name: Option<String>,
    /// The number of messages.
    pub messages: u64,
}

/// Messages of one day (UTC) and of the day before.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
struct Days {
    day: u64,
    messages: u64,
    before: u64,
}

impl Days {
    fn add(&mut self, messages: u64, now_ms: u64) {
        let day = now_ms / DAY_MS;
        if day > self.day {
            self.before = if day == self.day + 1 { self.messages } else { 0 };
            (self.day, self.messages) = (day, 0);
        }
        self.messages = self.messages.saturating_add(messages);
    }

    fn per_day(&self, now_ms: u64) -> u64 {
        match (now_ms / DAY_MS).saturating_sub(self.day) {
            0 => self.messages.max(self.before),
            1 => self.messages,
            _ => 0,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct CustomerTraffic {
    all: Days,
    /// The names used, with the time of their last use.
    names: Vec<(String, u64)>,
}

/// The traffic of all customers.
#[derive(Debug, Clone, Default)]
pub(in crate::state) struct Traffic {
    rows: Sharded<Arc<str>, Arc<CustomerTraffic>>,
}

impl Traffic {
    /// Messages per day for this customer.
    pub(super) fn per_day(&self, customer: &str, now_ms: u64) -> u64 {
        self.rows.get(customer).map_or(0, |row| row.value.all.per_day(now_ms))
    }

    /// When the last mail for the customer arrived by this name.
    pub(super) fn last_use(&self, customer: &str, name: &str) -> Option<u64> {
        self.names_of(customer).find(|(used, _)| *used == name).map(|(_, at_ms)| at_ms)
    }

    /// Names by which mail for the customer arrived, with the time of the last.
    pub(in crate::state) fn names_of(&self, customer: &str) -> impl Iterator<Item = (&str, u64)> {
        let names = self.rows.get(customer).map(|row| row.value.names.as_slice());
        names.unwrap_or_default().iter().map(|(name, at_ms)| (name.as_str(), *at_ms))
    }

    fn add(&mut self, count: &TrafficCount, name: Option<&str>, now_ms: u64) {
        let row = self.rows.get(count.customer.as_str());
        let mut traffic = row.map(|row| CustomerTraffic::clone(&row.value)).unwrap_or_default();
        traffic.all.add(count.messages, now_ms);
        if let Some(name) = name {
            let has_room = traffic.names.len() < NAMES_MAX;
            match traffic.names.iter_mut().find(|(used, _)| used == name) {
                Some((_, at_ms)) => *at_ms = now_ms,
                None if has_room => traffic.names.push((name.to_owned(), now_ms)),
                None => {
                    let oldest = traffic.names.iter_mut().min_by_key(|(_, at_ms)| *at_ms);
                    if let Some(oldest) = oldest {
                        *oldest = (name.to_owned(), now_ms);
                    }
                }
            }
        }
        self.rows.put(count.customer.as_str().into(), 0, Arc::new(traffic));
    }

    pub(in crate::state) fn forget(&mut self, customer: &str) {
        self.rows.remove(customer);
    }

    pub(in crate::state) fn rows(&self) -> impl Iterator<Item = (String, CustomerTraffic)> {
        let rows = self.rows.sorted().into_iter();
        rows.map(|row| (row.key.to_string(), CustomerTraffic::clone(&row.value)))
    }

    pub(in crate::state) fn restore(&mut self, rows: Vec<(String, CustomerTraffic)>) {
        for (customer, traffic) in rows {
            self.rows.put(customer.into(), 0, Arc::new(traffic));
        }
    }
}

/// Apply a node's report. Customers and names that were removed in the meantime are skipped.
pub(in crate::state) fn count(state: &mut State, counts: &[TrafficCount]) -> Outcome {
    if counts.len() > TRAFFIC_COUNTS_MAX {
        return Err(CommandError::invalid("a report has at most 500 counts"));
    }
    let mut changed = 0;
    for count in counts.iter().filter(|count| state.customers.get(&count.customer).is_some()) {
        let name = count.name.as_deref().filter(|name| state.names.get(name).is_some());
        state.traffic.add(count, name, state.clock_ms);
        changed += 1;
    }
    Ok(changed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(traffic: &mut Traffic, name: Option<&str>, messages: u64, now_ms: u64) {
        let count = TrafficCount { customer: "acme".to_owned(), name: None, messages };
        traffic.add(&count, name, now_ms);
    }

    #[test]
    fn the_load_is_that_of_the_busier_of_two_days() {
        let mut traffic = Traffic::default();
        add(&mut traffic, None, 70, DAY_MS);
        add(&mut traffic, None, 30, DAY_MS + 1);
        assert_eq!(traffic.per_day("acme", DAY_MS + 2), 100);
        assert_eq!(traffic.per_day("acme", 2 * DAY_MS), 100);
        add(&mut traffic, None, 5, 2 * DAY_MS);
        assert_eq!(traffic.per_day("acme", 2 * DAY_MS), 100);
        assert_eq!(traffic.per_day("acme", 3 * DAY_MS), 5);
        assert_eq!(traffic.per_day("acme", 9 * DAY_MS), 0);
    }

    #[test]
    fn the_names_used_last_are_recorded() {
        let mut traffic = Traffic::default();
        add(&mut traffic, Some("mx-a.test"), 1, 5);
        add(&mut traffic, Some("mx-a.test"), 1, 9);
        assert_eq!(traffic.last_use("acme", "mx-a.test"), Some(9));
        assert_eq!(traffic.last_use("acme", "mx-b.test"), None);
        for n in 0..100 {
            add(&mut traffic, Some(&format!("n{n}.test")), 1, 10 + n);
        }
        assert_eq!(traffic.last_use("acme", "n99.test"), Some(109), "the oldest made room");
        assert_eq!(traffic.last_use("acme", "mx-a.test"), None);
        assert_eq!(traffic.rows().next().unwrap().1.names.len(), NAMES_MAX);
    }
}
