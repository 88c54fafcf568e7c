//! What nearly every part of a node needs to know and use of its own host.

use std::path::PathBuf;
use std::sync::Arc;

use mxfleet_base::config::Limits;
use mxfleet_base::resolver::Dns;
use mxfleet_base::telemetry::delivery_log::DeliveryLog;
use mxfleet_cluster::Cluster;
use mxfleet_spool::Spool;
use mxfleet_state::HostId;

use crate::client::Client;
use crate::route::Router;

/// The host that this process runs on: its names, its limits, and its ways to the disk and the
/// network. Clones share their state.
#[derive(Clone)]
pub struct OwnHost {
    /// The ID of this host, which is part of every queue ID.
    pub id: HostId,
    /// The name of this host in the fleet.
    pub name: String,
    /// The name of this host in SMTP.
    pub hostname: String,
    pub data_dir: PathBuf,
    pub limits: Arc<Limits>,
    /// Whether the option `delivery.paused` stops all deliveries from this host.
    pub is_paused: bool,
    /// The replicated state, and calls to other hosts.
    pub cluster: Cluster,
    /// This host's messages, and the copies of others.
    pub spool: Spool,
    pub log: DeliveryLog,
    pub dns: Dns,
    /// Finds the servers of a domain.
    pub router: Router,
    /// The SMTP client of deliveries, which refuses to connect to the fleet itself.
    pub client: Client,
}

#[cfg(any(test, feature = "testing"))]
#[allow(clippy::unwrap_used, reason = "only tests use this")]
impl OwnHost {
    /// Creates host 1, `mx1.relay.test`. No name server answers it, its log is discarded, and it
    /// has no data folder. It may deliver to loopback addresses, and to unverified domains.
    pub fn for_tests(cluster: Cluster, spool: Spool, limits: Arc<Limits>) -> Self {
        use mxfleet_base::config::LogFormat;
        use mxfleet_base::telemetry::delivery_log::Target;

        use crate::client::Roots;
        use crate::route::HostIdentity;

        let dns = Dns::new(&[([127, 0, 0, 1], 1).into()], &limits);
        let own = HostIdentity { allow_loopback: true, ..HostIdentity::default() };
        let (hostname, nowhere) = ("mx1.relay.test".to_owned(), Box::new(std::io::sink()));
        Self {
            id: 1,
            name: "mx1".to_owned(),
            data_dir: PathBuf::from("/dev/null"),
            is_paused: false,
            log: DeliveryLog::start(LogFormat::Text, "mx1", Target::Stream(nowhere), 10_000)
                .unwrap(),
            router: Router::new(cluster.clone(), dns.clone(), own, 25, &limits)
                .with_verification(false),
            client: Client::new(hostname.clone(), Arc::clone(&limits), &Roots::unrelated())
                .unwrap(),
            hostname,
            limits,
            cluster,
            spool,
            dns,
        }
    }
}
