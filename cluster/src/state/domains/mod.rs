//! The domains that the fleet relays mail for.

mod aliases;
mod commands;
mod difference;
mod filter;
mod lookup;
mod recipient_policy;
mod smtp;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use compact_str::CompactString;
use serde::{Deserialize, Serialize};

pub use commands::DomainCommand;
pub use filter::{FilterChange, FilterPolicy};
pub use lookup::{address_of_key, recipient_key, wildcard_parent};
pub use recipient_policy::{RecipientChange, RecipientPolicy, Verify};
pub use smtp::{Extension, Extensions, NoExtension, SmtpChange, SmtpOptions};

use super::collections::Sharded;
use super::route::{Route, SERVERS_MAX, TlsPolicy};
use super::settings::CopyRule;
use super::text::is_host_name;
use super::{CommandError, Outcome};

const CONNECTIONS_MAX: u32 = 1000;

/// A domain of a customer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Domain {
    /// Lowercase A-label without a trailing dot. With `*.` before it, it matches all subdomains.
    pub name: String,
    /// The ID of its customer.
    pub customer: String,
    /// Where its mail goes.
    pub route: Route,
    /// The TLS that its servers must support.
    pub tls: TlsPolicy,
    /// The maximum number of connections to its servers from one node; `None` is the fleet's
    /// setting.
    pub connections_max: Option<u32>,
    /// Whether its mail is copied to a second host; `None` is the fleet's setting.
    pub copies: Option<CopyRule>,
    /// How its servers are addressed.
    pub smtp: SmtpOptions,
    /// Which recipients are accepted.
    pub recipients: RecipientPolicy,
    /// How its mail is filtered.
    pub filter: FilterPolicy,
}

impl Domain {
    /// A domain whose options have their defaults.
    pub fn new(name: &str, customer: &str, route: Route) -> Self {
        Self {
            name: name.to_owned(),
            customer: customer.to_owned(),
            route,
            tls: TlsPolicy::default(),
            connections_max: None,
            copies: None,
            smtp: SmtpOptions::default(),
            recipients: RecipientPolicy::default(),
            filter: FilterPolicy::default(),
        }
    }

    /// Whether its own values are valid. The fleet may still refuse it because of other rows.
    pub fn check(&self) -> Result<(), CommandError> {
        check(self)
    }
}

/// New values for a [`Domain`]; `None` keeps the old one.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct DomainChange {
    pub customer: Option<String>,
    /// Where its mail goes.
    pub route: Option<Route>,
    /// The TLS that its servers must support.
    pub tls: Option<TlsPolicy>,
    /// The maximum number of connections; `Some(None)` restores the fleet's setting.
    pub connections_max: Option<Option<u32>>,
    /// Whether its mail is copied; `Some(None)` restores the fleet's setting.
    pub copies: Option<Option<CopyRule>>,
    /// How its servers are addressed.
    pub smtp: SmtpChange,
    /// Which recipients are accepted.
    pub recipients: RecipientChange,
    /// How its mail is filtered.
    pub filter: FilterChange,
}

impl Domain {
    /// The cluster version that a command with this row needs.
    pub(super) fn since(&self) -> u16 {
        let name = if self.is_wildcard() { 3 } else { 1 };
        self.route.since().max(self.tls.since()).max(name)
    }
}

impl DomainChange {
    /// The cluster version that a command with these values needs.
    pub(super) fn since(&self) -> u16 {
        let tls = self.tls.as_ref().map_or(1, TlsPolicy::since);
        self.route.as_ref().map_or(1, Route::since).max(tls)
    }
}

impl fmt::Display for DomainChange {
    /// As options of a command line.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(customer) = &self.customer {
            write!(f, " --customer {customer}")?;
        }
        if let Some(route) = &self.route {
            write!(f, " {}", route.as_option())?;
        }
        if let Some(tls) = &self.tls {
            write!(f, " --tls {tls}")?;
        }
        if let Some(count) = self.connections_max {
            write!(f, " --connections-max {}", count.unwrap_or(0))?;
        }
        if let Some(rule) = self.copies {
            write!(f, " --copies {}", rule.map_or("default", CopyRule::as_str))?;
        }
        write!(f, "{}{}{}", self.smtp, self.recipients, self.filter)
    }
}

/// The table of domains.
#[derive(Debug, Clone, Default)]
pub struct Domains {
    /// `CompactString` stores nearly every name in the row itself.
    rows: Sharded<CompactString, Arc<Domain>>,
    /// The names of each customer's domains. Derived from the rows.
    owned: Sharded<CompactString, Arc<BTreeSet<CompactString>>>,
    /// No entry of `left` expires before this time. Derived.
    left_until_ms: u64,
    /// When domains left which customers, oldest first: milliseconds since 1970, UTC.
    left: Arc<BTreeMap<String, Vec<(u64, String)>>>,
    /// The number of wildcards. Like the next two, it is derived from `rows`.
    wildcards: usize,
    /// The number of aliases.
    aliases: usize,
    /// The number of aliases of each domain that has any.
    targets: Sharded<CompactString, u32>,
}

/// How long it matters that a domain had another customer: longer than records are kept.
const LEFT_KEPT_MS: u64 = 400 * 86_400_000;

impl Domains {
    /// The row of exactly this name (lowercase A-label). For the domain of an address, see
    /// [`State::row_of`](super::State::row_of).
    pub fn get(&self, name: &str) -> Option<&Domain> {
        self.rows.get(name).map(|row| row.value.as_ref())
    }

    /// All domains, in order of name.
    pub fn iter(&self) -> impl Iterator<Item = &Domain> {
        self.rows.sorted().into_iter().map(|row| row.value.as_ref())
    }

    /// The first `count` wanted domains whose names follow `after`, in order.
    pub fn page(
        &self,
        after: &str,
        count: usize,
        is_wanted: impl Fn(&Domain) -> bool,
    ) -> impl Iterator<Item = &Domain> {
        let rows = self.rows.first(count, |row| row.key.as_str() > after && is_wanted(&row.value));
        rows.into_iter().map(|row| row.value.as_ref())
    }

    /// A customer's domains, in order of name.
    pub fn of_customer<'a>(&'a self, customer: &'a str) -> impl Iterator<Item = &'a Domain> {
        let names = self.owned.get(customer).into_iter().flat_map(|row| row.value.iter());
        names.filter_map(|name| self.get(name))
    }

    /// The customers that have gained or lost a domain since an earlier state.
    pub fn customers_changed_since<'a>(&'a self, earlier: &'a Self) -> BTreeSet<&'a str> {
        if self.owned.is_clone_of(&earlier.owned) {
            return BTreeSet::new();
        }
        let names = |of: &'a Self, id: &str| of.owned.get(id).map(|row| &row.value);
        let rows = self.owned.sorted().into_iter().chain(earlier.owned.sorted());
        rows.map(|row| row.key.as_str())
            .filter(|id| names(self, id) != names(earlier, id))
            .collect()
    }

    /// The periods in which a domain belonged to its present customer: milliseconds since 1970,
    /// UTC. Mail of other times is not the customer's.
    pub fn owned_ms(&self, domain: &Domain) -> Vec<Range<u64>> {
        let left = self.left.get(&domain.name).into_iter().flatten();
        let owners = left.map(|(until, customer)| (*until, customer));
        let (mut owned, mut since): (Vec<Range<u64>>, u64) = (Vec::new(), 0);
        for (until, customer) in owners.chain([(u64::MAX, &domain.customer)]) {
            match owned.last_mut() {
                _ if *customer != domain.customer => {}
                Some(last) if last.end == since => last.end = until,
                _ => owned.push(since..until),
            }
            since = until;
        }
        owned
    }

    /// A customer was removed. Another one with its ID must not own the mail of its time.
    pub(super) fn forget_customer(&mut self, id: &str) {
        if self.left.values().flatten().any(|(_, customer)| customer == id) {
            let owners = Arc::make_mut(&mut self.left).values_mut().flatten();
            owners
                .filter(|(_, customer)| customer == id)
                .for_each(|(_, customer)| customer.clear());
        }
    }

    /// The domain no longer belongs to this customer.
    pub(super) fn leave(&mut self, name: &str, customer: String, now_ms: u64) {
        let left = Arc::make_mut(&mut self.left);
        if now_ms >= self.left_until_ms {
            left.retain(|_, owners| {
                owners.retain(|(at_ms, _)| now_ms < at_ms.saturating_add(LEFT_KEPT_MS));
                !owners.is_empty()
            });
            let oldest_ms = left.values().flatten().map(|(at_ms, _)| *at_ms).min();
            self.left_until_ms = oldest_ms.unwrap_or(now_ms).saturating_add(LEFT_KEPT_MS);
        }
        self.left_until_ms = self.left_until_ms.min(now_ms.saturating_add(LEFT_KEPT_MS));
        left.entry(name.to_owned()).or_default().push((now_ms, customer));
    }

    pub(super) fn left(&self) -> impl Iterator<Item = (String, Vec<(u64, String)>)> {
        self.left.iter().map(|(name, owners)| (name.clone(), owners.clone()))
    }

    pub(super) fn absorb_left(&mut self, rows: Vec<(String, Vec<(u64, String)>)>) {
        Arc::make_mut(&mut self.left).extend(rows);
    }

    /// A domain's row as it is now, for a reader that needs it longer than its view.
    pub fn shared(&self, domain: &Domain) -> Option<Arc<Domain>> {
        self.rows.get(domain.name.as_str()).map(|row| Arc::clone(&row.value))
    }

    /// The version of a domain's row for [`super::Request::expected_version`]; 0 if there is none.
    pub fn version(&self, name: &str) -> u64 {
        self.rows.get(name).map_or(0, |row| row.version)
    }

    pub(super) fn require(&self, name: &str) -> Result<&Domain, CommandError> {
        self.get(name).ok_or_else(|| CommandError::not_found(format!("there is no domain {name}")))
    }

    fn add(&mut self, at: u64, domain: &Domain) -> Outcome {
        check(domain)?;
        if let Some(existing) = self.get(&domain.name) {
            return Err(belongs_to(existing));
        }
        self.check_aliases(domain)?;
        self.put(at, domain.clone())
    }

    fn set(&mut self, at: u64, name: &str, change: &DomainChange) -> Outcome {
        let mut domain = self.require(name)?.clone();
        if let Some(customer) = &change.customer {
            domain.customer.clone_from(customer);
        }
        if let Some(route) = &change.route {
            domain.route = route.clone();
        }
        if let Some(tls) = &change.tls {
            domain.tls = tls.clone();
        }
        if let Some(connections_max) = change.connections_max {
            domain.connections_max = connections_max;
        }
        domain.copies = change.copies.unwrap_or(domain.copies);
        change.smtp.apply(&mut domain.smtp);
        change.recipients.apply(&mut domain.recipients);
        change.filter.apply(&mut domain.filter);
        check(&domain)?;
        self.check_aliases(&domain)?;
        self.put(at, domain)
    }

    fn remove(&mut self, name: &str) -> Outcome {
        self.require(name)?;
        self.check_no_aliases(name, "be removed")?;
        if let Some(old) = self.rows.remove(name) {
            self.count_out(&old.value);
            self.disown(&old.value);
        }
        Ok(1)
    }

    /// Changes all rows or none.
    pub(super) fn import(&mut self, at: u64, domains: &[Domain]) -> Outcome {
        for domain in domains {
            check(domain)?;
            if let Some(existing) = self.get(&domain.name)
                && existing.customer != domain.customer
            {
                return Err(belongs_to(existing));
            }
        }
        let (mut next, mut changed) = (self.clone(), 0);
        let with_alias =
            |is_alias| domains.iter().filter(move |row| row.alias_of().is_some() == is_alias);
        for domain in with_alias(false).chain(with_alias(true)) {
            if next.get(&domain.name) != Some(domain) {
                next.check_aliases(domain)?;
                changed += next.put(at, domain.clone())?;
            }
        }
        *self = next;
        Ok(changed)
    }

    /// Give a domain's row a new version, because its recipient list changed.
    pub(super) fn touch(&mut self, at: u64, name: &str) -> Outcome {
        let domain = self.require(name)?.clone();
        self.put(at, domain)
    }

    fn put(&mut self, at: u64, domain: Domain) -> Outcome {
        self.store(at, domain);
        Ok(1)
    }

    fn store(&mut self, at: u64, domain: Domain) {
        let (name, domain) = (CompactString::from(&domain.name), Arc::new(domain));
        self.count_in(&domain);
        let old = self.rows.put(name.clone(), at, Arc::clone(&domain));
        match old.inspect(|old| self.count_out(&old.value)) {
            Some(old) if old.value.customer == domain.customer => return,
            Some(old) => self.disown(&old.value),
            None => {}
        }
        let customer = domain.customer.as_str();
        let add = |names: &mut Arc<BTreeSet<_>>| _ = Arc::make_mut(names).insert(name.clone());
        if !self.owned.change(customer, add) {
            self.owned.put(customer.into(), 0, Arc::new([name].into()));
        }
    }

    fn disown(&mut self, domain: &Domain) {
        let (name, customer) = (domain.name.as_str(), domain.customer.as_str());
        self.owned.change(customer, |names| _ = Arc::make_mut(names).remove(name));
        if self.owned.get(customer).is_some_and(|row| row.value.is_empty()) {
            self.owned.remove(customer);
        }
    }

    /// Rows with their versions, in order, as a snapshot stores them.
    pub(super) fn rows(&self) -> impl Iterator<Item = (u64, Domain)> {
        self.rows.sorted().into_iter().map(|row| (row.version, Domain::clone(&row.value)))
    }

    pub(super) fn absorb(&mut self, rows: Vec<(u64, Domain)>) {
        for (at, domain) in rows {
            self.store(at, domain);
        }
    }
}

fn belongs_to(domain: &Domain) -> CommandError {
    let Domain { name, customer, .. } = domain;
    CommandError::conflict(format!("domain {name} already belongs to customer {customer}"))
}

fn check(domain: &Domain) -> Result<(), CommandError> {
    let name = &domain.name;
    let parent = wildcard_parent(name);
    if !is_host_name(parent.unwrap_or(name)) || name.bytes().any(|b| b.is_ascii_uppercase()) {
        return Err(CommandError::invalid(format!(
            "{} is not a domain name in lowercase A-label form",
            name.escape_debug()
        )));
    }
    if parent.is_some_and(|parent| !parent.contains('.')) {
        return Err(CommandError::invalid(format!(
            "{name} would match a whole top-level domain; a wildcard has the form *.acme.example"
        )));
    }
    if domain.alias_of().is_some_and(|target| wildcard_parent(target).is_some()) {
        return Err(CommandError::invalid(format!("{name} cannot be an alias of a wildcard")));
    }
    if !domain.route.is_valid() {
        return Err(CommandError::invalid(format!("the route of {name} is not valid")));
    }
    if let TlsPolicy::Pinned(names) = &domain.tls
        && (names.is_empty() || names.len() > SERVERS_MAX || !names.iter().all(|n| is_host_name(n)))
    {
        return Err(CommandError::invalid(format!(
            "the pinned names of {name} are 1 to 20 host names"
        )));
    }
    if domain.connections_max.is_some_and(|count| count == 0 || count > CONNECTIONS_MAX) {
        return Err(CommandError::invalid("the maximum number of connections is 1 to 1000"));
    }
    domain.filter.check()?;
    domain.recipients.check()
}
