//! Evaluates the MX records that were found for a domain. This module does no I/O.

use std::collections::BTreeSet;
use std::net::IpAddr;

use mxfleet_state::domains::Domain;
use mxfleet_state::hosts::Host;
use mxfleet_state::migrations::{Migration, MigrationStage, MxChangeNeed};
use mxfleet_state::names::{MxName, MxStatus, NameStage};
use mxfleet_state::{HostId, Route, State};
use mxfleet_util::UnixTime;

use super::{Advice, Exchanger, Lookup, MxRecord, MxTarget, NoAdvice, NoOwnServer, wanted_records};
use crate::mx::mta_sts::customer_wait_text;

/// An evaluator of MX records, which knows the names that lead to the fleet and the names that are
/// being retired.
#[derive(Debug)]
pub struct Adviser<'a> {
    state: &'a State,
    migration: Option<&'a Migration>,
    /// The names that the migration retires.
    retire: Vec<&'a String>,
    /// The addresses of the hosts whose MX names are all retired by the migration.
    retired_at: BTreeSet<IpAddr>,
}

impl<'a> Adviser<'a> {
    /// Creates the adviser for what customers see. It ignores a migration that is only planned,
    /// because the new names do not serve mail yet.
    pub fn for_customers(state: &'a State) -> Self {
        let newest = state.migrations().newest();
        Self::new(state, newest.filter(|newest| newest.stage != MigrationStage::Planned))
    }

    /// Creates an adviser that takes the newest migration into account, even if it is only planned.
    pub(crate) fn for_planning(state: &'a State) -> Self {
        Self::new(state, state.migrations().newest())
    }

    fn new(state: &'a State, migration: Option<&'a Migration>) -> Self {
        // A retired name may have been added again after the migration ended.
        let is_restored = |name: &str| {
            !migration.is_some_and(Migration::is_open)
                && state.names().get(name).and_then(MxName::desired_host).is_some()
        };
        let retire = migration.iter().filter(|row| !row.is_cancelled()).flat_map(|row| &row.retire);
        let retire = retire.filter(|name| !is_restored(name)).collect();
        let mut adviser = Self { state, migration, retire, retired_at: BTreeSet::new() };
        let hosts = |is_retired: bool| -> BTreeSet<HostId> {
            let names = state
                .names()
                .iter()
                .filter(|row| adviser.retire.contains(&&row.name) == is_retired);
            names.filter_map(|row| adviser.host_of(&row.name)).collect()
        };
        let left = &hosts(true) - &hosts(false);
        let left = left.into_iter().filter_map(|host| state.hosts().get(host));
        adviser.retired_at = left.flat_map(|host| host.addresses.iter().copied()).collect();
        adviser
    }

    /// Returns the host of an MX name that is in DNS, or will be when the migration is announced.
    fn host_of(&self, name: &str) -> Option<HostId> {
        let row = self.state.names().get(name)?;
        let is_new = self.is_planning() && self.is_new(name);
        self.state.names().published_host(name).or(is_new.then_some(row.home))
    }

    fn is_planning(&self) -> bool {
        self.migration.is_some_and(|row| row.stage == MigrationStage::Planned)
    }

    fn is_new(&self, name: &str) -> bool {
        self.migration.is_some_and(|migration| migration.introduce.iter().any(|new| new == name))
    }

    fn stays_in_service(&self, name: &str) -> bool {
        let is_retiring = |row: &MxName| matches!(row.stage, NameStage::Retiring { .. });
        self.host_of(name).is_some()
            && !self.state.names().get(name).is_some_and(is_retiring)
            && !self.retire.iter().any(|retired| *retired == name)
    }

    /// Returns the MX names for a customer's new records, in order of preference. All are in DNS.
    /// The list is empty unless at least one name serves mail; a single host that is down for a
    /// while does not change it.
    pub fn names_of(&self, customer: &str) -> Vec<String> {
        let planned = self.state.migrations().step(customer).filter(|_| self.is_planning());
        let names = planned.map_or(self.state.names().of_customer(customer), |step| &step.after);
        let is_missing =
            |name: &str| self.state.names().get(name).is_some_and(|row| row.is_missing);
        let names: Vec<String> = names
            .iter()
            .filter(|name| self.stays_in_service(name) && !is_missing(name))
            .cloned()
            .collect();
        let is_served =
            self.is_planning() || names.iter().any(|name| self.state.names().serves_mail(name));
        if is_served { names } else { Vec::new() }
    }

    /// Returns the fleet's MX name that a record leads to, directly or through CNAME records.
    pub(crate) fn mx_name_of<'e>(&self, exchanger: &'e Exchanger) -> Option<&'e String> {
        let mut names = [&exchanger.record.1].into_iter().chain(&exchanger.aliases);
        // A canceled migration deletes its new names from the table, so its own list is checked
        // too.
        names.find(|name| self.state.names().get(name).is_some() || self.is_new(name))
    }

    /// Returns whether an MX record leads to the fleet.
    pub fn is_ours(&self, exchanger: &Exchanger) -> bool {
        exchanger.is_at_fleet || self.mx_name_of(exchanger).is_some() || self.is_retired(exchanger)
    }

    /// Returns whether mail that follows an MX record arrives at the fleet. A record with a removed
    /// MX name does not work.
    fn is_working(&self, exchanger: &Exchanger) -> bool {
        self.mx_name_of(exchanger).is_some_and(|name| self.state.names().resolves(name))
            || (exchanger.is_at_fleet && !exchanger.has_failed && !self.is_dead(exchanger))
    }

    /// Returns whether an MX record is known to lead to no server.
    fn is_dead(&self, exchanger: &Exchanger) -> bool {
        let is_closed = |host: &Host| !self.state.accepts_mail(host.id, self.state.changed_at());
        let has_no_address = exchanger.addresses.is_empty() && !exchanger.has_failed;
        match self.mx_name_of(exchanger) {
            Some(name) => has_no_address && !self.state.names().resolves(name),
            None => has_no_address || self.direct_host(exchanger).is_some_and(is_closed),
        }
    }

    /// Returns where the MX records in `lookup` send mail. Never returns [`MxStatus::Wrong`], which
    /// takes a comparison with the advice.
    pub fn routing_status(&self, lookup: &Lookup) -> MxStatus {
        let found = lookup.as_deref().unwrap_or_default();
        // Only a wildcard domain can have no records here. Its subdomains may have their own, so
        // the status is unknown.
        if found.is_empty() || found.iter().any(|found| self.is_unknown(found)) {
            MxStatus::Unknown
        } else if found.iter().any(|found| self.is_working(found)) {
            MxStatus::Correct
        } else if found.iter().any(|found| found.has_failed) {
            MxStatus::Unknown
        } else if found.iter().all(|found| self.is_dead(found)) {
            MxStatus::Dead
        } else {
            MxStatus::Elsewhere
        }
    }

    /// Returns the host that a record points to directly, without an MX name that could move. If a
    /// new host has the address of a former host, returns the new host.
    pub fn direct_host(&self, exchanger: &Exchanger) -> Option<&'a Host> {
        let is_reached = |host: &&Host| {
            let is_named = !exchanger.record.1.is_empty()
                && host.outbound.hostname.eq_ignore_ascii_case(&exchanger.record.1);
            is_named || exchanger.addresses.iter().any(|address| host.addresses.contains(address))
        };
        let hosts = self.state.hosts().iter().filter(is_reached);
        hosts
            .max_by_key(|host| host.is_in_service())
            .filter(|_| self.mx_name_of(exchanger).is_none())
    }

    /// Returns whether an MX record points directly to a host that is drained or retired.
    fn is_host_out_of_service(&self, exchanger: &Exchanger) -> bool {
        self.direct_host(exchanger).is_some_and(|host| !host.is_in_service())
    }

    /// Returns whether the target of an MX record is unknown because its address lookup failed.
    pub fn is_unknown(&self, exchanger: &Exchanger) -> bool {
        exchanger.has_failed && !self.is_ours(exchanger)
    }

    /// Returns whether an MX record leads to a name or a host that the migration retires.
    pub fn is_retired(&self, exchanger: &Exchanger) -> bool {
        match self.mx_name_of(exchanger) {
            Some(name) => self.retire.contains(&name),
            None => exchanger.addresses.iter().any(|address| self.retired_at.contains(address)),
        }
    }

    fn classify(&self, exchanger: &Exchanger, customer: &str) -> MxTarget {
        let migrations = self.state.migrations();
        let is_given_up = |name: &String| {
            let step = migrations.step(customer);
            self.migration.is_some_and(|row| row.is_open() && row.retire.is_empty())
                && step.is_some_and(|step| step.before.contains(name) && !step.after.contains(name))
                && migrations.mx_change_need(customer) != MxChangeNeed::Nothing
        };
        let is_planned =
            |name| self.state.names().get(name).is_some_and(|row| row.stage == NameStage::Planned);
        match self.mx_name_of(exchanger) {
            // The fleet is taking over a name that is in DNS already.
            Some(name) if is_planned(name) && !self.is_dead(exchanger) => MxTarget::Fleet,
            Some(name) if !self.stays_in_service(name) || is_given_up(name) => MxTarget::Leaving,
            _ if self.is_retired(exchanger) || self.is_host_out_of_service(exchanger) => {
                MxTarget::Leaving
            }
            _ if self.is_ours(exchanger) => MxTarget::Fleet,
            _ if self.is_dead(exchanger) => MxTarget::Dead,
            _ => MxTarget::Customer,
        }
    }

    /// Returns the advice for `domain`, whose current MX records are in `lookup`.
    pub(crate) fn advise(&self, domain: &Domain, lookup: &Lookup) -> Advice {
        let found = lookup.as_deref().unwrap_or_default();
        let owned: Vec<(&Exchanger, MxTarget)> =
            found.iter().map(|found| (found, self.classify(found, &domain.customer))).collect();
        let has_leaving = owned.iter().any(|(_, owner)| *owner == MxTarget::Leaving);
        // An implicit MX record (the domain's own address) counts only as long as it leads to the
        // fleet.
        let owned = owned.iter().filter(|(at, owner)| !at.is_implicit || *owner == MxTarget::Fleet);
        let now: Vec<(MxRecord, MxTarget)> =
            owned.map(|(found, owner)| (found.record.clone(), *owner)).collect();
        let unknown = found.iter().find(|found| self.is_unknown(found)).filter(|_| !has_leaving);
        let is_own_server = |found: &Exchanger| !self.is_ours(found) && !self.is_dead(found);
        let wanted = match (lookup, unknown) {
            (Err(_), _) => Err(NoAdvice::Failed(domain.name.clone())),
            (Ok(_), Some(unknown)) => Err(NoAdvice::Failed(unknown.record.1.clone())),
            (Ok(found), None) if found.is_empty() => Err(NoAdvice::NoWildcard),
            (Ok(found), None) if domain.route == Route::Mx && !found.iter().any(is_own_server) => {
                Err(NoOwnServer.into())
            }
            (Ok(found), None) => {
                let names = self.replacement_names(&domain.customer, found);
                let needs_names =
                    has_leaving || now.iter().all(|(_, owner)| *owner != MxTarget::Fleet);
                let count = self.state.names().count_per_customer();
                match needs_names && names.is_empty() {
                    true => Err(NoAdvice::NoNames),
                    false => wanted_records(&now, &names, count, domain.route == Route::Mx)
                        .map_err(NoAdvice::from),
                }
            }
        };
        let others = now.iter().filter(|(_, owner)| *owner == MxTarget::Customer);
        let others = others.map(|((_, name), _)| name.clone()).collect();
        let dead = found.iter().filter(|found| self.is_dead(found));
        let dead: Vec<_> = dead.map(|found| found.record.1.clone()).collect();
        let now: Vec<_> = now.into_iter().map(|(record, _)| record).collect();
        let status = match self.routing_status(lookup) {
            MxStatus::Correct if wanted.as_ref() != Ok(&now) || !dead.is_empty() => MxStatus::Wrong,
            status => status,
        };
        Advice { now, others, dead, has_leaving, wanted, status }
    }

    /// Returns the advice that a customer may follow at `now`. No change is advised while cached
    /// MTA-STS policies may lack the new MX names.
    pub fn advise_at(&self, domain: &Domain, lookup: &Lookup, now: UnixTime) -> Advice {
        let advice = self.advise(domain, lookup);
        match self.state.mta_sts().wait_of_domain(domain, now) {
            Some((wait, _)) if advice.status != MxStatus::Correct => Advice {
                wanted: Err(NoAdvice::Wait(customer_wait_text(wait))),
                // A name that will leave later is no fault of the customer's yet.
                status: match advice.has_leaving && advice.dead.is_empty() {
                    true => self.routing_status(lookup),
                    false => advice.status,
                },
                ..advice
            },
            Some(_) | None => advice,
        }
    }

    /// Returns the customer's MX names, with the best replacements for leaving records first: names
    /// that serve mail, are on another host than the records that stay, and are new to the
    /// customer.
    fn replacement_names(&self, customer: &str, found: &[Exchanger]) -> Vec<String> {
        let mut names = self.names_of(customer);
        if found.iter().any(|found| self.is_ours(found)) {
            let kept =
                found.iter().filter(|found| self.classify(found, customer) == MxTarget::Fleet);
            let hosts: Vec<_> =
                kept.filter_map(|kept| self.host_of(self.mx_name_of(kept)?)).collect();
            let step = self.state.migrations().step(customer);
            names.sort_by_key(|name| {
                let is_beside = self.host_of(name).is_some_and(|host| hosts.contains(&host));
                let is_down = !self.is_planning() && !self.state.names().serves_mail(name);
                (is_down, is_beside, step.is_some_and(|step| step.before.contains(name)))
            });
        }
        names
    }
}
