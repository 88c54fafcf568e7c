//! Checks the files that a configuration refers to, before they are needed.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use mxfleet_base::config::Config;
use mxfleet_delivery::client::read_password;
use mxfleet_inbound::connection::TlsIdentity;
use mxfleet_service::mx;

use super::build::acme_account_file;
use super::reload::certificate_files;

/// The problems of all certificates, and of the key and the program that change DNS. Files with
/// secrets must not be readable by others.
pub fn problems(config: &Config) -> Vec<String> {
    let certificates = certificate_files(config).into_iter();
    let faults = certificates.filter_map(|pair| TlsIdentity::read(&[pair]).err());
    let mut problems: Vec<String> =
        faults.map(|fault| format!("smtp.certificates: {fault}")).collect();
    problems.extend(key_problem(config));
    problems.extend(mx::DnsCommand::problem(config));
    problems.extend(config.smarthost.as_ref().and_then(|login| {
        let fault = read_password(&login.password_file).err()?;
        Some(format!("smarthost.password_file: {}: {fault}", login.password_file.display()))
    }));
    let exposed = secret_files(config).into_iter().filter_map(|path| {
        // A missing file was reported above, or is not needed yet.
        let why = exposed(&std::fs::metadata(&path).ok()?)?;
        Some(format!("{} holds a secret and {why}", path.display()))
    });
    problems.extend(exposed);
    problems
}

/// The problem of the key for DNS updates. A node can run without it, but cannot move MX names as
/// leader.
pub(super) fn key_problem(config: &Config) -> Option<String> {
    let fault = mx::check_tsig_key(config.tsig_key_file.as_deref()?).err()?;
    Some(format!("dns.tsig_key_file: {fault}"))
}

/// All files of this host with a key or another secret.
fn secret_files(config: &Config) -> Vec<PathBuf> {
    let named = [&config.tsig_key_file, &config.service.webhook_url_file];
    let mut files: Vec<PathBuf> = named.into_iter().flatten().cloned().collect();
    files.extend(config.smtp.certificates.iter().map(|certificate| certificate.key.clone()));
    files.extend(config.smarthost.iter().map(|login| login.password_file.clone()));
    files.push(acme_account_file(config));
    files.extend(mxfleet_cluster::secret_files(&config.node.data_dir.join("cluster")));
    files
}

/// Who else may read or change a file with this metadata. The group of a file that belongs to root
/// may read it, which gives a service a key that it cannot change.
fn exposed(file: &Metadata) -> Option<String> {
    let mode = file.mode() & 0o777;
    let is_service_group = file.uid() == 0 && file.gid() != 0;
    let allowed = if is_service_group { 0o740 } else { 0o700 };
    let who = match (mode & 0o007 != 0, mode & !allowed != 0) {
        (true, _) => "everybody",
        (false, true) => "its group",
        (false, false) => return None,
    };
    Some(format!("is open to {who} (mode {mode:04o}); run `chmod {:o}` on it", mode & allowed))
}
