//! Notices that a domain's mail must go another way, so that `domain set` takes effect at once.

use std::sync::Arc;

use mxfleet_cluster::{State, settings};

/// Whether connections for a domain are the same in both states: they lead to the same servers,
/// with the same TLS policy and SMTP options.
pub fn is_unchanged(domain: &str, old: &State, new: &State) -> bool {
    let [old, new] = [old, new].map(|state| {
        let row = state.domains().target(state.row_of_queue(domain)?);
        Some((&row.name, &row.route, &row.tls, &row.smtp))
    });
    old == new
}

/// Whether generated mail has the same smarthost in both states.
pub fn has_same_smarthost(old: &State, new: &State) -> bool {
    let smarthost = settings::delivery::SMARTHOST.setting;
    old.settings().text(smarthost) == new.settings().text(smarthost)
}

/// The state that a connection was opened with.
#[derive(Debug)]
pub struct RouteInUse(Arc<State>);

impl RouteInUse {
    /// `view` must be read before the servers are looked up, or a change in between is missed.
    pub fn new(view: Arc<State>) -> Self {
        Self(view)
    }

    /// Whether the connection may still be used for the domain.
    pub fn is_current(&mut self, domain: &str, now: Arc<State>) -> bool {
        let is_current = Arc::ptr_eq(&self.0, &now)
            || (is_unchanged(domain, &self.0, &now) && has_same_smarthost(&self.0, &now));
        if is_current {
            self.0 = now; // an old state uses memory
        }
        is_current
    }
}
