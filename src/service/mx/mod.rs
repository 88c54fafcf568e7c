//! Moves MX names and hosts without losing mail: DNS, certificates, drains, migrations.
//!
//! The replicated state holds the desired MX names and hosts. The controllers in this module make
//! DNS, certificates and hosts match it.

mod acme;
pub mod advice;
pub mod certificates;
mod dns;
mod migration;
pub mod mta_sts;
pub mod records;
mod service;
mod traffic;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use mxfleet_base::resolver::Dns;
use mxfleet_base::system::public_address::AllowedAddresses;
use mxfleet_cluster::Cluster;
use mxfleet_delivery::route::Router;
use mxfleet_fleet::copies::Copies;
use mxfleet_fleet::trace_log::TraceReplicator;
use mxfleet_inbound::connection::{Serving, TlsIdentity};
use mxfleet_reports::blacklist::EventRecorder;
use mxfleet_state::HostId;
use mxfleet_util::workers::Supervisor;
use rustls::ClientConfig;

pub use self::acme::AcmeOptions;
use self::acme::CertificateIssuer;
use self::certificates::CertificateLoader;
pub use self::dns::DnsCommand;
use self::dns::{DnsAccess, DnsController};
use self::migration::{MigrationNotifier, PolicyReader};
pub use self::migration::{SurveyError, SurveyResults, Surveyor, migration_notification};
use self::mta_sts::Policies;
use self::service::DrainController;
pub use self::traffic::TrafficMeter;
use crate::customers::mail::Mailer;

/// Checks that `file` contains a usable TSIG key for DNS updates.
///
/// # Errors
///
/// Fails if the file cannot be read, or does not contain a valid TSIG key with a supported
/// algorithm.
pub fn check_tsig_key(file: &Path) -> Result<(), impl std::fmt::Display + use<>> {
    dns::check_key(file)
}

/// The background tasks of this node that manage MX names: DNS records, certificates, drains,
/// migrations and MTA-STS policies.
#[derive(Clone)]
pub struct MxControllers {
    traffic: TrafficMeter,
    dns: DnsController,
    service: DrainController,
    notifier: MigrationNotifier,
    surveyor: Surveyor,
    certificates: CertificateLoader,
    issuer: CertificateIssuer,
    mta_sts: Policies,
}

/// The components and configuration that the MX controllers need.
pub struct MxParts {
    /// The handle to the replicated state.
    pub cluster: Cluster,
    /// The mailer that queues notifications to customers.
    pub mailer: Mailer,
    /// The recorder that holds the recipient rejections that the fleet has not counted yet.
    pub blacklist: EventRecorder,
    /// Whether this host accepts mail.
    pub serving: Serving,
    pub node: HostId,
    /// The file with the TSIG key that signs DNS updates.
    pub tsig_key_file: Option<PathBuf>,
    /// The external program that publishes records in place of signed DNS updates.
    pub dns_command: DnsCommand,
    /// How to get certificates from an ACME server.
    pub acme: AcmeOptions,
    /// The resolver that looks up customers' MX records.
    pub dns: Dns,
    /// The router, which recognizes the fleet's own hosts in customers' MX records.
    pub router: Router,
    /// The TLS configuration for fetching MTA-STS policies from customers' web servers.
    pub https: Arc<ClientConfig>,
    /// The IP addresses that the names of customers' web servers may resolve to.
    pub allowed: AllowedAddresses,
    /// The TLS certificates that this host presents to clients.
    pub tls: Arc<TlsIdentity>,
    /// The message replication, which knows whether other hosts have copies of this host's
    /// messages.
    pub copies: Copies,
    /// The MTA-STS policies that the fleet hosts.
    pub mta_sts: Policies,
    /// The trace replication, which knows whether other hosts have this host's trace.
    pub trace_log: TraceReplicator,
}

impl MxControllers {
    /// Creates the controllers. They do nothing until [`MxControllers::start`] is called.
    pub fn new(parts: MxParts) -> Self {
        let MxParts { cluster, mailer, blacklist, serving, node, dns, .. } = parts;
        let (spool, copies) = (mailer.spool.clone(), parts.copies);
        let service = DrainController {
            cluster: cluster.clone(),
            spool,
            copies,
            trace_log: parts.trace_log,
            blacklist,
            serving,
            node,
        };
        service.update_service();
        let policies = PolicyReader { dns, tls: parts.https, allowed: parts.allowed };
        let surveyor = Surveyor::new(cluster.clone(), parts.router, policies);
        let notifier =
            MigrationNotifier { cluster: cluster.clone(), mailer, surveyor: surveyor.clone() };
        let (key_file, command) = (parts.tsig_key_file, parts.dns_command);
        let access = DnsAccess { cluster: cluster.clone(), key_file, command };
        Self {
            traffic: TrafficMeter::new(cluster.clone()),
            issuer: CertificateIssuer::new(cluster.clone(), access.clone(), parts.acme),
            dns: DnsController::new(access),
            mta_sts: parts.mta_sts,
            service,
            notifier,
            certificates: CertificateLoader { cluster, tls: parts.tls, node },
            surveyor,
        }
    }

    /// Returns the meter that counts the messages that this host accepts.
    pub fn traffic(&self) -> TrafficMeter {
        self.traffic.clone()
    }

    /// Returns the surveyor, which checks customers' MX records.
    pub fn surveyor(&self) -> Surveyor {
        self.surveyor.clone()
    }

    /// Starts the workers of all MX controllers.
    pub fn start(self, workers: &Supervisor) {
        workers.start_graceful("mx-traffic", self.traffic.run());
        workers.start("mx-dns", self.dns.run());
        workers.start("drain", self.service.run());
        workers.start("mx-notifications", self.notifier.run());
        workers.start("mx-survey", self.surveyor.run());
        workers.start("mx-certificates", self.certificates.run());
        workers.start("mta-sts", self.mta_sts.run());
        workers.start("acme", self.issuer.run());
    }
}
