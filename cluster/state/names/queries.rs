//! Queries about MX names that need other tables too.

use std::collections::BTreeMap;
use std::time::Duration;

use mxfleet_util::UnixTime;

use super::{MxName, NameStage, Ttl};
use crate::settings::{Key, mx};
use crate::{Fault, HostId, State};

/// A read-only view of the MX names, together with their hosts, customers and traffic.
#[derive(Debug, Clone, Copy)]
pub struct NamesView<'a> {
    pub(crate) state: &'a State,
}

impl<'a> NamesView<'a> {
    /// Returns all MX names in alphabetical order, including removed names.
    pub fn iter(self) -> impl Iterator<Item = &'a MxName> {
        self.state.names.iter()
    }

    /// Looks up an MX name, which must be given in lowercase A-labels.
    pub fn get(self, name: &str) -> Option<&'a MxName> {
        self.state.names.get(name)
    }

    /// Returns the host that an MX name was last observed to point to, unless the name is being
    /// removed.
    pub fn published_host(self, name: &str) -> Option<HostId> {
        self.get(name).filter(|row| !row.is_being_removed())?.observed_host
    }

    /// Returns whether an MX name is published, and no name server has lost it since.
    pub fn resolves(self, name: &str) -> bool {
        self.published_host(name).is_some() && self.get(name).is_some_and(|row| !row.is_missing)
    }

    /// Returns whether an MX name resolves, and its host accepts mail.
    pub fn serves_mail(self, name: &str) -> bool {
        let state = self.state;
        let accepts =
            |host| state.accepts_mail(host, state.clock) && !state.is_lost_or_failing(host);
        self.resolves(name) && self.published_host(name).is_some_and(accepts)
    }

    /// Returns the names that a customer should put in its MX records, in order of preference.
    pub fn of_customer(self, customer: &str) -> &'a [String] {
        self.state.assignments.of(customer)
    }

    /// Returns each customer with its assigned MX names, sorted by customer ID.
    pub fn assignments(self) -> impl Iterator<Item = (&'a str, &'a [String])> {
        self.state.assignments.iter()
    }

    /// Returns how many messages a customer receives per day.
    pub fn load_of_customer(self, customer: &str, now: UnixTime) -> u64 {
        self.state.traffic.per_day(customer, now)
    }

    /// Returns when mail for `customer` last arrived through the MX name `name`.
    pub fn last_use(self, customer: &str, name: &str) -> Option<UnixTime> {
        self.state.traffic.last_use(customer, name)
    }

    /// Returns the configured TTLs for the DNS records of MX names.
    pub fn ttl(self) -> Ttl {
        let seconds = |key: Key<Duration>| u32::try_from(self.state.settings.get(key).as_secs());
        let normal_s = seconds(mx::TTL).unwrap_or(u32::MAX);
        let low_s = seconds(mx::TTL_DURING_MOVE).unwrap_or(u32::MAX).min(normal_s);
        Ttl { normal_s, low_s }
    }

    /// Returns the MX names that point to `host` once all pending moves are done.
    pub fn pointing_to(self, host: HostId) -> impl Iterator<Item = &'a MxName> {
        self.iter().filter(move |name| name.desired_host() == Some(host))
    }

    /// Returns the MX names through which mail may arrive at `host`, considering pending moves and
    /// DNS caches.
    pub fn leading_to(self, host: HostId, now: UnixTime) -> impl Iterator<Item = &'a MxName> {
        self.iter().filter(move |name| name.possible_hosts(now).any(|id| id == host))
    }

    /// Returns the published MX names whose host accepts no mail. Only a change that an operator
    /// forces can leave such names.
    #[cfg(test)]
    pub fn stranded(self, now: UnixTime) -> impl Iterator<Item = &'a MxName> {
        let accepts_mail = move |host| self.state.accepts_mail(host, now);
        self.iter().filter(move |name| name.observed_host.is_some_and(|host| !accepts_mail(host)))
    }

    /// Returns whether an MX name should point to a host that is not in the fleet or has no
    /// address, for example after a recovery from a backup.
    pub fn lacks_host(self, row: &MxName, now: UnixTime) -> bool {
        let hosts = &self.state.hosts;
        let has_address = |id: HostId| hosts.get(id).is_some_and(|host| !host.addresses.is_empty());
        row.desired_host_at(now).is_some_and(|id| !has_address(id))
    }

    /// Returns the MX names whose host is not in the fleet or has no address.
    pub fn orphaned(self, now: UnixTime) -> impl Iterator<Item = &'a MxName> {
        self.iter().filter(move |row| self.lacks_host(row, now))
    }

    /// Returns the customers that have several MX names, assigned or in their records, which all
    /// point to one host after pending moves. Returns none in a fleet of one host.
    pub fn customers_on_one_host(self) -> Vec<&'a str> {
        let host = |name: &String| self.get(name).and_then(MxName::desired_host);
        let is_exposed = |names: &[String]| {
            names.len() > 1 && names.windows(2).all(|pair| host(&pair[0]) == host(&pair[1]))
        };
        match self.state.hosts.iter().count() {
            0 | 1 => Vec::new(),
            _ => self
                .assignments()
                .filter(|(id, names)| is_exposed(names) || is_exposed(self.used_by(id)))
                .map(|(id, _)| id)
                .collect(),
        }
    }

    /// Returns whether the fleet leaves the DNS records of an MX name alone, because the name
    /// awaits its first certificate or has no host. The old records of an orphaned name may still
    /// be right.
    pub fn is_unmanaged(self, row: &MxName, now: UnixTime) -> bool {
        self.state.certificates().awaits_first_certificate(row, now) || self.lacks_host(row, now)
    }

    /// Returns the fault that prevents all DNS updates. For a single MX name, see
    /// [`MxName::dns_fault`].
    pub fn dns_fault(self) -> Option<&'a Fault> {
        self.state.names.dns_fault.as_ref()
    }

    /// Returns whether exactly these DNS faults are recorded: `all` for the fleet, and `by_name`
    /// for single MX names.
    pub fn has_dns_faults(self, all: Option<&str>, by_name: &BTreeMap<String, String>) -> bool {
        let of = |name: &str| by_name.get(name).map(String::as_str);
        Fault::is_recorded(self.dns_fault(), all)
            && self.iter().all(|row| Fault::is_recorded(row.dns_fault.as_ref(), of(&row.name)))
    }

    /// Returns the customers that are assigned the MX name, have or may have it in DNS, or recently
    /// received mail through it.
    pub fn customers_using(self, name: &str) -> Vec<&'a str> {
        let ids = self.state.customers.iter().map(|customer| customer.id.as_str());
        let has_name =
            |id: &str| self.of_customer(id).iter().chain(self.used_by(id)).any(|has| has == name);
        let is_published = self.published_host(name).is_some();
        let is_unknown = |id: &str| is_published && self.state.usages.of(id).is_incomplete;
        ids.filter(|id| has_name(id) || is_unknown(id) || self.is_in_use(id, name)).collect()
    }

    /// Returns whether mail for the customer has recently arrived through this MX name.
    pub(crate) fn is_in_use(self, customer: &str, name: &str) -> bool {
        self.last_use(customer, name).is_some_and(|at| self.is_recent_use(at))
    }

    /// Returns whether an MX name that was last used at the time `at` still counts as in use
    /// (`mx.unused_after`).
    pub(crate) fn is_recent_use(self, at: UnixTime) -> bool {
        let unused_after = self.state.settings.get(mx::UNUSED_AFTER);
        at + unused_after > self.state.clock
    }

    /// Returns whether the retirement date of an MX name has come. Names in the open migration do
    /// not count, because the migration removes them.
    fn is_due(self, row: &MxName, now: UnixTime) -> bool {
        matches!(row.stage, NameStage::Retiring { at } if at <= now)
            && row.desired_host().is_some()
            && self.state.migrations.check_not_migrating(&row.name).is_ok()
    }

    /// Returns the customers that delay the removal of an MX name by using it past its retirement
    /// date.
    pub fn overdue_users(self, row: &MxName, now: UnixTime) -> Vec<&'a str> {
        if self.is_due(row, now) { self.customers_using(&row.name) } else { Vec::new() }
    }

    /// Returns the MX names that are past their retirement date, but that customers or the service
    /// itself still use.
    pub fn overdue(self, now: UnixTime) -> impl Iterator<Item = &'a MxName> {
        self.iter().filter(move |row| {
            let is_past = matches!(row.stage, NameStage::Retiring { at } if at <= now);
            let is_own = || !row.is_being_removed() && self.own_uses(&row.name).next().is_some();
            (is_past && is_own()) || !self.overdue_users(row, now).is_empty()
        })
    }
}

impl State {
    /// Returns the MX names, which customers put in their MX records.
    pub fn names(&self) -> NamesView<'_> {
        NamesView { state: self }
    }
}
