//! MTA-STS policies (RFC 8461) that the fleet hosts for its customers' domains.
//!
//! All policies share one ID, because customers point their `_mta-sts` records to one TXT record.
//! Some senders keep a policy for as long as its ID stays the same. So an old policy is gone only
//! `max_age` after a newer ID has reached all resolvers.
//!
//! **Invariant:** the command that changes a policy also changes the ID.

mod commands;
mod queries;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

pub use commands::MtaStsCommand;
pub(super) use commands::{follow_domain, follow_fleet};
use mxfleet_util::UnixTime;
pub use queries::{MtaStsPolicy, MtaStsView, MtaStsWait};
use serde::{Deserialize, Serialize};

use crate::collections::Sharded;
use crate::domains::MtaStsMode;
use crate::table::{Table, save_fields, save_whole};

/// A change of the MTA-STS policies, with the time by which all senders have seen it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Change {
    /// The first policy ID that includes the change.
    id: u64,
    /// When all policies from before the change have expired from senders' caches; `None` while DNS
    /// has an earlier policy ID.
    known_at: Option<UnixTime>,
}

impl Change {
    fn has_propagated(self, now: UnixTime) -> bool {
        self.known_at.is_some_and(|known_at| known_at <= now)
    }
}

/// The MX hosts of a domain that are not names of the fleet. A host that has left the MX records
/// maps to the time until which the policy still lists it.
type ExternalMxHosts = BTreeMap<String, Option<UnixTime>>;

/// The MTA-STS policy that the fleet hosts for a domain. The policy outlives the domain, because
/// senders must learn that it has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hosted {
    /// The configured mode, copied from the domain's `mta_sts` option.
    mode: MtaStsMode,
    /// The mode that is served to senders, which is `Off` while the customer is suspended.
    served: MtaStsMode,
    /// The ID of the first policy that was hosted for the domain.
    first_id: u64,
    /// The change that set `mode` to `Off`; `None` while the policy is in use.
    end: Option<Change>,
    /// The domain's MX hosts outside the fleet; `None` until its MX records have been looked up.
    hosts: Option<ExternalMxHosts>,
}

/// The values that all hosted MTA-STS policies share.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Common {
    /// The current policy ID, which only increases. It is 0 until the first policy is hosted.
    id: u64,
    max_age_s: u64,
    /// The MX names of the fleet and their wildcards, each with the change that added it.
    patterns: BTreeMap<String, Change>,
    /// The policy ID that has reached DNS: no name server has an earlier ID.
    published_id: u64,
    /// The TTL of the TXT record with `published_id`, in seconds.
    ttl_s: u64,
    /// The longest `max_age` of the policies since `published_id`, excluding the current policy.
    replaced_max_age_s: u64,
    /// The time by which all policies older than `published_id` have expired from senders' caches.
    expired_at: UnixTime,
}

impl Table for Arc<Common> {
    save_whole!();
}

/// The table of hosted MTA-STS policies.
#[derive(Debug, Clone, Default)]
pub(super) struct MtaSts {
    common: Arc<Common>,
    rows: Sharded<Arc<str>, Arc<Hosted>>,
}

impl Table for MtaSts {
    save_fields!(common, rows);
}

impl MtaSts {
    fn is_used(&self) -> bool {
        self.common.id != 0
    }

    /// Caps the expiry times after the fleet's time was set back to `now`: no policy is cached for
    /// longer than its `max_age` plus the TTL.
    pub(super) fn set_back(&mut self, now: UnixTime) {
        let common = Arc::make_mut(&mut self.common);
        let max_age_s = common.max_age_s.max(common.replaced_max_age_s);
        let latest = now + Duration::from_secs(max_age_s.saturating_add(common.ttl_s));
        let known = common.patterns.values_mut().filter_map(|change| change.known_at.as_mut());
        known.chain([&mut common.expired_at]).for_each(|at| *at = latest.min(*at));
    }

    fn get(&self, domain: &str) -> Option<&Hosted> {
        self.rows.get(domain).map(|row| row.value.as_ref())
    }

    /// Returns the hosted policies, sorted by domain.
    fn iter(&self) -> impl Iterator<Item = (&str, &Hosted)> {
        self.rows.sorted().into_iter().map(|row| (row.key.as_ref(), row.value.as_ref()))
    }

    fn put(&mut self, domain: &str, row: Hosted) {
        self.rows.put(domain.into(), 0, Arc::new(row));
    }

    /// Advances the policy ID. IDs follow the clock, so that a fleet restored from a backup does
    /// not reuse an ID.
    fn next_id(&mut self, now: UnixTime) -> Change {
        let common = Arc::make_mut(&mut self.common);
        common.id = now.ms().max(common.id.saturating_add(1));
        common.replaced_max_age_s = common.replaced_max_age_s.max(common.max_age_s);
        Change { id: common.id, known_at: None }
    }

    /// Sets the MX patterns and `max_age` of all policies, and advances the policy ID if they
    /// changed.
    fn set_common(&mut self, patterns: BTreeSet<String>, max_age_s: u64, now: UnixTime) {
        if self.common.max_age_s == max_age_s && self.common.patterns.keys().eq(&patterns) {
            return;
        }
        let change = self.next_id(now);
        let common = Arc::make_mut(&mut self.common);
        let with_change = |pattern: String| {
            let by_wildcard = || common.patterns.get(&wildcard_for(&pattern));
            let added = common.patterns.get(&pattern).or_else(by_wildcard).copied();
            (pattern, added.unwrap_or(change))
        };
        common.patterns = patterns.into_iter().map(with_change).collect();
        common.max_age_s = max_age_s;
    }
}

/// Returns the wildcard that matches `name`, with `*` in place of the first label (RFC 8461 section
/// 4.1).
fn wildcard_for(name: &str) -> String {
    format!("*.{}", name.split_once('.').map_or(name, |(_, parent)| parent))
}
