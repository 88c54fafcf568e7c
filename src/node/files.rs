//! Checks the files that a configuration refers to, before they are needed.

use std::ffi::CString;
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use mxfleet_base::config::Config;
use mxfleet_delivery::client::read_password;
use mxfleet_inbound::connection::{CertificateFiles, TlsIdentity};
use mxfleet_service::customers::mail::Templates;
use mxfleet_service::mx;
use nix::unistd::{User, getgrouplist};
use rustix::process::{Gid, Uid};

/// Returns a message for each configured file that the node could not use, and for each secret file
/// that other users can access.
pub fn problems(config: &Config) -> Vec<String> {
    let owner = std::fs::metadata(&config.node.data_dir).map_or(0, |folder| folder.uid());
    let mut problems = unusable_files(config);
    if problems.is_empty() && owner != 0 && rustix::process::geteuid().is_root() {
        problems = unusable_files_as_user(owner, config).unwrap_or_else(|error| {
            vec![format!("cannot check the files as the owner of node.data_dir: {error}")]
        });
    }
    let exposed = secret_files(config).into_iter().filter_map(|path| {
        // A missing file was reported above, or is not needed yet.
        let why = permission_problem(&std::fs::metadata(&path).ok()?, owner)?;
        Some(format!("{} holds a secret and {why}", path.display()))
    });
    problems.extend(exposed);
    problems
}

/// Runs `unusable_files` as the user `uid`, because root can read files that the node cannot. The
/// check runs in a separate thread, since each Linux thread has its own credentials.
fn unusable_files_as_user(uid: u32, config: &Config) -> io::Result<Vec<String>> {
    let user = User::from_uid(uid.into())?;
    let (name, groups) = match user {
        Some(user) => (user.name.clone(), getgrouplist(&CString::new(user.name)?, user.gid)?),
        None => (uid.to_string(), vec![std::fs::metadata(&config.node.data_dir)?.gid().into()]),
    };
    let groups: Vec<Gid> = groups.into_iter().map(|group| Gid::from_raw(group.as_raw())).collect();
    let check = || {
        rustix::thread::set_thread_groups(&groups)?;
        groups.first().copied().map_or(Ok(()), rustix::thread::set_thread_gid)?;
        rustix::thread::set_thread_uid(Uid::from_raw(uid))?;
        let advice = format!(
            "the node runs as the user {name}; add that to the group of the file (`adduser {name} \
             GROUP`), and let the group read it"
        );
        Ok(unusable_files(config).iter().map(|problem| format!("{problem}; {advice}")).collect())
    };
    let checked = std::thread::scope(|scope| scope.spawn(check).join());
    checked.unwrap_or_else(|_| Err(io::Error::other("the check has failed")))
}

/// Returns a message for each certificate, key, password, program or template that this process
/// cannot use.
pub(super) fn unusable_files(config: &Config) -> Vec<String> {
    let certificates = certificate_files(config).into_iter();
    let faults = certificates.filter_map(|pair| TlsIdentity::read(&[pair]).err());
    let mut problems: Vec<String> =
        faults.map(|fault| format!("smtp.certificates: {fault}")).collect();
    problems.extend(tsig_key_problem(config));
    problems.extend(mx::DnsCommand::config_problem(config));
    problems.extend(config.smarthost.as_ref().and_then(|login| {
        let fault = read_password(&login.password_file).err()?;
        Some(format!("smarthost.password_file: {}: {fault}", login.password_file.display()))
    }));
    problems.extend(Templates { dir: config.template_dir.clone() }.problems());
    problems
}

/// Returns why the TSIG key for DNS updates is unusable, if it is. A node can run without the key,
/// but cannot move MX names as leader.
pub(super) fn tsig_key_problem(config: &Config) -> Option<String> {
    let fault = mx::check_tsig_key(config.tsig_key_file.as_deref()?).err()?;
    Some(format!("dns.tsig_key_file: {fault}"))
}

/// Returns the paths of all files on this host that contain a key or another secret.
fn secret_files(config: &Config) -> Vec<PathBuf> {
    let mut files: Vec<PathBuf> = config.tsig_key_file.iter().cloned().collect();
    files.extend(config.smtp.certificates.iter().map(|certificate| certificate.key.clone()));
    files.extend(config.smarthost.iter().map(|login| login.password_file.clone()));
    files.push(mx::acme_account_file(config));
    files.extend(mxfleet_cluster::secret_files(&config.node.data_dir.join("cluster")));
    files
}

/// Returns a message with a remedy if other users can access a secret file. `owner` is the node's
/// user ID. A file of root may be group-readable, which gives a service a key that it cannot
/// change.
fn permission_problem(file: &Metadata, owner: u32) -> Option<String> {
    let mode = file.mode() & 0o777;
    let is_service_group = file.uid() == 0 && file.gid() != 0;
    let allowed = if is_service_group { 0o740 } else { 0o700 };
    let who = match (mode & 0o007 != 0, mode & !allowed != 0) {
        (true, _) => "everybody",
        (false, true) => "its group",
        (false, false) => return None,
    };
    let remedy = match file.uid() == 0 && owner != 0 && !is_service_group {
        // With `chmod` alone, the node could no longer read a file that belongs to root.
        true => "give it the group of the node's user, and run `chmod 640` on it".to_owned(),
        false => format!("run `chmod {:o}` on it", mode & allowed),
    };
    Some(format!("is open to {who} (mode {mode:04o}); {remedy}"))
}

/// Returns the certificate and key paths listed in `smtp.certificates`.
pub(super) fn certificate_files(config: &Config) -> Vec<CertificateFiles> {
    let files = config.smtp.certificates.iter();
    files.map(|c| CertificateFiles { chain: c.cert.clone(), key: c.key.clone() }).collect()
}
