//! Reports the traffic of this node: messages by customer and MX name.
//!
//! A report is one command of limited size, sent every few minutes. Half of it is reserved for
//! retiring MX names, whose customers are reported in rotation even if they receive little: traffic
//! keeps a name from being removed. The rest holds the largest counts. Counts that do not fit, or
//! that fail for lack of a quorum, carry over to the next report.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use mxfleet_base::smtp::Envelope;
use mxfleet_base::system::clock::wall_time;
use mxfleet_cluster::Cluster;
use mxfleet_state::names::{NameStage, TRAFFIC_COUNTS_MAX, TrafficCount};
use mxfleet_state::{Command, State, settings};
use mxfleet_util::workers::{idle, stopped};
use parking_lot::Mutex;
use tokio::time::sleep;

/// The most customers that are counted between two reports. Further customers are ignored.
const CUSTOMERS_MAX: usize = 20_000;
/// The number of entries in a report for which retiring MX names take priority over larger counts.
const RETIRING_MAX: usize = TRAFFIC_COUNTS_MAX / 2;
/// The most MX names that are counted separately for one customer.
const NAMES_MAX: usize = 32;
/// The actor name of this task's commands, for the audit log.
const ACTOR: &str = "node";

/// A shared counter of the messages that this host accepts, by customer and MX name.
#[derive(Clone)]
pub struct TrafficMeter {
    cluster: Cluster,
    tally: Arc<Mutex<PendingCounts>>,
}

/// The message counts that have not been reported to the fleet yet.
#[derive(Debug, Default)]
struct PendingCounts {
    customers: HashMap<Box<str>, CustomerCounts>,
    /// The number of reports so far, which serves to measure the age of a count.
    reports: u64,
}

/// The message counts of one customer: one for each MX name, and one for mail without a known MX
/// name.
#[derive(Debug, Default)]
struct CustomerCounts {
    unnamed: u64,
    named: Vec<NameCount>,
}

#[derive(Debug)]
struct NameCount {
    name: Box<str>,
    messages: u64,
    /// How many reports had been made when the first of these messages was counted.
    since: u64,
}

impl CustomerCounts {
    fn add(&mut self, name: Option<&str>, messages: u64, since: u64) {
        let Some(name) = name else {
            self.unnamed += messages;
            return;
        };
        let room = self.named.len() < NAMES_MAX;
        match self.named.iter_mut().find(|known| *known.name == *name) {
            Some(known) => {
                known.messages += messages;
                known.since = known.since.min(since);
            }
            None if room => self.named.push(NameCount { name: name.into(), messages, since }),
            None => self.unnamed += messages,
        }
    }
}

impl TrafficMeter {
    /// Creates a meter that reports its counts to `cluster`.
    pub fn new(cluster: Cluster) -> Self {
        Self { cluster, tally: Arc::default() }
    }

    /// Counts an accepted message, once for each customer among its recipients.
    pub fn count(&self, envelope: &Envelope) {
        let view = self.cluster.view();
        let mut seen: Vec<&str> = Vec::with_capacity(1);
        for recipient in &envelope.recipients {
            let Some(domain) = view.domains().get(recipient.domain_or_wildcard()) else { continue };
            if !seen.contains(&domain.customer.as_str()) {
                seen.push(&domain.customer);
            }
        }
        let mut tally = self.tally.lock();
        for customer in seen {
            tally.add(customer, envelope.origin.mx_name.as_deref(), 1);
        }
    }

    /// Reports the counts every `mx.traffic_interval`, until the stop.
    pub async fn run(self) {
        loop {
            let every = self.cluster.view().settings().get(settings::mx::TRAFFIC_INTERVAL);
            tokio::select! {
                () = idle(sleep(every)) => self.report().await,
                () = self.interval_changed(every) => {}
                () = stopped() => return,
            }
        }
    }

    /// Waits until the setting `mx.traffic_interval` differs from `every`.
    async fn interval_changed(&self, every: Duration) {
        let mut changed = self.cluster.watch();
        let now = |state: &State| state.settings().get(settings::mx::TRAFFIC_INTERVAL);
        while now(&self.cluster.view()) == every {
            if changed.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    async fn report(&self) {
        let view = self.cluster.view();
        let customers = self.tally.lock().take();
        let (counts, rest) = split_for_report(customers, &retiring(&view));
        self.tally.lock().put_back(rest);
        if counts.is_empty() {
            return;
        }
        let command = Command::Traffic(counts.clone());
        if let Err(error) = self.cluster.change(ACTOR, wall_time(), command).await {
            tracing::debug!(%error, "cannot report the traffic yet");
            let mut tally = self.tally.lock();
            for count in counts {
                tally.add(&count.customer, count.name.as_deref(), count.messages);
            }
        }
    }
}

/// Returns the MX names that are being retired.
fn retiring(state: &State) -> BTreeSet<&str> {
    let is_retiring = |stage| matches!(stage, NameStage::Retiring { .. });
    state.names().iter().filter(|row| is_retiring(row.stage)).map(|row| row.name.as_str()).collect()
}

impl PendingCounts {
    fn add(&mut self, customer: &str, name: Option<&str>, messages: u64) {
        self.put(customer, name, messages, self.reports);
    }

    fn put(&mut self, customer: &str, name: Option<&str>, messages: u64, since: u64) {
        if let Some(known) = self.customers.get_mut(customer) {
            known.add(name, messages, since);
        } else if self.customers.len() < CUSTOMERS_MAX {
            self.customers.entry(customer.into()).or_default().add(name, messages, since);
        }
    }

    fn take(&mut self) -> HashMap<Box<str>, CustomerCounts> {
        self.reports += 1;
        std::mem::take(&mut self.customers)
    }

    fn put_back(&mut self, rest: Vec<(TrafficCount, u64)>) {
        for (count, since) in rest {
            self.put(&count.customer, count.name.as_deref(), count.messages, since);
        }
    }
}

/// Splits the counts into the next report and a remainder, in which each count keeps its age. In
/// the remainder, only retiring MX names are counted separately.
fn split_for_report(
    customers: HashMap<Box<str>, CustomerCounts>,
    retiring: &BTreeSet<&str>,
) -> (Vec<TrafficCount>, Vec<(TrafficCount, u64)>) {
    let (mut first, mut rest) = (Vec::new(), Vec::new());
    let is_retiring =
        |name: &Option<String>| name.as_deref().is_some_and(|name| retiring.contains(name));
    for (customer, CustomerCounts { unnamed, named }) in customers {
        let named =
            named.into_iter().map(|row| (Some(String::from(row.name)), row.messages, row.since));
        let rows = named.chain([(None, unnamed, 0)]).filter(|(_, messages, _)| *messages > 0);
        for (name, messages, since) in rows {
            let count = TrafficCount { customer: customer.to_string(), name, messages };
            if is_retiring(&count.name) { &mut first } else { &mut rest }.push((count, since));
        }
    }
    first.sort_unstable_by(|(a, a_since), (b, b_since)| {
        (a_since, &a.customer, &a.name).cmp(&(b_since, &b.customer, &b.name))
    });
    rest.append(&mut first.split_off(first.len().min(RETIRING_MAX)));
    rest.sort_unstable_by(|(a, _), (b, _)| {
        (b.messages, &a.customer, &a.name).cmp(&(a.messages, &b.customer, &b.name))
    });
    let mut left = rest.split_off(rest.len().min(TRAFFIC_COUNTS_MAX - first.len()));
    for (count, _) in left.iter_mut().filter(|(count, _)| !is_retiring(&count.name)) {
        count.name = None;
    }
    (first.into_iter().chain(rest).map(|(count, _)| count).collect(), left)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(tally: &mut PendingCounts, retiring: &BTreeSet<&str>) -> Vec<TrafficCount> {
        let (counts, rest) = split_for_report(tally.take(), retiring);
        tally.put_back(rest);
        counts
    }

    #[test]
    fn the_largest_counts_are_reported_first_and_none_is_lost() {
        let (mut tally, retiring) = (PendingCounts::default(), BTreeSet::new());
        for n in 0..600_u64 {
            tally.add(&format!("c{n}"), Some("mx-a.relay.test"), n + 1);
        }
        tally.add("c1", None, 5000);
        let counts = report(&mut tally, &retiring);
        assert_eq!(counts.len(), TRAFFIC_COUNTS_MAX);
        assert_eq!((counts[0].customer.as_str(), counts[0].messages), ("c1", 5000));
        let rest = report(&mut tally, &retiring);
        let all: u64 = counts.iter().chain(&rest).map(|count| count.messages).sum();
        assert_eq!((rest.len(), all), (101, 5000 + 600 * 601 / 2));
        assert!(report(&mut tally, &retiring).is_empty());
        for n in 0..100 {
            tally.add("c1", Some(&format!("n{n}.test")), 1);
        }
        let counts = report(&mut tally, &retiring);
        assert_eq!(counts.len(), NAMES_MAX + 1);
        assert_eq!(counts.iter().map(|count| count.messages).sum::<u64>(), 100, "none is lost");
    }

    #[test]
    fn every_customer_of_a_retiring_name_is_reported_in_rotation() {
        const CUSTOMERS: usize = 10_000;
        const LARGE: usize = 1000;
        const OLD: &str = "mx-old.relay.test";
        let (mut tally, retiring) = (PendingCounts::default(), BTreeSet::from([OLD]));
        let mut reported = BTreeSet::new();
        for n in 0..CUSTOMERS {
            tally.add(&format!("small{n}"), Some(OLD), 1);
        }
        for number in 1..=(CUSTOMERS + LARGE) / RETIRING_MAX {
            // Large customers receive more through both names all the time.
            for n in 0..LARGE {
                tally.add(&format!("large{n}"), Some(OLD), 1000);
                tally.add(&format!("large{n}"), Some("mx-new.relay.test"), 2000);
            }
            let counts = report(&mut tally, &retiring);
            assert!(counts.len() <= TRAFFIC_COUNTS_MAX);
            let large = counts.iter().filter(|count| count.messages >= 2000).count();
            assert!(large >= TRAFFIC_COUNTS_MAX - RETIRING_MAX, "{large} in report {number}");
            let small = counts.into_iter().filter(|count| count.customer.starts_with("small"));
            reported.extend(small.map(|count| count.customer));
        }
        assert_eq!(reported.len(), CUSTOMERS);
    }
}
