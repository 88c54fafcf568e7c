//! Counts the events of the delivery log in memory, until they are written.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};

use mxfleet_cluster::{Cluster, Domain, State, domain_of};
use parking_lot::Mutex;

use super::row::{HOUR_MS, Measure, Reason, Scope, Values};
use crate::base::smtp::Recipient;
use crate::base::smtp::address::domain_to_ascii;
use crate::base::system::clock::wall_ms;
use crate::base::telemetry::delivery_log::{
    Acceptance, Attempt, EarlierResult, Observer, Rejection, Status,
};

/// Each thread has a table of its own, unless there are more threads.
const TABLES: usize = 16;

/// The counts for a domain in one hour, while it had one customer.
struct Entry {
    customer: String,
    hour: u64,
    values: Values,
}

/// The counts that are not written yet.
pub(super) struct Tally {
    cluster: Cluster,
    /// By the names of rows, so a client cannot add keys. All other mail has the empty name.
    tables: [Mutex<HashMap<String, Vec<Entry>>>; TABLES],
}

impl Tally {
    pub(super) fn new(cluster: Cluster) -> Self {
        Self { cluster, tables: Default::default() }
    }

    /// Record that earlier mail of this host is not in the statistics.
    pub(super) fn begin(&self) {
        self.add(None, Values::of(Measure::Began, wall_ms()));
    }

    fn count(&self, row: Option<&Domain>, measure: Measure) {
        self.add(row, Values::of(measure, 1));
    }

    /// Allocates only for a domain that has had no mail since the last but one `take`.
    fn add(&self, row: Option<&Domain>, values: Values) {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local!(static TABLE: usize = THREADS.fetch_add(1, Ordering::Relaxed) % TABLES);
        let (name, customer) = row.map_or(("", ""), |row| (&row.name, &row.customer));
        let hour = wall_ms() / HOUR_MS;
        let mut table = self.tables[TABLE.with(|index| *index)].lock();
        let last = table.get_mut(name).and_then(|entries| entries.last_mut());
        match last.filter(|last| last.hour == hour && last.customer == customer) {
            Some(last) => last.values.add(&values),
            None => {
                let entry = Entry { customer: customer.to_owned(), hour, values };
                table.entry(name.to_owned()).or_default().push(entry);
            }
        }
    }

    /// Pass all counts since the last call to `add`, with the start of their hour in milliseconds.
    pub(super) fn take(&self, mut add: impl FnMut(Scope, u64, &Values)) {
        let mut taken = Vec::new();
        for table in &self.tables {
            table.lock().retain(|name, entries| {
                entries.retain(|entry| entry.values != Values::default());
                for Entry { customer, hour, values } in entries.iter_mut() {
                    taken.push((name.clone(), customer.clone(), *hour, std::mem::take(values)));
                }
                !entries.is_empty()
            });
        }
        for (name, customer, hour, values) in taken {
            add(Scope::FLEET, hour * HOUR_MS, &values);
            if !name.is_empty() {
                add(Scope::of(&customer, None), hour * HOUR_MS, &values);
                add(Scope::of(&customer, Some(&name)), hour * HOUR_MS, &values);
            }
        }
    }
}

/// The row of the address that the client gave: an alias counts its own mail.
fn row_of<'a>(state: &'a State, to: &Recipient) -> Option<&'a Domain> {
    let alias = to.original.as_ref().and_then(|given| state.row_of(given.domain()));
    let target = state.row_of_queue(to.row())?;
    Some(alias.filter(|alias| alias.customer == target.customer).unwrap_or(target))
}

impl Observer for Tally {
    fn accepted(&self, acceptance: &Acceptance<'_>) {
        if !acceptance.envelope.is_generated() {
            let state = self.cluster.view();
            for to in &acceptance.envelope.recipients {
                self.count(row_of(&state, to), Measure::Accepted);
            }
        }
    }

    /// The other host has counted the message and its results.
    fn transferred(&self, _: &Acceptance<'_>, _: &[EarlierResult<'_>]) {}

    fn attempted(&self, attempt: &Attempt<'_>) {
        let measure = match attempt.status {
            Status::Deferred => return,
            Status::Sent => Measure::Delivered,
            Status::Bounced | Status::Failed => Measure::Failed,
            Status::Removed => Measure::Removed,
        };
        let (envelope, state) = (attempt.envelope, self.cluster.view());
        if envelope.is_generated() {
            return;
        }
        // Mail that was accepted for a former customer is not that of the present one.
        let accepted_ms = envelope.origin.received_at_us / 1000;
        let is_own = |row: &&Domain| {
            state.domains().owned_ms(row).iter().any(|period| period.contains(&accepted_ms))
        };
        let to = envelope.recipients.get(attempt.recipient as usize);
        self.count(to.and_then(|to| row_of(&state, to)).filter(is_own), measure);
    }

    fn rejected(&self, rejection: &Rejection<'_>) {
        let Some((_, to)) = rejection.addresses else { return };
        let (state, domain) = (self.cluster.view(), domain_of(to));
        let row = match domain.bytes().any(|byte| byte.is_ascii_uppercase() || !byte.is_ascii()) {
            true => domain_to_ascii(domain).ok().and_then(|domain| state.row_of(&domain)),
            false => state.row_of(domain),
        };
        self.count(row, Measure::Rejected(Reason::of(rejection.kind.name, rejection.reply)));
    }
}
