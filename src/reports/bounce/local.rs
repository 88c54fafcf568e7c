//! The domains whose mail this host delivers to itself.

use std::sync::Arc;

use mxfleet_base::smtp::Recipient;
use mxfleet_cluster::Cluster;

/// This host's names and the service's own domain. Clones share them.
#[derive(Clone)]
pub struct LocalDomains {
    cluster: Cluster,
    hostnames: Arc<[String]>,
}

impl LocalDomains {
    /// `hostnames`: all names of this host, in lower case.
    pub fn new(cluster: Cluster, hostnames: Vec<String>) -> Self {
        Self { cluster, hostnames: hostnames.into() }
    }

    /// Whether this is a name of this host.
    pub(crate) fn is_hostname(&self, domain: &str) -> bool {
        self.hostnames.iter().any(|name| name == domain)
    }

    /// Whether mail to this recipient is delivered locally.
    pub fn has(&self, recipient: &Recipient) -> bool {
        recipient.is_local || self.contains(recipient.address.domain())
    }

    /// Whether mail to this domain is delivered locally.
    pub fn contains(&self, domain: &str) -> bool {
        if self.is_hostname(domain) {
            return true;
        }
        let view = self.cluster.view();
        view.settings().service_domain() == Some(domain) && view.domains().get(domain).is_none()
    }
}
