//! The history of incidents, with the mail that waited during each.
//!
//! The history is updated from the open incidents whenever a host reports, and with each tick. Each
//! domain has its own quota, so no customer can push out the outages of another.
//!
//! The mail of an outage is a maximum, not a sum: each host reports the most messages that were in
//! its queue at once, by the host that had accepted them. So a report can be repeated, needs no
//! memory after a restart, and does not grow when mail is transferred.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use mxfleet_util::duration::days;
use mxfleet_util::{AgreedTime, UnixTime};
use serde::{Deserialize, Serialize};

use super::{Cause, Incident, ProblemKind};
use crate::domains::Domain;
use crate::table::{Table, save_fields};
use crate::text::shorten_reply;
use crate::{HostId, State};

/// How long an outage is kept after its end, in days: as long as the status page looks back.
pub const OUTAGE_RETENTION_DAYS: u64 = 90;
/// How many of a domain's newest outages are kept. With `REPLY_BYTES_MAX` and `HOSTS_MAX`, they
/// take at most about 20 KiB.
const OUTAGES_MAX: usize = 30;
const REPLY_BYTES_MAX: usize = 300;
/// The most hosts whose waiting mail is counted for one outage. Fleets are expected to be smaller.
const HOSTS_MAX: usize = 32;
/// The time that our hosts may need, after a fault of their own, to reach all customers' servers
/// again.
const HOST_RECOVERY_TIME: Duration = Duration::from_mins(10);
/// How long after the end of an outage a report of its problem counts as late, and opens no new
/// outage.
const REPORT_DELAY_MAX: Duration = Duration::from_mins(1);

/// The stored record of an ongoing or past incident of a domain's server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outage {
    /// When the outage began. This time identifies the outage within its domain.
    pub began_at: UnixTime,
    /// When the outage ended; `None` while it lasts.
    pub ended_at: Option<UnixTime>,
    /// The kind of problem that the server had most recently in this outage.
    pub kind: ProblemKind,
    /// The server's reply, or why it could not be reached.
    pub reply: String,
    /// Whether the server worked for some host that never had the problem during the outage.
    pub is_partial: bool,
    /// The peak number of messages that waited in one queue, keyed by the host that had accepted
    /// them. A transfer does not change that key, so no message counts twice.
    waited: BTreeMap<HostId, u64>,
    /// The names of the hosts that have had the problem. The set is emptied when the outage ends.
    failed: BTreeSet<String>,
    /// When our own hosts were last the cause, if within [`HOST_RECOVERY_TIME`]. While this is set,
    /// the outage is hidden.
    ours_at: Option<UnixTime>,
}

/// How many messages waited in the queue of one host during an outage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitedMail {
    /// The domain name, in lowercase A-labels.
    pub domain: String,
    /// The start of the outage, which identifies it; see [`Outage::began_at`].
    pub began_at: UnixTime,
    /// The host that had accepted the waiting messages.
    pub accepted_by: HostId,
    /// The most messages that waited at one time.
    pub messages: u64,
}

impl Outage {
    /// Returns the number of messages that waited for the server, summed over all hosts.
    pub fn messages(&self) -> u64 {
        self.waited.values().fold(0, |sum, messages| sum.saturating_add(*messages))
    }

    fn new(began_at: UnixTime, kind: ProblemKind) -> Self {
        let (reply, waited, failed) = Default::default();
        let (ended_at, ours_at) = (None, None);
        Self { began_at, ended_at, kind, reply, is_partial: false, waited, failed, ours_at }
    }

    /// Returns whether the count in `mail` should be stored: it exceeds the recorded count of its
    /// host, or is the first and there is room.
    fn needs_count(&self, mail: &WaitedMail) -> bool {
        match self.waited.get(&mail.accepted_by) {
            Some(known) => *known < mail.messages,
            None => self.waited.len() < HOSTS_MAX,
        }
    }

    /// Returns the outage, updated with the current state of its `incident`.
    fn updated_from(mut self, incident: &Incident<'_>, now: UnixTime) -> Self {
        self.kind = incident.kind;
        self.reply = shorten_reply(incident.reply, REPLY_BYTES_MAX);
        self.failed.extend(incident.failing.iter().map(|name| (*name).to_owned()));
        self.is_partial = incident.working.iter().any(|name| !self.failed.contains(*name));
        self.ours_at = match incident.cause {
            Cause::Host => Some(now),
            Cause::Server | Cause::Path => self.ours_at.filter(|at| now < *at + HOST_RECOVERY_TIME),
        };
        self
    }
}

/// The outages of a domain, the oldest first. Never empty.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DomainOutages {
    outages: Vec<Outage>,
}

impl DomainOutages {
    fn ongoing(&self) -> Option<&Outage> {
        self.outages.last().filter(|outage| outage.ended_at.is_none())
    }
}

/// The outage history, keyed by domain name.
#[derive(Debug, Clone, Default)]
pub(crate) struct Outages(Arc<BTreeMap<Arc<str>, Arc<DomainOutages>>>);

impl Table for Outages {
    save_fields!(0);

    fn expire(state: &mut State) {
        follow(state);
    }

    fn forget_domain(&mut self, domain: &str) {
        if self.0.contains_key(domain) {
            Arc::make_mut(&mut self.0).remove(domain);
        }
    }
}

impl Outages {
    /// Records how many messages waited during an outage. Repeating a count has no effect.
    pub(super) fn record_waited_mail(&mut self, mail: &WaitedMail) {
        let Some(mut row) = self.0.get(mail.domain.as_str()).cloned() else { return };
        let is_meant = |outage: &&mut Outage| outage.began_at == mail.began_at;
        let outage = Arc::make_mut(&mut row).outages.iter_mut().find(is_meant);
        if let Some(outage) = outage.filter(|outage| outage.needs_count(mail)) {
            outage.waited.insert(mail.accepted_by, mail.messages);
            Arc::make_mut(&mut self.0).insert(mail.domain.as_str().into(), row);
        }
    }

    fn put(&mut self, domain: &str, row: DomainOutages) {
        if row.outages.is_empty() {
            self.forget_domain(domain);
        } else if self.0.get(domain).is_none_or(|known| **known != row) {
            Arc::make_mut(&mut self.0).insert(domain.into(), Arc::new(row));
        }
    }
}

/// Begins, updates and ends outages to match the open incidents, and deletes expired outages.
pub(crate) fn follow(state: &mut State) {
    let (now, mut outages) = (state.clock, state.outages.clone());
    if state.has_version(super::SHARED_SINCE) {
        state.incidents.discard_in_maintenance(now);
    }
    // This is concluded from all reports, and stored so that one incident can be read by itself.
    state.incidents.faulty = state.incidents().faulty_hosts(AgreedTime::new(now));
    let is_old =
        |outage: &Outage| outage.ended_at.is_some_and(|at| at + days(OUTAGE_RETENTION_DAYS) < now);
    let incidents = state.incidents().open(AgreedTime::new(now));
    let failing: BTreeSet<&str> = incidents.iter().map(|incident| &*incident.route.name).collect();
    for (domain, row) in state.outages.0.iter() {
        let has_ended = row.ongoing().is_some() && !failing.contains(&**domain);
        if has_ended || row.outages.first().is_some_and(is_old) {
            let mut row = DomainOutages::clone(row);
            if let Some(mut last) = row.outages.pop_if(|_| has_ended) {
                (last.ended_at, last.failed) = (Some(now), BTreeSet::new());
                row.outages.extend(last.ours_at.is_none().then_some(last));
            }
            row.outages.retain(|outage| !is_old(outage));
            outages.put(domain, row);
        }
    }
    for incident in &incidents {
        let known = outages.0.get(incident.route.name.as_str());
        let mut all = known.map(|row| row.outages.clone()).unwrap_or_default();
        let ongoing = all.pop_if(|last| last.ended_at.is_none());
        let ended_at = all.last().and_then(|last| last.ended_at).filter(|_| ongoing.is_none());
        if ended_at.is_some_and(|at| incident.since < at && now < at + REPORT_DELAY_MAX) {
            continue;
        }
        let outage = ongoing
            .unwrap_or_else(|| Outage::new(start_time(state, incident, all.last()), incident.kind));
        all.drain(..all.len().saturating_sub(OUTAGES_MAX - 1));
        all.push(outage.updated_from(incident, now));
        let row = DomainOutages { outages: all };
        outages.put(&incident.route.name, row);
    }
    state.outages = outages;
}

/// Returns the start time for a new outage. A problem that dates from before the end of the
/// previous outage (as with maintenance) or a change of owner counts from now.
fn start_time(state: &State, incident: &Incident<'_>, previous: Option<&Outage>) -> UnixTime {
    let earliest = previous
        .and_then(|outage| outage.ended_at)
        .unwrap_or(UnixTime::EPOCH)
        .max(state.domains.former.ended_at(incident.domain));
    if incident.since < earliest { state.clock } else { incident.since }
}

/// The outages of customers' servers. Faults of our own hosts and maintenance are not among them.
#[derive(Debug, Clone, Copy)]
pub struct OutagesView<'a> {
    pub(crate) state: &'a State,
}

impl<'a> OutagesView<'a> {
    /// Returns the outages that `domain` has had under its present owner, newest first.
    pub fn of_domain(self, domain: &str) -> impl Iterator<Item = &'a Outage> + use<'a> {
        let all = self.row(domain).into_iter().flat_map(|row| row.outages.iter().rev());
        all.filter(|outage| outage.ours_at.is_none())
    }

    /// Returns the outages of the routes that the mail of the domain `row` takes, newest first.
    pub fn of_routes(self, row: &'a Domain) -> Vec<(&'a Domain, &'a Outage)> {
        let routes = self.state.domains.routes(row);
        let of_route = |route: &'a Domain| self.of_domain(&route.name).map(move |it| (route, it));
        let mut all = Vec::from_iter(routes.flat_map(of_route));
        all.sort_by_key(|(_, outage)| Reverse(outage.began_at));
        all
    }

    /// Returns the start of a domain's ongoing outage, whatever its cause.
    pub fn ongoing_since(self, domain: &str) -> Option<UnixTime> {
        Some(self.row(domain)?.ongoing()?.began_at)
    }

    /// Returns whether reporting the count in `mail` would change the record of its outage.
    pub fn needs_count(self, mail: &WaitedMail) -> bool {
        let mut all = self.row(&mail.domain).into_iter().flat_map(|row| &row.outages);
        all.any(|outage| outage.began_at == mail.began_at && outage.needs_count(mail))
    }

    fn row(self, domain: &str) -> Option<&'a DomainOutages> {
        self.state.outages.0.get(domain).map(AsRef::as_ref)
    }
}

impl State {
    /// Returns the outages, which are the history of incidents.
    pub fn outages(&self) -> OutagesView<'_> {
        OutagesView { state: self }
    }
}
