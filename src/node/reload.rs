//! Reloads the configuration at SIGHUP, completely or not at all.

use std::path::{Path, PathBuf};

use mxfleet_base::config::reload::changes;
use mxfleet_base::config::{self, Config};
use mxfleet_base::resolver::Dns;
use mxfleet_base::system::clock::wall_time;
use mxfleet_base::system::text_file;
use mxfleet_base::telemetry::delivery_log::{DeliveryLog, Target};
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_inbound::connection::{CertificateFiles, TlsIdentity};
use mxfleet_service::mx::DnsCommand;

use super::renewal::Renewal;

/// The configuration file and its contents when it was last applied.
pub(super) struct ConfigFile {
    path: PathBuf,
    text: String,
}

impl ConfigFile {
    /// The file of the current configuration.
    pub(super) fn new(path: &Path) -> std::io::Result<Self> {
        record(true);
        Ok(Self { path: path.to_owned(), text: text_file::read(path)? })
    }

    /// Read and check the file, and apply what needs no restart. If anything is invalid, nothing
    /// changes.
    pub(super) fn reload(
        &mut self,
        tls: &Renewal,
        dns: &Dns,
        command: &DnsCommand,
        log: &DeliveryLog,
    ) {
        let applied = self.apply(tls, dns, command, log);
        record(applied.is_ok());
        if let Err(problems) = applied {
            for problem in problems {
                tracing::error!("{}: {problem}", self.path.display());
            }
            tracing::error!("invalid configuration; the previous one remains in effect");
            self.reopen(log);
        }
    }

    /// Reopen the delivery log of the previous configuration: logrotate has renamed the file and
    /// will delete it.
    fn reopen(&self, log: &DeliveryLog) {
        let old = config::check(&self.text).ok().and_then(|config| config.log.deliveries);
        old.into_iter().for_each(|path| log.replace(Target::File(path)));
    }

    fn apply(
        &mut self,
        tls: &Renewal,
        dns: &Dns,
        command: &DnsCommand,
        log: &DeliveryLog,
    ) -> Result<(), Vec<String>> {
        let text = text_file::read(&self.path).map_err(|error| vec![error.to_string()])?;
        let config = config::check(&text)
            .map_err(|problems| problems.iter().map(ToString::to_string).collect::<Vec<_>>())?;
        tls.replace(certificate_files(&config)).map_err(|error| vec![error.to_string()])?;
        tracing::info!("certificates reloaded");
        dns.configure(&config.dns_servers);
        command.configure(&config);
        // A problem with the log must not keep an expired certificate in use.
        if let Some(path) = &config.log.deliveries {
            log.replace(Target::File(path.clone()));
        }
        let changes = changes(&self.text, &text);
        for change in &changes {
            let reopened = change.key == "log.deliveries" && change.new.is_some();
            let is_now = reopened || change.is_reloaded();
            let when = if is_now { "now" } else { "after a restart" };
            tracing::info!("configuration changed, effective {when}: {change}");
        }
        if changes.is_empty() {
            tracing::info!("configuration unchanged");
        }
        self.text = text;
        Ok(())
    }
}

/// Load the certificates at startup. Without an unusable one, the node can still accept mail; the
/// alert for failed reloads reports it.
pub(super) fn load_certificates(config: &Config, tls: &TlsIdentity) {
    for error in tls.renew(&certificate_files(config)) {
        record(false);
        tracing::error!("smtp.certificates: {error}; continuing without this certificate");
    }
}

/// The certificate files of a configuration.
pub(super) fn certificate_files(config: &Config) -> Vec<CertificateFiles> {
    let files = config.smtp.certificates.iter();
    files.map(|c| CertificateFiles { chain: c.cert.clone(), key: c.key.clone() }).collect()
}

/// Record the result in the metrics.
fn record(success: bool) {
    METRICS.config_last_reload_successful.set(success.into());
    if success {
        let now = i64::try_from(wall_time().secs()).unwrap_or(i64::MAX);
        METRICS.config_last_reload_success_timestamp_seconds.set(now);
    }
}
