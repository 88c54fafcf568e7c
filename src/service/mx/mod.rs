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

use mxfleet_base::config::Config;
use mxfleet_delivery::OwnHost;
use mxfleet_delivery::client::{ClientError, Roots, verifying_tls_config};
use mxfleet_fleet::trace_log::TraceReplicator;
use mxfleet_inbound::connection::{Serving, TlsIdentity};
use mxfleet_reports::blacklist::EventRecorder;
use mxfleet_util::workers::Supervisor;

use self::acme::{AcmeOptions, CertificateIssuer};
use self::certificates::CertificateLoader;
pub use self::dns::DnsCommand;
use self::dns::{DnsAccess, DnsController};
use self::migration::{MigrationNotifier, PolicyReader};
pub use self::migration::{SurveyError, SurveyResults, Surveyor, migration_notification};
use self::mta_sts::Policies;
use self::service::DrainController;
pub use self::traffic::TrafficMeter;
use crate::mail_path::MailPath;

/// Checks that `file` contains a usable TSIG key for DNS updates.
///
/// # Errors
///
/// Fails if the file cannot be read, or does not contain a valid TSIG key with a supported
/// algorithm.
pub fn check_tsig_key(file: &Path) -> Result<(), impl std::fmt::Display + use<>> {
    dns::check_key(file)
}

/// Returns the file in which the account at the ACME server is saved.
pub fn acme_account_file(config: &Config) -> PathBuf {
    config.node.data_dir.join("acme-account.json")
}

/// The background tasks of this node that manage MX names: DNS records, certificates, drains,
/// migrations and MTA-STS policies.
#[derive(Clone)]
pub struct MxControllers {
    /// Counts the messages that this host accepts.
    pub traffic: TrafficMeter,
    /// Checks customers' MX records.
    pub surveyor: Surveyor,
    /// The MTA-STS policies that the fleet hosts.
    pub mta_sts: Policies,
    /// Whether this host accepts mail.
    pub serving: Serving,
    /// The external program that publishes records in place of signed DNS updates.
    pub dns_command: DnsCommand,
    dns: DnsController,
    service: DrainController,
    notifier: MigrationNotifier,
    certificates: CertificateLoader,
    issuer: CertificateIssuer,
}

impl MxControllers {
    /// Creates the controllers. They do nothing until [`MxControllers::start`] is called. The
    /// certificates of MX names are loaded into `tls`, and a drain waits for `blacklist` and
    /// `trace_log`.
    ///
    /// # Errors
    ///
    /// Fails if TLS cannot be set up with the configured root certificates.
    pub fn new(
        config: &Config,
        path: &MailPath,
        tls: Arc<TlsIdentity>,
        blacklist: EventRecorder,
        trace_log: TraceReplicator,
    ) -> Result<Self, ClientError> {
        let MailPath { host, copies, mailer, .. } = path.clone();
        let OwnHost { id: node, cluster, spool, dns, router, .. } = host;
        let serving = Serving::default();
        let service = DrainController {
            cluster: cluster.clone(),
            spool,
            copies,
            trace_log,
            blacklist,
            serving: serving.clone(),
            node,
        };
        service.update_service();
        let policies = PolicyReader {
            dns: dns.uncached(),
            tls: verifying_tls_config(&Roots::configured(config))?,
            allowed: config.delivery.allowed_addresses(),
        };
        let surveyor = Surveyor::new(cluster.clone(), router, policies);
        let notifier =
            MigrationNotifier { cluster: cluster.clone(), mailer, surveyor: surveyor.clone() };
        let access = DnsAccess {
            cluster: cluster.clone(),
            key_file: config.tsig_key_file.clone(),
            command: DnsCommand::new(config),
        };
        let acme = AcmeOptions {
            ca_file: config.acme_ca_file.clone(),
            account_file: acme_account_file(config),
        };
        Ok(Self {
            traffic: TrafficMeter::new(cluster.clone()),
            surveyor,
            mta_sts: Policies::new(cluster.clone(), dns),
            serving,
            dns_command: access.command.clone(),
            issuer: CertificateIssuer { cluster: cluster.clone(), dns: access.clone(), acme },
            dns: DnsController::new(access),
            service,
            notifier,
            certificates: CertificateLoader { cluster, tls, node },
        })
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
        workers.start("certificate-issuer", self.issuer.run());
    }
}
