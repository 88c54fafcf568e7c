//! Counts the events of the delivery log in memory, until they are written.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use mxfleet_base::smtp::address::domain_to_ascii;
use mxfleet_base::smtp::{Address, Recipient};
use mxfleet_base::system::clock::wall_time;
use mxfleet_base::telemetry::delivery_log::{
    Acceptance, Attempt, EarlierResult, Observer, Rejection, Status,
};
use mxfleet_state::{OwnerId, State, StateView, domain_of};
use mxfleet_util::UnixTime;
use mxfleet_util::duration::{DAY, MINUTE};
use parking_lot::Mutex;

use super::mailboxes::MailboxDays;
use super::row::{Measure, Reason, Scope, Values};

/// The number of separately locked tables. Threads share a table only if they outnumber the tables.
const SHARDS: usize = 16;

/// The counts for one domain and owner in one minute.
struct Entry {
    owner: OwnerId,
    minute: UnixTime,
    counts: Counts,
}

#[derive(Default, PartialEq)]
struct Counts {
    values: Values,
    /// The messages that have counted for the customer under another of its domains.
    repeated: Values,
    /// The addresses to which mail was delivered.
    mailboxes: Vec<Address>,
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

    fn add(&self, row: Option<(&str, OwnerId)>, at: UnixTime, values: Values) {
        self.change(row, at, |counts| counts.values.add(&values));
    }

    /// Changes the counts of the minute of `at`, for the domain and owner in `row`. Allocates only if
    /// this thread's table has no such entry yet.
    fn change(&self, row: Option<(&str, OwnerId)>, at: UnixTime, change: impl FnOnce(&mut Counts)) {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local!(static TABLE: usize = THREADS.fetch_add(1, Ordering::Relaxed) % SHARDS);
        let (name, owner) = row.unwrap_or_default();
        let minute = at.truncate(MINUTE);
        let mut table = self.tables[TABLE.with(|index| *index)].lock();
        let last = table.get_mut(name).and_then(|entries| entries.last_mut());
        match last.filter(|last| last.minute == minute && last.owner == owner) {
            Some(last) => change(&mut last.counts),
            None => {
                let mut entry = Entry { owner, minute, counts: Counts::default() };
                change(&mut entry.counts);
                table.entry(name.to_owned()).or_default().push(entry);
            }
        }
    }

    /// Resets all counts, and passes each to `add` with its scope and the start of its minute.
    /// Returns the mailboxes that have received mail.
    pub(super) fn take(
        &self,
        mut add: impl FnMut(Scope, UnixTime, &Values),
    ) -> HashSet<MailboxDays> {
        let mut taken = Vec::new();
        for table in &self.tables {
            table.lock().retain(|name, entries| {
                entries.retain(|entry| entry.counts != Counts::default());
                for Entry { owner, minute, counts } in entries.iter_mut() {
                    taken.push((name.clone(), *owner, *minute, std::mem::take(counts)));
                }
                !entries.is_empty()
            });
        }
        let (host, state) = (self.view.node_id().map(Scope::of_host), self.view.state());
        let mut all_mailboxes = HashSet::new();
        for (name, owner, minute, Counts { mut values, repeated, mailboxes }) in taken {
            host.into_iter().chain([Scope::FLEET]).for_each(|scope| add(scope, minute, &values));
            if name.is_empty() {
                continue;
            }
            let domain = Scope::of(owner, Some(&name));
            add(Scope::of(owner, None), minute, &values);
            values.add(&repeated);
            add(domain, minute, &values);
            for address in HashSet::<&str>::from_iter(mailboxes.iter().map(Address::as_str)) {
                let mailbox = state.canonical_mailbox(address);
                all_mailboxes.insert(MailboxDays::new(domain, &mailbox, minute.periods(DAY)));
            }
        }
        all_mailboxes
    }

    /// Counts the recipients of a message, and the message once for each domain and customer.
    fn count_message(&self, Acceptance { envelope, bytes, .. }: &Acceptance<'_>) {
        let (state, now) = (self.view.state(), wall_time());
        let mut recipient = Values::of(Measure::Accepted, 1);
        recipient
            .add(&Values::of(Measure::Received { is_encrypted: envelope.origin.tls.is_some() }, 1));
        let mut message = Values::of(Measure::Messages, 1);
        message.add(&Values::of(Measure::Bytes, *bytes));

        let mut counted = Vec::<Option<(&str, OwnerId)>>::new();
        for to in &envelope.recipients {
            let row = counted_domain(&state, to);
            let is_new_domain = !counted.contains(&row);
            let is_new_owner = counted.iter().all(|other| other.unzip().1 != row.unzip().1);
            self.change(row, now, |counts| {
                counts.values.add(&recipient);
                if is_new_owner {
                    counts.values.add(&message);
                } else if is_new_domain {
                    counts.repeated.add(&message);
                }
            });
            counted.extend(is_new_domain.then_some(row));
        }
    }
}

/// Returns the configured domain and the owner that mail to `to` counts for. Mail to an alias
/// domain counts for the alias, not its target.
fn counted_domain<'a>(state: &'a State, to: &'a Recipient) -> Option<(&'a str, OwnerId)> {
    let alias = to.original.as_ref().and_then(|given| state.row_of(given.domain()));
    Some((alias.map_or(to.domain_or_wildcard(), |alias| &alias.name), to.owner?))
}

impl Observer for Tally {
    fn accepted(&self, acceptance: &Acceptance<'_>) {
        if !acceptance.envelope.is_generated() && acceptance.envelope.requeued_from.is_none() {
            self.count_message(acceptance);
        }
    }

    fn quarantined(&self, to: &Recipient) {
        self.count(counted_domain(&self.view.state(), to), Measure::Quarantined);
    }

    fn released(&self, acceptance: &Acceptance<'_>) {
        self.count_message(acceptance);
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
            Status::Requeued if is_release => return,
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
        // A mailbox counts under its own domain, also if an alias has led to it.
        if let Some(to) = to.filter(|_| attempt.status == Status::Sent) {
            let row = to.owner.map(|owner| (to.domain_or_wildcard(), owner));
            self.change(row, at, |counts| counts.mailboxes.push(to.address.clone()));
        }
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
