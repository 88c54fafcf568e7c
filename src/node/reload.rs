//! Reloads the configuration at SIGHUP, completely or not at all.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use mxfleet_base::config::reload::{Change, changes};
use mxfleet_base::config::{self, Config};
use mxfleet_base::resolver::Dns;
use mxfleet_base::system::clock::wall_time;
use mxfleet_base::system::text_file;
use mxfleet_base::telemetry::delivery_log::{DeliveryLog, Target};
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_inbound::connection::TlsIdentity;
use mxfleet_service::health::{Check, Problem, Severity};
use mxfleet_service::mx::DnsCommand;
use rustix::fs::{Access, access};
use rustix::io::Errno;

use super::files::{self, certificate_files};
use super::renewal::CertificateWatcher;

/// The configuration file and its contents when it was last applied.
pub(super) struct ConfigFile {
    path: PathBuf,
    text: String,
}

impl ConfigFile {
    /// Reads the configuration file that the node was started with.
    pub(super) fn new(path: &Path) -> std::io::Result<Self> {
        update_reload_metrics(true);
        Ok(Self { path: path.to_owned(), text: text_file::read(path)? })
    }

    /// Returns the health check that reports what the file configures but is not in effect.
    pub(super) fn checker(&self) -> Arc<dyn Fn() -> Vec<Problem> + Send + Sync> {
        let (path, started) = (self.path.clone(), self.text.clone());
        Arc::new(move || config_problems(&path, &started))
    }

    /// Reads and validates the file, and applies the changes that need no restart. If anything is
    /// invalid, nothing changes.
    pub(super) fn reload(
        &mut self,
        tls: &CertificateWatcher,
        dns: &Dns,
        command: &DnsCommand,
        log: &DeliveryLog,
    ) {
        let applied = self.apply(tls, dns, command, log);
        update_reload_metrics(applied.is_ok());
        if let Err(problems) = applied {
            for problem in problems {
                tracing::error!("{}: {problem}", self.path.display());
            }
            tracing::error!("invalid configuration; the previous one remains in effect");
            self.reopen_delivery_log(log);
        }
    }

    /// Reopens the delivery log after a failed reload, because logrotate may have renamed the file
    /// and will delete it.
    fn reopen_delivery_log(&self, log: &DeliveryLog) {
        let old = config::check(&self.text).ok().and_then(|config| config.log.deliveries);
        old.into_iter().for_each(|path| log.set_target(Target::File(path)));
    }

    fn apply(
        &mut self,
        tls: &CertificateWatcher,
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
        // A failure to reopen the log does not fail the reload, which could leave an expired
        // certificate in use.
        if let Some(path) = &config.log.deliveries {
            log.set_target(Target::File(path.clone()));
        }
        let changes = changes(&self.text, &text);
        for change in &changes {
            let when = if is_applied_by_reload(change) { "now" } else { "after a restart" };
            tracing::info!("configuration changed, effective {when}: {change}");
        }
        if changes.is_empty() {
            tracing::info!("configuration unchanged");
        }
        self.text = text;
        Ok(())
    }
}

/// Returns a problem for whatever the file at `path` configures that is invalid, unusable or
/// waiting for a restart. `started` is the file's text at startup. Blocks on file I/O.
fn config_problems(path: &Path, started: &str) -> Vec<Problem> {
    let problem = |cause, remedy| Severity::Degraded.problem(Check::Configuration, cause, remedy);
    let read = text_file::read(path).map_err(|error| error.to_string()).and_then(|text| {
        let first = |all: Vec<_>| all.first().map(ToString::to_string).unwrap_or_default();
        Ok((config::check(&text).map_err(first)?, text))
    });
    let (config, text) = match read {
        Ok(read) => read,
        Err(why) => {
            let cause = format!("the node would not start with {}: {why}", path.display());
            return vec![problem(
                cause,
                "Correct the file until `mxfleet check-config` approves it.",
            )];
        }
    };
    let remedy = "Correct the file, let the node's user read it, and reload the node.";
    let unusable = files::unusable_files(&config).into_iter();
    let unusable = unusable.map(|why| problem(format!("a file cannot be used: {why}"), remedy));
    let log = config.log.deliveries.as_deref().and_then(|path| {
        let cause = format!("the delivery log {} cannot be opened: {}", path.display(), check_writable(path).err()?);
        Some(problem(cause, "Create its folder, and let the node's user write to it. Without `[log] deliveries`, the lines go to standard error."))
    });
    let waiting =
        changes(started, &text).into_iter().filter(|change| !is_applied_by_reload(change));
    let waiting: Vec<String> = waiting.map(|change| change.key).collect();
    let restart = (!waiting.is_empty()).then(|| {
        problem(
            format!("the change of {} is not in effect", waiting.join(", ")),
            "Restart the node.",
        )
    });
    unusable.chain(log).chain(restart).collect()
}

/// Checks that this process can append to the file at `path`, or create it. The file is not created,
/// because logrotate may be about to do that.
fn check_writable(path: &Path) -> std::io::Result<()> {
    match access(path, Access::WRITE_OK) {
        Ok(()) if path.is_dir() => Err(Errno::ISDIR.into()),
        Err(Errno::NOENT) => Ok(access(path.with_file_name("."), Access::WRITE_OK)?),
        checked => Ok(checked?),
    }
}

/// Returns whether `change` takes effect on reload, without a restart.
fn is_applied_by_reload(change: &Change) -> bool {
    change.is_reloadable() || (change.key == "log.deliveries" && change.new.is_some())
}

/// Loads the certificates at startup. An unusable certificate is skipped, so that the node can
/// still accept mail, and triggers the alert for failed reloads.
pub(super) fn load_certificates(config: &Config, tls: &TlsIdentity) {
    for error in tls.renew(&certificate_files(config)) {
        update_reload_metrics(false);
        tracing::error!("smtp.certificates: {error}; continuing without this certificate");
    }
}

/// Records in the metrics whether loading the configuration succeeded.
fn update_reload_metrics(success: bool) {
    METRICS.config_last_reload_successful.set(success.into());
    if success {
        let now = i64::try_from(wall_time().secs()).unwrap_or(i64::MAX);
        METRICS.config_last_reload_success_timestamp_seconds.set(now);
    }
}
