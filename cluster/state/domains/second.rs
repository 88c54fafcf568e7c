//! Second routes: the listed recipients of a domain get their mail at another server.
//!
//! What is known about a server is stored under the *name of its route*: `acme.test` for the first
//! route, and `second:acme.test` for the second. That includes the list of the second route. Each
//! route has a row with its name, servers and options. That of a second route is derived from the
//! row of its domain, and only [`Domains::route`] finds it by name.
//!
//! **Invariant:** the route of a recipient is never stored. It follows from the present list, so
//! mail follows its mailbox wherever it waits.

use std::borrow::Cow;
use std::sync::Arc;

use super::{Domain, DomainOptions, Domains};
use crate::{CommandResult, State, TlsPolicy};

/// The prefix of the name of a second route. No domain has a colon in its name.
pub const SECOND_PREFIX: &str = "second:";

/// Returns the name of the second route of `domain`.
pub fn second_route_name(domain: &str) -> String {
    format!("{SECOND_PREFIX}{domain}")
}

/// Returns the domain that has the route with this name.
pub fn domain_of_route(name: &str) -> &str {
    name.strip_prefix(SECOND_PREFIX).unwrap_or(name)
}

/// Returns the name of a route for sentences: `acme.test`, or `acme.test (second route)`.
pub fn route_label(name: &str) -> Cow<'_, str> {
    match name.strip_prefix(SECOND_PREFIX) {
        Some(domain) => format!("{domain} (second route)").into(),
        None => name.into(),
    }
}

impl Domain {
    /// Returns whether this is the derived row of a second route.
    pub fn is_second_route(&self) -> bool {
        self.name.starts_with(SECOND_PREFIX)
    }

    /// Returns the domain as it is once its second route has become the first, if it has one.
    pub fn promoted(&self) -> Option<Self> {
        let route = self.options.second_route.clone().filter(|_| self.alias_of().is_none())?;
        // A domain that needs TLS needs it on both routes, but pinned names are the first server's.
        let usual_tls = match &self.options.tls {
            TlsPolicy::Pinned(_) => TlsPolicy::Require,
            tls @ (TlsPolicy::Opportunistic | TlsPolicy::Encrypt | TlsPolicy::Require) => {
                tls.clone()
            }
        };
        // These options describe the first server, and another one would fail with them.
        let DomainOptions {
            without, implicit_tls, recipients_max, xclient, proxy_protocol, ..
        } = DomainOptions::default();
        let options = DomainOptions {
            tls: self.options.second_tls.clone().unwrap_or(usual_tls),
            second_route: None,
            second_tls: None,
            without,
            implicit_tls,
            recipients_max,
            xclient,
            proxy_protocol,
            ..self.options.clone()
        };
        Some(Self { route, options, ..self.clone() })
    }
}

impl Domains {
    /// Returns the row of the route with this name.
    pub fn route(&self, name: &str) -> Option<&Domain> {
        match name.strip_prefix(SECOND_PREFIX) {
            Some(domain) => self.second_routes.get(domain).map(|row| row.value.as_ref()),
            None => self.get(name),
        }
    }

    /// Returns the row of the second route of a domain, or of the target of an alias.
    pub fn second_route(&self, row: &Domain) -> Option<&Domain> {
        let row = self.target(row);
        row.options.second_route.as_ref()?;
        self.second_routes.get(row.name.as_str()).map(|second| second.value.as_ref())
    }

    /// Returns the rows of the routes that the mail of a domain takes, the first one first.
    pub fn routes<'a>(&'a self, row: &'a Domain) -> impl Iterator<Item = &'a Domain> + Clone {
        std::iter::once(self.target(row)).chain(self.second_route(row))
    }

    /// Returns the row of a domain, and that of its second route unless it is an alias.
    pub fn own_routes<'a>(&'a self, row: &'a Domain) -> impl Iterator<Item = &'a Domain> {
        std::iter::once(row).chain(self.second_route(row).filter(|_| row.alias_of().is_none()))
    }

    /// Derives the row of the second route of a domain that is being stored.
    pub(super) fn derive_second_route(&mut self, row: &Domain) {
        let Some(promoted) = row.promoted() else {
            self.second_routes.remove(row.name.as_str());
            return;
        };
        let (name, senders) = (second_route_name(&row.name), Default::default());
        let second = Domain { name, senders, ..promoted };
        self.second_routes.put(row.name.as_str().into(), 0, Arc::new(second));
    }
}

/// Makes a `change` of the domain `name` or its lists, and forgets what no longer holds: all about
/// a second route that is gone, and the rejections of the recipients that have moved. The answers
/// of callouts end with each change of their domain.
pub(crate) fn follow_moves(
    state: &mut State,
    name: &str,
    change: impl FnOnce(&mut State) -> CommandResult,
) -> CommandResult {
    let second = second_route_name(name);
    if state.domains.route(&second).is_none() {
        return change(state);
    }
    let before = state.clone();
    let outcome = change(state)?;
    if state.domains.route(&second).is_none() {
        state.for_each_table(|table| table.forget_domain(&second));
        state.domains.restore_list(name, state.recipient_lists.bytes_of(name));
    }
    let [old, new] = [&before, &*state].map(|at| {
        let row = at.domains.get(name)?;
        Some((&row.route, at.second_list_version(row)))
    });
    if old != new {
        let after = state.clone();
        let has_moved = |key: &str| {
            let [old, new] = [&before, &after].map(|at| at.route_of_key(key).map(|it| &it.route));
            old != new
        };
        state.blacklist.clear_where(name, has_moved);
    }
    Ok(outcome)
}
