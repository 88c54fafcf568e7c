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

use serde::{Deserialize, Serialize};

pub use commands::MtaStsCommand;
pub(super) use commands::{follow_domain, follow_fleet};
pub use queries::{MtaStsPolicy, MtaStsView, MtaStsWait};

use super::MtaStsMode;
use super::collections::{Sharded, in_pieces};
use crate::clocks::UnixTime;

/// A change of policies, and when all senders have it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Change {
    /// The first ID that includes it.
    id: u64,
    /// When all earlier policies have expired. `None` while DNS has an earlier ID.
    known_at: Option<UnixTime>,
}

impl Change {
    fn is_known(self, now: UnixTime) -> bool {
        self.known_at.is_some_and(|known_at| known_at <= now)
    }
}

/// The MX hosts of a domain that are not names of the fleet. One that its MX records no longer have
/// is listed until a time.
type OtherHosts = BTreeMap<String, Option<UnixTime>>;

/// The policy of a domain. It outlives the domain, because senders must learn that it has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hosted {
    /// Follows the option of the domain's row.
    mode: MtaStsMode,
    /// What senders get: `Off` also while the customer is suspended.
    served: MtaStsMode,
    /// The ID of its first policy.
    first_id: u64,
    /// The change of `mode` to `Off`.
    end: Option<Change>,
    /// `None` until its MX records were looked up.
    hosts: Option<OtherHosts>,
}

/// What all policies have in common.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Common {
    /// It only grows. 0 until the first policy is hosted.
    id: u64,
    max_age_s: u64,
    /// The MX names of the fleet and their wildcards, each with the change that added it.
    patterns: BTreeMap<String, Change>,
    /// No name server has an ID before this one.
    published_id: u64,
    /// The TTL that it was published with, in seconds.
    ttl_s: u64,
    /// The longest `max_age` of the policies from `published_id` on, without the present one.
    replaced_max_age_s: u64,
    /// When the policies before `published_id` have expired.
    expired_at: UnixTime,
}

/// The table of policies.
#[derive(Debug, Clone, Default)]
pub(super) struct MtaSts {
    common: Arc<Common>,
    rows: Sharded<Arc<str>, Arc<Hosted>>,
}

/// A part of the table in a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum MtaStsPart {
    Common(Common),
    Rows(Vec<(String, Hosted)>),
}

impl MtaSts {
    fn is_used(&self) -> bool {
        self.common.id != 0
    }

    /// The fleet's time was set back to `now`. No policy is cached longer than its `max_age`.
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

    /// In order of domain.
    fn iter(&self) -> impl Iterator<Item = (&str, &Hosted)> {
        self.rows.sorted().into_iter().map(|row| (row.key.as_ref(), row.value.as_ref()))
    }

    fn put(&mut self, domain: &str, row: Hosted) {
        self.rows.put(domain.into(), 0, Arc::new(row));
    }

    /// Replace the ID. It follows the clock, so a fleet that is restored from a backup does not use
    /// one again.
    fn next_id(&mut self, now: UnixTime) -> Change {
        let common = Arc::make_mut(&mut self.common);
        common.id = now.ms().max(common.id.saturating_add(1));
        common.replaced_max_age_s = common.replaced_max_age_s.max(common.max_age_s);
        Change { id: common.id, known_at: None }
    }

    /// Give all policies these patterns and this lifetime.
    fn set_common(&mut self, patterns: BTreeSet<String>, max_age_s: u64, now: UnixTime) {
        if self.common.max_age_s == max_age_s && self.common.patterns.keys().eq(&patterns) {
            return;
        }
        let change = self.next_id(now);
        let common = Arc::make_mut(&mut self.common);
        let with_change = |pattern: String| {
            let by_wildcard = || common.patterns.get(&wildcard_over(&pattern));
            let added = common.patterns.get(&pattern).or_else(by_wildcard).copied();
            (pattern, added.unwrap_or(change))
        };
        common.patterns = patterns.into_iter().map(with_change).collect();
        common.max_age_s = max_age_s;
    }

    pub(super) fn parts(&self) -> impl Iterator<Item = MtaStsPart> {
        let common = self.is_used().then(|| MtaStsPart::Common(Common::clone(&self.common)));
        let rows = self.iter().map(|(domain, row)| (domain.to_owned(), row.clone()));
        common.into_iter().chain(in_pieces(rows).map(MtaStsPart::Rows))
    }

    pub(super) fn restore(&mut self, part: MtaStsPart) {
        match part {
            MtaStsPart::Common(common) => self.common = Arc::new(common),
            MtaStsPart::Rows(rows) => rows.into_iter().for_each(|(name, row)| self.put(&name, row)),
        }
    }
}

/// The wildcard that matches a name: it stands for one label (RFC 8461 section 4.1).
fn wildcard_over(name: &str) -> String {
    format!("*.{}", name.split_once('.').map_or(name, |(_, parent)| parent))
}
