//! What the hosted MTA-STS policies contain, and which MX names customers can use safely.

use std::collections::BTreeSet;
use std::time::Duration;

use mxfleet_util::UnixTime;

use super::{ExternalMxHosts, Hosted, MtaStsCommand, MtaStsMode, wildcard_for};
use crate::State;
use crate::domains::Domain;
use crate::names::MxName;
use crate::settings::mta_sts;
use crate::text::is_host_name;

/// A read-only view of the hosted MTA-STS policies.
#[derive(Debug, Clone, Copy)]
pub struct MtaStsView<'a> {
    pub(crate) state: &'a State,
}

/// The MTA-STS policy of a domain, as far as the replicated state knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MtaStsPolicy {
    /// The mode that is served to senders.
    pub mode: MtaStsMode,
    /// The `mx` patterns of the policy: the fleet's MX names, and the domain's other MX hosts.
    pub patterns: BTreeSet<String>,
    /// Whether the domain's MX records were ever looked up. If not, `patterns` may lack hosts.
    pub is_complete: bool,
    /// How long senders may cache the policy, in seconds.
    pub max_age_s: u64,
}

/// Why MTA-STS does not yet allow an MX name in the MX records of a domain. The variants are
/// ordered by how long the wait may take.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum MtaStsWait {
    /// Senders may have cached a policy that lacks the MX name. The last such policy expires at
    /// `until`.
    Caches { until: UnixTime },
    /// DNS still has the ID of a policy that lacks the MX name.
    Record,
    /// The policy is enforced, and the fleet has certificates, but none for the MX name.
    Certificate,
}

impl<'a> MtaStsView<'a> {
    /// Returns the ID that all policies share, or `None` if the fleet has never hosted a policy.
    pub fn id(self) -> Option<u64> {
        self.state.mta_sts.is_used().then_some(self.state.mta_sts.common.id)
    }

    /// Returns the latest policy ID that is known to have reached all name servers.
    pub fn published_id(self) -> u64 {
        self.state.mta_sts.common.published_id
    }

    /// Returns the MTA-STS mode that is configured for a domain.
    pub fn mode(self, domain: &str) -> MtaStsMode {
        self.state.mta_sts.get(domain).map(|row| row.mode).unwrap_or_default()
    }

    /// Returns the domains whose MTA-STS mode is not `off`, sorted.
    pub fn domains(self) -> impl Iterator<Item = &'a str> {
        self.state.mta_sts.iter().filter(|(_, row)| row.end.is_none()).map(|(domain, _)| domain)
    }

    /// Returns the policy of a domain (lowercase A-label) at `now`. After the mode is set to `off`
    /// or the domain is removed, a policy is still served until all earlier policies have expired.
    pub fn policy(self, domain: &str, now: UnixTime) -> Option<MtaStsPolicy> {
        let common = &self.state.mta_sts.common;
        let row = self.state.mta_sts.get(domain).filter(|row| !has_ended(row, now))?;
        let others = row.hosts.iter().flat_map(ExternalMxHosts::keys);
        Some(MtaStsPolicy {
            mode: row.served,
            patterns: common.patterns.keys().chain(others).cloned().collect(),
            is_complete: row.hosts.is_some(),
            max_age_s: common.max_age_s,
        })
    }

    /// Returns why the MX name `name` cannot be in the MX records of `domain` yet, or `None` if it
    /// can.
    pub fn wait_reason(self, domain: &str, name: &str, now: UnixTime) -> Option<MtaStsWait> {
        let row = self.state.mta_sts.get(domain)?;
        let added = self.state.mta_sts.common.patterns.get(name)?;
        if row.served == MtaStsMode::Enforce && self.lacks_certificate(name, now) {
            return Some(MtaStsWait::Certificate);
        }
        let is_safe = added.id <= row.first_id || added.has_propagated(now) || has_ended(row, now);
        let caches = |until| MtaStsWait::Caches { until };
        (!is_safe).then(|| added.known_at.map_or(MtaStsWait::Record, caches))
    }

    /// Returns the longest wait that the policy of `domain` imposes on an MX name of its customer,
    /// with that name.
    pub fn wait_of_domain(self, domain: &Domain, now: UnixTime) -> Option<(MtaStsWait, &'a str)> {
        let names = self.state.assignments.of(&domain.customer).iter().map(String::as_str);
        names.filter_map(|name| Some((self.wait_reason(&domain.name, name, now)?, name))).max()
    }

    /// Returns the longest wait that the policy of any domain of `customer` imposes on one of its
    /// MX names, with that name.
    pub fn wait_of_customer(self, customer: &str, now: UnixTime) -> Option<(MtaStsWait, &'a str)> {
        self.id()?;
        let domains = self.state.domains.of_customer(customer);
        domains.filter_map(|domain| self.wait_of_domain(domain, now)).max()
    }

    /// Returns whether [`MtaStsCommand::Observed`] with the MX hosts `found` would change anything.
    pub fn mx_hosts_differ(self, domain: &str, found: &[String], now: UnixTime) -> bool {
        self.changed_hosts(domain, found, now).is_some()
    }

    /// Returns whether [`MtaStsCommand::Expire`] would change anything.
    pub fn has_expired(self, now: UnixTime) -> bool {
        let listed = self.state.mta_sts.common.patterns.keys();
        self.state.mta_sts.is_used()
            && (self.ended_domains(now).next().is_some() || !listed.eq(&self.wanted_patterns(now)))
    }

    /// Returns whether the fleet has certificates, but no valid one for `name`. A fleet without any
    /// may keep them in the hosts' own files.
    fn lacks_certificate(self, name: &str, now: UnixTime) -> bool {
        let all = || self.state.certificates().iter();
        all().next().is_some() && !all().any(|row| row.covers(name) && row.ends_at > now)
    }

    pub(super) fn ended_domains(self, now: UnixTime) -> impl Iterator<Item = &'a str> {
        let rows = self.state.mta_sts.iter().filter(move |(_, row)| has_ended(row, now));
        rows.map(|(domain, _)| domain)
    }

    /// Returns the MX patterns that every policy should list. Any MX name may be in any customer's
    /// records, from when it is planned until it has left all DNS caches.
    pub(super) fn wanted_patterns(self, now: UnixTime) -> BTreeSet<String> {
        let may_be_used = |row: &&MxName| !row.is_removed() || now < row.cached_until;
        let names = || self.state.names.iter().filter(may_be_used).map(|row| row.name.clone());
        let has_wildcards = self.state.settings.get(mta_sts::WILDCARD) == "on";
        let wildcards = names().filter(|_| has_wildcards).map(|name| wildcard_for(&name));
        names().chain(wildcards).collect()
    }

    /// Returns the new list of a domain's MX hosts outside the fleet, given the hosts `found` in
    /// DNS, or `None` if it is unchanged. A dropped host stays for `max_age`, because resolvers may
    /// have cached it.
    pub(super) fn changed_hosts(
        self,
        domain: &str,
        found: &[String],
        now: UnixTime,
    ) -> Option<ExternalMxHosts> {
        let (row, common) = (self.state.mta_sts.get(domain)?, &self.state.mta_sts.common);
        let is_other = |host: &&String| is_host_name(host) && !common.patterns.contains_key(*host);
        let present = found.iter().take(MtaStsCommand::HOSTS_MAX).filter(is_other);
        let mut hosts: ExternalMxHosts = present.map(|host| (host.clone(), None)).collect();
        let kept_until = now + Duration::from_secs(common.max_age_s);
        let gone = row.hosts.iter().flatten().filter(|(host, _)| !hosts.contains_key(*host));
        let mut gone: Vec<(UnixTime, &String)> =
            gone.map(|(host, until)| (until.unwrap_or(kept_until), host)).collect();
        gone.sort_unstable();
        let kept = gone.into_iter().rev().filter(|(until, _)| now < *until);
        let kept = kept.take(MtaStsCommand::HOSTS_MAX);
        hosts.extend(kept.map(|(until, host)| (host.clone(), Some(until))));
        (row.hosts.as_ref() != Some(&hosts)).then_some(hosts)
    }
}

fn has_ended(row: &Hosted, now: UnixTime) -> bool {
    row.end.is_some_and(|end| end.has_propagated(now))
}

impl State {
    /// Returns the MTA-STS policies that the fleet hosts.
    pub fn mta_sts(&self) -> MtaStsView<'_> {
        MtaStsView { state: self }
    }
}
