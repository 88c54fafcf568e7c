//! The domains whose mail this host delivers to itself.

use std::sync::Arc;

use mxfleet_base::smtp::Recipient;
use mxfleet_state::StateView;

/// The domains whose mail is delivered locally: this host's names and the service's own domain.
#[derive(Clone)]
pub struct LocalDomains {
    view: Arc<dyn StateView>,
    hostnames: Arc<[String]>,
}

impl LocalDomains {
    /// Creates the set of local domains. `hostnames` lists all names of this host, in lowercase.
    pub fn new(view: impl StateView, hostnames: Vec<String>) -> Self {
        Self { view: Arc::new(view), hostnames: hostnames.into() }
    }

    /// Returns whether `domain` is a name of this host.
    pub(crate) fn is_hostname(&self, domain: &str) -> bool {
        self.hostnames.iter().any(|name| name == domain)
    }

    /// Returns whether mail to `recipient` is delivered locally.
    pub fn contains_recipient(&self, recipient: &Recipient) -> bool {
        recipient.is_local || self.contains(recipient.address.domain())
    }

    /// Returns whether mail to `domain` is delivered locally.
    pub fn contains(&self, domain: &str) -> bool {
        if self.is_hostname(domain) {
            return true;
        }
        let state = self.view.state();
        state.settings().service_domain() == Some(domain) && state.domains().get(domain).is_none()
    }
}
