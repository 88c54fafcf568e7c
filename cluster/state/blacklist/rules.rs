//! Small tables of the blacklist: exemptions, the last report of each node, and frozen domains.

use std::collections::BTreeMap;
use std::sync::Arc;

use mxfleet_util::UnixTime;

use super::guard::FreezeGuard;
use super::{Exemption, Policies};
use crate::table::{Table, save_fields};
use crate::{CommandError, CommandResult, HostId, domain_of};

const EXEMPT_MAX: usize = 100_000;
const REASON_BYTES_MAX: usize = 200;

/// The small tables of the blacklist: exemptions, the last report of each node, and frozen domains.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct Rules {
    exemptions: Arc<BTreeMap<String, Exemption>>,
    reports: Arc<BTreeMap<HostId, u128>>,
    pub(super) guard: FreezeGuard,
    /// The fleet's secret hash seed, which keeps attackers from choosing the leaf (hash bucket) of
    /// an address.
    pub(super) seed: u64,
    /// The number of the leaf at which the next sweep for expired records begins.
    pub(super) sweep_at: u64,
}

impl Table for Rules {
    save_fields!(exemptions, reports, guard, seed, sweep_at);
}

impl Exemption {
    fn is_in_effect(&self, at: UnixTime) -> bool {
        self.until.is_none_or(|until| at < until)
    }
}

impl Rules {
    /// Records `id` as the last report of `node`. Returns `false` if it already was.
    pub(super) fn record_if_new(&mut self, node: HostId, id: u128) -> bool {
        Arc::make_mut(&mut self.reports).insert(node, id) != Some(id)
    }

    pub(super) fn exemption(&self, address: &str, now: UnixTime) -> Option<&Exemption> {
        self.exemptions.get(address).filter(|exemption| exemption.is_in_effect(now))
    }

    pub(super) fn exemptions(&self, now: UnixTime) -> impl Iterator<Item = (&str, &Exemption)> {
        let exempt =
            self.exemptions.iter().filter(move |(_, exemption)| exemption.is_in_effect(now));
        exempt.map(|(address, exemption)| (address.as_str(), exemption))
    }

    pub(super) fn exemption_count(&self) -> u64 {
        self.exemptions.len() as u64
    }

    pub(super) fn set_exemption(
        &mut self,
        address: &str,
        exemption: Option<&Exemption>,
        now: UnixTime,
    ) -> CommandResult {
        let exempt = Arc::make_mut(&mut self.exemptions);
        let Some(exemption) = exemption else {
            // The ended exemption is kept for a while, because rejections from before its end may
            // be reported late.
            let ended = exempt.get_mut(address).filter(|exemption| exemption.is_in_effect(now));
            return Ok(ended.map_or(0, |exemption| {
                exemption.until = Some(now);
                1
            }));
        };
        if exemption.reason.len() > REASON_BYTES_MAX || exemption.reason.contains(char::is_control)
        {
            return Err(CommandError::invalid("a reason is at most 200 bytes of plain text"));
        }
        if exempt.len() >= EXEMPT_MAX && !exempt.contains_key(address) {
            return Err(CommandError::conflict(
                "100000 addresses are on the allow list; `blacklist disallow` some first",
            ));
        }
        exempt.insert(address.to_owned(), exemption.clone());
        Ok(1)
    }

    /// Deletes the exemptions, freezes and suspects of `domains`. `is_meant` returns whether an
    /// address is in one of them.
    pub(super) fn forget(&mut self, domains: &[String], is_meant: impl Fn(&str) -> bool) {
        if self.exemptions.keys().any(|address| is_meant(address)) {
            Arc::make_mut(&mut self.exemptions).retain(|address, _| !is_meant(address));
        }
        for domain in domains {
            Arc::make_mut(&mut self.guard.frozen).remove(domain);
            Arc::make_mut(&mut self.guard.suspects).remove(domain);
        }
    }

    /// Deletes the expired exemptions, freezes and suspects.
    pub(super) fn sweep(&mut self, policies: Policies<'_>, now: UnixTime) {
        self.guard.sweep(now, policies.unfreeze_after());
        let has_expired = |address: &String, exemption: &Exemption| {
            let retention = policies.for_domain(domain_of(address)).retention();
            exemption.until.is_some_and(|until| until + retention <= now)
        };
        if self.exemptions.iter().any(|(address, exemption)| has_expired(address, exemption)) {
            let exempt = Arc::make_mut(&mut self.exemptions);
            exempt.retain(|address, exemption| !has_expired(address, exemption));
        }
    }
}
