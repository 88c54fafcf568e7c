//! Buffers the events of this host that are not in the audit log yet. This module does no I/O.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use mxfleet_state::{AuditEvent, AuditKind};
use mxfleet_util::UnixTime;

/// The most events that may wait for a quorum. They take at most 7 MB.
const WAITING_MAX: usize = 10_000;
/// The most events of one actor and kind that are accepted until the buffer has been emptied.
const EVENTS_PER_ACTOR_MAX: usize = 500;
/// A search that is repeated within this time, as by reloading a page, is not recorded again.
const SEARCH_REPEAT_WINDOW: Duration = Duration::from_mins(1);
/// The most searches that are remembered to detect repeats. Further searches are recorded each
/// time.
const SEARCHES_MAX: usize = 1000;
/// The minimum time between two summaries of failed logins.
const SUMMARY_INTERVAL: Duration = Duration::from_secs(10);
/// The most pairs of client and reason that a summary of failed logins lists. The rest are only
/// counted.
const CLIENTS_MAX: usize = 5;

/// The audit events that wait to be replicated, and the counts that will be summarized.
#[derive(Debug, Default)]
pub(super) struct PendingEvents {
    waiting: VecDeque<AuditEvent>,
    /// The numbers of waiting events by kind and actor.
    counts: HashMap<(AuditKind, String), usize>,
    /// The number of events that were dropped for lack of room, by kind.
    left_out: BTreeMap<AuditKind, u64>,
    /// When each search was last made, by actor and command line.
    searches: HashMap<(String, String), UnixTime>,
    /// Failed logins since the last summary, by client and reason.
    failures: BTreeMap<(IpAddr, &'static str), u64>,
    other_failures: u64,
    summarized_at: UnixTime,
}

impl PendingEvents {
    /// Buffers `event`, or only counts it if there is no room.
    pub(super) fn push(&mut self, event: AuditEvent) {
        let key = (event.kind, event.actor.clone());
        let count = self.counts.get(&key).copied().unwrap_or(0);
        // Failed logins get only a quarter of the buffer, because attackers can use any number of
        // addresses.
        let is_stranger = event.kind == AuditKind::FailedLogin;
        let waiting_max = if is_stranger { WAITING_MAX / 4 } else { WAITING_MAX };
        if count >= EVENTS_PER_ACTOR_MAX || self.waiting.len() >= waiting_max {
            *self.left_out.entry(event.kind).or_default() += 1;
        } else {
            self.counts.insert(key, count + 1);
            self.waiting.push_back(event);
        }
    }

    /// Removes and returns up to `count` of the oldest events. When the buffer becomes empty,
    /// appends records of how many events were dropped.
    pub(super) fn take(&mut self, count: usize, now: UnixTime) -> Vec<AuditEvent> {
        let count = count.min(self.waiting.len());
        let mut events: Vec<AuditEvent> = self.waiting.drain(..count).collect();
        if self.waiting.is_empty() {
            self.counts.clear();
            for (kind, count) in std::mem::take(&mut self.left_out) {
                let what = format!("{count} more records are only in the log of this host");
                events.push(AuditEvent::new(kind, now, "node", &what));
            }
        }
        events
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Remembers `search`, and returns `false` if its actor has recently made the same search.
    pub(super) fn is_new_search(&mut self, search: &AuditEvent) -> bool {
        let is_recent = |last_at: UnixTime| last_at.abs_diff(search.at) < SEARCH_REPEAT_WINDOW;
        let key = (search.actor.clone(), search.what.clone());
        let last_at = self.searches.remove(&key);
        if self.searches.len() >= SEARCHES_MAX {
            self.searches.retain(|_, last_at| is_recent(*last_at));
        }
        if self.searches.len() < SEARCHES_MAX {
            self.searches.insert(key, search.at);
        }
        !last_at.is_some_and(is_recent)
    }

    /// Counts a failed login. IPv6 clients are grouped by /64 network.
    pub(super) fn count_failed_login(&mut self, client: IpAddr, reason: &'static str) {
        let client = match client.to_canonical() {
            IpAddr::V6(ip) if !ip.is_loopback() => {
                IpAddr::V6(Ipv6Addr::from_bits(ip.to_bits() >> 64 << 64))
            }
            ip @ (IpAddr::V4(_) | IpAddr::V6(_)) => ip,
        };
        if self.failures.len() < CLIENTS_MAX || self.failures.contains_key(&(client, reason)) {
            *self.failures.entry((client, reason)).or_default() += 1;
        } else {
            self.other_failures += 1;
        }
    }

    /// Returns the events that summarize failed logins, if a summary is due or `is_last` forces
    /// one.
    pub(super) fn take_login_summary(&mut self, now: UnixTime, is_last: bool) -> Vec<AuditEvent> {
        let is_due = is_last || self.summarized_at.abs_diff(now) >= SUMMARY_INTERVAL;
        if self.failures.is_empty() || !is_due {
            return Vec::new();
        }
        self.summarized_at = now;
        let event = |actor: &str, count: u64, why: &str| {
            let what = format!("{count} failed login{}: {why}", if count == 1 { "" } else { "s" });
            AuditEvent::new(AuditKind::FailedLogin, now, actor, &what)
        };
        let named = std::mem::take(&mut self.failures).into_iter();
        let named = named.map(|((client, why), count)| event(&client.to_string(), count, why));
        let others = Some(std::mem::take(&mut self.other_failures)).filter(|count| *count > 0);
        named
            .chain(others.map(|count| event("others", count, "too many clients to name")))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use mxfleet_util::duration::MILLISECOND;

    use super::*;

    fn search(actor: &str, at: UnixTime) -> AuditEvent {
        AuditEvent::new(AuditKind::Search, at, actor, "trace")
    }

    #[test]
    fn a_busy_actor_leaves_room_for_others_and_what_is_left_out_is_counted() {
        let mut pending = PendingEvents::default();
        (0..WAITING_MAX).for_each(|_| pending.push(search("customer acme", UnixTime::EPOCH)));
        pending.push(search("jane", UnixTime::EPOCH));
        let events = pending.take(usize::MAX, UnixTime::EPOCH);
        let [.., jane, last] = events.as_slice() else { panic!("{events:?}") };
        assert_eq!((events.len(), jane.actor.as_str()), (EVENTS_PER_ACTOR_MAX + 2, "jane"));
        assert_eq!(last.what, "9500 more records are only in the log of this host");
        assert!(pending.take(usize::MAX, UnixTime::EPOCH).is_empty());
    }

    #[test]
    fn a_search_that_goes_on_is_recorded_once() {
        let mut pending = PendingEvents::default();
        let is_new =
            |second: &u64| pending.is_new_search(&search("jane", UnixTime::from_secs(*second)));
        assert_eq!((0..600).chain([700]).filter(is_new).collect::<Vec<_>>(), [0, 700]);
        assert!(pending.is_new_search(&search("joe", UnixTime::from_ms(700_000))));
    }

    #[test]
    fn any_number_of_failed_logins_makes_a_few_records_with_the_right_sum() {
        let mut pending = PendingEvents::default();
        (0..1000_u32).for_each(|n| {
            pending.count_failed_login(IpAddr::from(n.to_be_bytes()), "unknown token")
        });
        let records = pending.take_login_summary(UnixTime::EPOCH + SUMMARY_INTERVAL, false);
        assert_eq!(records.len(), CLIENTS_MAX + 1);
        assert_eq!(records[0].what, "1 failed login: unknown token");
        assert!(records[CLIENTS_MAX].what.starts_with("995 failed logins"));
        for client in ["2001:db8::1", "2001:db8::2"] {
            pending.count_failed_login(client.parse().unwrap(), "unknown token");
        }
        assert!(
            pending
                .take_login_summary(UnixTime::EPOCH + 2 * SUMMARY_INTERVAL - MILLISECOND, false)
                .is_empty()
        );
        assert_eq!(
            pending.take_login_summary(UnixTime::EPOCH + 2 * SUMMARY_INTERVAL, false)[0].actor,
            "2001:db8::"
        );
    }
}
