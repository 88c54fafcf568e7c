//! Tests the SMTP port of a host from another host.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use mxfleet_base::smtp::Stage;
use mxfleet_cluster::timers;
use mxfleet_delivery::client::Client;
use mxfleet_state::TlsPolicy;
use serde::{Deserialize, Serialize};

use super::Parts;
use crate::health::{Check, PORT_REMEDY, Problem, Severity, probe};

/// The time limit for connecting, the greeting and the TLS handshake together.
const TIMEOUT: Duration = timers::round_trips(24);
const STARTTLS_REMEDY: &str = "Check that no firewall or proxy in front of the host inspects SMTP, and \
                        read the log of the node.";

/// The addresses at which senders expect a host's SMTP port, and whether it should offer TLS.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Ports {
    hostname: String,
    pub(super) addresses: Vec<SocketAddr>,
    /// Whether the host offers STARTTLS. One of cluster version 18 needs a certificate for that.
    has_certificate: bool,
}

impl Ports {
    /// Returns the SMTP ports of this host, or `None` if the host is not in service.
    pub(super) fn own(parts: &Parts) -> Option<Self> {
        let local = parts.health.local();
        let state = parts.host.cluster.view();
        let host =
            state.hosts().get(parts.host.cluster.node_id()?).filter(|host| host.is_in_service())?;
        Some(Self {
            hostname: parts.host.hostname.clone(),
            addresses: local.listening.expected_addresses(host),
            has_certificate: true,
        })
    }

    /// Opens an SMTP session at each address, and returns the problems. TLS is required if the host
    /// has a certificate.
    pub(super) async fn connect(&self, client: &Client) -> Vec<Problem> {
        let found =
            join_all(self.addresses.iter().map(|address| self.probe_address(client, *address)));
        found.await.into_iter().flatten().collect()
    }

    async fn probe_address(&self, client: &Client, address: SocketAddr) -> Option<Problem> {
        let tls = if self.has_certificate { TlsPolicy::Encrypt } else { TlsPolicy::Opportunistic };
        let failure = probe(client, &self.hostname, address, Some(tls), TIMEOUT).await.err()?;
        if failure.stage == Stage::StartTls {
            let cause = format!("STARTTLS fails at {address}: {}", failure.text);
            return Some(Severity::Degraded.problem(Check::Tls, cause, STARTTLS_REMEDY));
        }
        let cause = format!("the SMTP port {address} does not work: {}", failure.text);
        Some(Severity::Degraded.problem(Check::Port, cause, PORT_REMEDY))
    }
}

/// Merges identical problems, and adds the names of the hosts that saw each. A provider may block
/// outgoing connections to port 25, so a problem does not prove that the tested host fails.
pub(super) fn combine(seen: Vec<(String, Vec<Problem>)>) -> Vec<Problem> {
    let mut witnesses: BTreeMap<Problem, Vec<String>> = BTreeMap::new();
    for (name, problems) in seen {
        for problem in problems {
            witnesses.entry(problem).or_default().push(name.clone());
        }
    }
    let named = |(problem, names): (Problem, Vec<String>)| Problem {
        cause: format!("{} (seen from {})", problem.cause, names.join(" and ")),
        ..problem
    };
    witnesses.into_iter().map(named).collect()
}
