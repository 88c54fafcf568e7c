//! Finds the row that a mail domain belongs to: by its name, by a wildcard, or through an alias.
//!
//! A row named `*.acme.test` matches the subdomains of `acme.test` at any depth. An exact row wins,
//! and then the longest wildcard. [`Domains::get`] is for the *name of a row*; the domain of an
//! *address* needs [`State::row_of`].
//!
//! **Invariant:** no wildcard matches a name of the fleet itself.

use std::borrow::Cow;

use super::row::WILDCARD_PREFIX;
use super::{Domain, Domains, wildcard_parent};
use crate::settings::service;
use crate::{OwnerId, Route, State, domain_of};

/// Returns the parent domains whose wildcards would match `name`, longest first.
pub(super) fn parents(name: &str) -> impl Iterator<Item = &str> {
    let parents = name.match_indices('.').filter_map(|(dot, _)| name.get(dot + 1..));
    parents.filter(|parent| parent.contains('.'))
}

/// Returns the key of a recipient in the blacklist and in the results of callouts. `address` is
/// canonical, and `row` is the name of the domain row that matches it.
///
/// The key is the address itself, except under a wildcard: `jane@shop.acme.test` in `*.acme.test`
/// becomes `jane@shop@*.acme.test`. So [`domain_of`] a key is always the name of a row, whose
/// policies, limits and access apply, whichever rows are added later.
pub fn recipient_key(address: String, row: &str) -> String {
    let start = wildcard_parent(row).and_then(|to| address.strip_suffix(to)?.strip_suffix('.'));
    match start {
        Some(start) => format!("{start}@{row}"),
        None => address,
    }
}

/// Returns the address that a [`recipient_key`] stands for.
pub fn address_of_key(key: &str) -> Cow<'_, str> {
    match (key.rsplit_once('@'), wildcard_parent(domain_of(key))) {
        (Some((start, _)), Some(parent)) => Cow::Owned(format!("{start}.{parent}")),
        _ => Cow::Borrowed(key),
    }
}

impl Domain {
    /// Returns whether this row is a wildcard, which matches subdomains.
    pub fn is_wildcard(&self) -> bool {
        wildcard_parent(&self.name).is_some()
    }

    /// Returns the target domain that receives this domain's mail, if this domain is an alias.
    pub fn alias_of(&self) -> Option<&str> {
        match &self.route {
            Route::Alias(target) => Some(target),
            Route::Servers(_) | Route::Mx | Route::MxOf { .. } => None,
        }
    }

    /// Returns the name of the domain whose server and queue this domain's mail uses: its target if
    /// it is an alias, or else its own.
    pub fn target_name(&self) -> &str {
        self.alias_of().unwrap_or(&self.name)
    }
}

impl Domains {
    /// Returns the row whose route and options apply: the target if `row` is an alias, and
    /// otherwise `row` itself.
    pub fn target<'a>(&'a self, row: &'a Domain) -> &'a Domain {
        row.alias_of().and_then(|target| self.get(target)).unwrap_or(row)
    }

    /// Returns the longest wildcard that matches `domain`. This takes one lookup per label, and a
    /// domain has at most 127.
    pub(crate) fn wildcard_over(&self, domain: &str) -> Option<&Domain> {
        if self.wildcards == 0 {
            return None;
        }
        let mut name = String::with_capacity(domain.len() + WILDCARD_PREFIX.len());
        parents(domain).find_map(|parent| {
            name.clear();
            name.extend([WILDCARD_PREFIX, parent]);
            self.get(&name)
        })
    }
}

impl State {
    /// Returns the row that matches the domain of an address (lowercase A-label), exactly or as a
    /// wildcard. The row may be an alias.
    pub fn row_of(&self, domain: &str) -> Option<&Domain> {
        let wildcard =
            || self.domains.wildcard_over(domain).filter(|_| !self.is_fleet_name(domain));
        self.domains.get(domain).or_else(wildcard)
    }

    /// Returns the row whose route and options apply to the domain of an address, following any
    /// alias.
    pub fn target_of(&self, domain: &str) -> Option<&Domain> {
        self.row_of(domain).map(|row| self.domains.target(row))
    }

    /// Returns the row that routes mail which was queued for the domain `name` of `owner`. If that
    /// domain was removed, a wildcard of the same owner takes its place.
    pub fn row_of_queue(&self, name: &str, owner: Option<OwnerId>) -> Option<&Domain> {
        match self.domains.get(name) {
            Some(row) => row.takes_mail_of(owner).then_some(row),
            // No removal of the name is known, so this host may just not have applied its addition
            // yet.
            None if !self.domains.was_owned(name) => None,
            None => self.row_of(name).filter(|row| Some(row.owner) == owner),
        }
    }

    /// Returns whether `domain` is the service's domain, the domain of its test messages, an MX
    /// name or the name of a host.
    fn is_fleet_name(&self, domain: &str) -> bool {
        self.settings.service_domain() == Some(domain)
            || self.settings.get(service::TEST_DOMAIN) == Some(domain)
            || self.names.get(domain).is_some()
            || self.hosts.iter().any(|host| host.outbound.hostname.eq_ignore_ascii_case(domain))
    }
}
