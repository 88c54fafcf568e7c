//! Detects that the route of a domain has changed, so that `domain set` takes effect at once.

use std::sync::Arc;

use mxfleet_base::smtp::Destination;
use mxfleet_state::{State, settings};

/// Returns whether connections for a destination are the same in both states: they lead to the same
/// servers, with the same TLS policy and SMTP options.
pub(crate) fn is_unchanged(to: &Destination, old: &State, new: &State) -> bool {
    let [old, new] = [old, new].map(|state| {
        let matched = to.routed_by(state)?;
        let row = state.domains().target(to.route_in(state, matched));
        let is_own = matched.takes_mail_of(to.owner());
        Some((is_own, &row.name, &row.route, &row.options.tls, row.options.smtp()))
    });
    old == new
}

/// Returns whether a route or a limit of connections may differ between two states. Most commands
/// only concern recipients.
pub(crate) fn affects_deliveries(old: &State, new: &State) -> bool {
    !new.domains().has_same_rows(old.domains()) || new.settings() != old.settings()
}

/// Returns whether generated mail has the same smarthost in both states.
pub(crate) fn has_same_smarthost(old: &State, new: &State) -> bool {
    let smarthost = settings::delivery::SMARTHOST.setting;
    old.settings().text(smarthost) == new.settings().text(smarthost)
}

/// The replicated state with which a connection was opened, kept to detect a change of its route.
#[derive(Debug)]
pub struct RouteInUse(Arc<State>);

impl RouteInUse {
    /// Remembers the state `view`. It must be read before the servers are looked up, or a change in
    /// between is missed.
    pub fn new(view: Arc<State>) -> Self {
        Self(view)
    }

    /// Returns whether the route of `to` is unchanged in the state `now`, so that the connection
    /// may still be used.
    pub fn is_current(&mut self, to: &Destination, now: Arc<State>) -> bool {
        let is_current = Arc::ptr_eq(&self.0, &now)
            || (is_unchanged(to, &self.0, &now) && has_same_smarthost(&self.0, &now));
        if is_current {
            self.0 = now; // an old state uses memory
        }
        is_current
    }
}
