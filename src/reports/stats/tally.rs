//! Counts the events of the delivery log in memory, until they are written.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};

use mxfleet_base::smtp::Recipient;
use mxfleet_base::smtp::address::domain_to_ascii;
use mxfleet_base::system::clock::wall_time;
use mxfleet_base::telemetry::delivery_log::{
    Acceptance, Attempt, EarlierResult, Observer, Rejection, Status,
};
use mxfleet_cluster::duration::MINUTE;
use mxfleet_cluster::{Cluster, OwnerId, State, UnixTime, domain_of};
use parking_lot::Mutex;

use super::row::{Measure, Reason, Scope, Values};

/// Each thread has a table of its own, unless there are more threads.
const TABLES: usize = 16;

/// The counts for a domain in one minute, while it had one customer.
struct Entry {
    owner: OwnerId,
    minute: UnixTime,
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
        self.add(None, Values::of(Measure::Began, wall_time().ms()));
    }

    fn count(&self, row: Option<(&str, OwnerId)>, measure: Measure) {
        self.add(row, Values::of(measure, 1));
    }

    /// Allocates only for a domain that has had no mail since the last but one `take`.
    fn add(&self, row: Option<(&str, OwnerId)>, values: Values) {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local!(static TABLE: usize = THREADS.fetch_add(1, Ordering::Relaxed) % TABLES);
        let (name, owner) = row.unwrap_or_default();
        let minute = wall_time().truncate(MINUTE);
        let mut table = self.tables[TABLE.with(|index| *index)].lock();
        let last = table.get_mut(name).and_then(|entries| entries.last_mut());
        match last.filter(|last| last.minute == minute && last.owner == owner) {
            Some(last) => last.values.add(&values),
            None => {
                let entry = Entry { owner, minute, values };
                table.entry(name.to_owned()).or_default().push(entry);
            }
        }
    }

    /// Pass all counts since the last call to `add`, with the start of their minute in milliseconds.
    pub(super) fn take(&self, mut add: impl FnMut(Scope, UnixTime, &Values)) {
        let mut taken = Vec::new();
        for table in &self.tables {
            table.lock().retain(|name, entries| {
                entries.retain(|entry| entry.values != Values::default());
                for Entry { owner, minute, values } in entries.iter_mut() {
                    taken.push((name.clone(), *owner, *minute, std::mem::take(values)));
                }
                !entries.is_empty()
            });
        }
        let host = self.cluster.node_id().map(Scope::of_host);
        for (name, owner, minute, values) in taken {
            host.into_iter().chain([Scope::FLEET]).for_each(|scope| add(scope, minute, &values));
            if !name.is_empty() {
                add(Scope::of(owner, None), minute, &values);
                add(Scope::of(owner, Some(&name)), minute, &values);
            }
        }
    }
}

/// The row of the address that the client gave: an alias counts its own mail.
fn row_of<'a>(state: &'a State, to: &'a Recipient) -> Option<(&'a str, OwnerId)> {
    let alias = to.original.as_ref().and_then(|given| state.row_of(given.domain()));
    Some((alias.map_or(to.row(), |alias| &alias.name), to.owner?))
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
            // Kept mail was counted when it failed.
            Status::Deferred | Status::Requeued | Status::Discarded => return,
            Status::Sent => Measure::Delivered,
            Status::Bounced | Status::Failed => Measure::Failed,
            Status::Removed => Measure::Removed,
        };
        let (envelope, state) = (attempt.envelope, self.cluster.view());
        if envelope.is_generated() {
            return;
        }
        let to = envelope.recipients.get(attempt.recipient as usize);
        self.count(to.and_then(|to| row_of(&state, to)), measure);
    }

    fn counted(&self, rejection: &Rejection<'_>) {
        self.rejected(rejection);
    }

    fn rejected(&self, rejection: &Rejection<'_>) {
        let Some((_, to)) = rejection.addresses else { return };
        let (state, domain) = (self.cluster.view(), domain_of(to));
        let row = match domain.bytes().any(|byte| byte.is_ascii_uppercase() || !byte.is_ascii()) {
            true => domain_to_ascii(domain).ok().and_then(|domain| state.row_of(&domain)),
            false => state.row_of(domain),
        };
        let row = row.map(|row| row.name.as_str()).zip(rejection.domain.map(|(_, owner)| owner));
        self.count(row, Measure::Rejected(Reason::of(rejection.kind.name, rejection.reply)));
    }
}
