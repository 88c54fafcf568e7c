//! Counts the events of the delivery log in memory, until they are written.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use mxfleet_base::smtp::address::domain_to_ascii;
use mxfleet_base::smtp::{Envelope, Recipient};
use mxfleet_base::system::clock::wall_time;
use mxfleet_base::telemetry::delivery_log::{
    Acceptance, Attempt, EarlierResult, Observer, Rejection, Status,
};
use mxfleet_state::{OwnerId, State, StateView, domain_of};
use mxfleet_util::UnixTime;
use mxfleet_util::duration::MINUTE;
use parking_lot::Mutex;

use super::row::{Measure, Reason, Scope, Values};

/// The number of separately locked tables. Threads share a table only if they outnumber the tables.
const SHARDS: usize = 16;

/// The counts for one domain and owner in one minute.
struct Entry {
    owner: OwnerId,
    minute: UnixTime,
    values: Values,
}

/// The in-memory counters of mail since the last flush of the statistics.
pub(super) struct Tally {
    view: Arc<dyn StateView>,
    /// The counts by configured domain. All other mail shares the empty name, so a client cannot
    /// make the maps grow.
    tables: [Mutex<HashMap<String, Vec<Entry>>>; SHARDS],
}

impl Tally {
    pub(super) fn new(view: impl StateView) -> Self {
        Self { view: Arc::new(view), tables: Default::default() }
    }

    /// Records that this host's mail before now is missing from the statistics.
    pub(super) fn mark_counting_start(&self) {
        self.add(None, wall_time(), Values::of(Measure::Began, wall_time().ms()));
    }

    fn count(&self, row: Option<(&str, OwnerId)>, measure: Measure) {
        self.add(row, wall_time(), Values::of(measure, 1));
    }

    /// Adds `values` to the minute of `at`, for the domain and owner in `row`. Allocates only if this
    /// thread's table has no such entry yet.
    fn add(&self, row: Option<(&str, OwnerId)>, at: UnixTime, values: Values) {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local!(static TABLE: usize = THREADS.fetch_add(1, Ordering::Relaxed) % SHARDS);
        let (name, owner) = row.unwrap_or_default();
        let minute = at.truncate(MINUTE);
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

    /// Resets all counts, and passes each to `add` with its scope and the start of its minute.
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
        let host = self.view.node_id().map(Scope::of_host);
        for (name, owner, minute, values) in taken {
            host.into_iter().chain([Scope::FLEET]).for_each(|scope| add(scope, minute, &values));
            if !name.is_empty() {
                add(Scope::of(owner, None), minute, &values);
                add(Scope::of(owner, Some(&name)), minute, &values);
            }
        }
    }
}

/// Returns the configured domain and the owner that mail to `to` counts for. Mail to an alias
/// domain counts for the alias, not its target.
fn counted_domain<'a>(state: &'a State, to: &'a Recipient) -> Option<(&'a str, OwnerId)> {
    let alias = to.original.as_ref().and_then(|given| state.row_of(given.domain()));
    Some((alias.map_or(to.domain_or_wildcard(), |alias| &alias.name), to.owner?))
}

/// Returns what one accepted recipient of a message counts.
fn received(envelope: &Envelope) -> Values {
    let mut values = Values::of(Measure::Accepted, 1);
    values.add(&Values::of(Measure::Received { is_encrypted: envelope.origin.tls.is_some() }, 1));
    values
}

impl Observer for Tally {
    fn accepted(&self, acceptance: &Acceptance<'_>) {
        if !acceptance.envelope.is_generated() && acceptance.envelope.requeued_from.is_none() {
            let (state, values) = (self.view.state(), received(acceptance.envelope));
            for to in &acceptance.envelope.recipients {
                self.add(counted_domain(&state, to), wall_time(), values);
            }
        }
    }

    /// Ignores a transferred message, because the previous host has counted it and its results.
    fn transferred(&self, _: &Acceptance<'_>, _: &[EarlierResult<'_>]) {}

    fn attempted(&self, attempt: &Attempt<'_>) {
        let (envelope, now) = (attempt.envelope, wall_time());
        let is_release = envelope.quarantined.is_some() && envelope.requeued_from.is_none();
        let one = |measure| Values::of(measure, 1);
        let (mut values, at) = match attempt.status {
            // Kept mail was counted when it failed.
            Status::Deferred | Status::Discarded => return,
            Status::Requeued if is_release => (received(envelope), now),
            Status::Requeued => (one(Measure::Requeued), attempt.failed_at.unwrap_or(now).min(now)),
            Status::Sent => (one(Measure::Delivered), now),
            Status::Bounced | Status::Failed => (one(Measure::Failed), now),
            Status::Removed => (one(Measure::Removed), now),
        };
        if let Some(sent) = attempt.encryption.get().filter(|_| attempt.status == Status::Sent) {
            values.add(&one(Measure::Sent { is_encrypted: sent.tls.is_some() }));
        }
        if envelope.is_generated() {
            return;
        }
        let (to, state) = (envelope.recipients.get(attempt.recipient as usize), self.view.state());
        self.add(to.and_then(|to| counted_domain(&state, to)), at, values);
    }

    fn counted(&self, rejection: &Rejection<'_>) {
        self.rejected(rejection);
    }

    fn rejected(&self, rejection: &Rejection<'_>) {
        let Some((_, to)) = rejection.addresses else { return };
        let (state, domain) = (self.view.state(), domain_of(to));
        let row = match domain.bytes().any(|byte| byte.is_ascii_uppercase() || !byte.is_ascii()) {
            true => domain_to_ascii(domain).ok().and_then(|domain| state.row_of(&domain)),
            false => state.row_of(domain),
        };
        let row = row.map(|row| row.name.as_str()).zip(rejection.domain.map(|(_, owner)| owner));
        self.count(row, Measure::Rejected(Reason::of(rejection.kind.name, rejection.reply)));
    }
}
