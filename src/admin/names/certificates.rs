//! Calls about the TLS certificates of MX names.

use std::path::PathBuf;

use clap::Subcommand;
use mxfleet_base::system::clock::{format_exact_time, wall_time};
use mxfleet_service::mx::certificates::{CertificateError, seal_certificate};
use mxfleet_state::certificates::{Certificate, CertificateCommand, NextCertificate};
use mxfleet_state::names::MxName;
use mxfleet_state::{State, settings};
use mxfleet_util::UnixTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::super::answer::answers;
use super::super::protocol::{ApiError, CallOptions, Changed};
use super::super::time::to_rfc3339;
use super::super::{Admin, Answer};
use super::normalize_mx_name;
use super::waits::with_dns_fault;

/// Calls about certificates.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, Subcommand)]
#[serde(rename_all = "snake_case")]
pub enum CertificateCall {
    /// Add a certificate, or replace the one with the same first name and type of key (RSA or not)
    #[command(after_help = "While TLSA records of its names are cached (see mx.tlsa), a \
        certificate with a new key is served only after the records for both keys are published. \
        `mxfleet name cert list` shows what it waits for.\n\n\
        Example: mxfleet name cert add --cert chain.pem --key key.pem")]
    Add {
        /// Certificate chain in PEM, leaf first
        #[arg(long, value_name = "FILE")]
        #[serde(skip)]
        cert: PathBuf,
        /// Private key in PEM; it is stored encrypted
        #[arg(long, value_name = "FILE")]
        #[serde(skip)]
        key: PathBuf,
        /// The content of `cert`.
        #[arg(skip)]
        chain_pem: String,
        /// The content of `key`.
        #[arg(skip)]
        key_pem: KeyPem,
        /// The TLSA records for its key are already published on every authoritative server
        #[arg(long)]
        #[serde(default)]
        published: bool,
    },
    /// List all certificates, and what new ones wait for
    List,
    /// Remove a certificate; if it is being replaced, cancel the replacement
    Remove {
        /// First name of the certificate
        name: String,
        /// Remove the RSA certificate, if the name has two
        #[arg(long)]
        #[serde(default)]
        rsa: bool,
        /// The TLSA records of its names are already deleted on every authoritative server
        #[arg(long)]
        #[serde(default)]
        published: bool,
    },
}

/// A private key in PEM format, which is never printed.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct KeyPem(pub String);

impl std::fmt::Debug for KeyPem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("(private key)")
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CertificateRow {
    /// The DNS names that the certificate is valid for. The first name identifies it.
    pub names: Vec<String>,
    /// Whether the certificate has an RSA key. A name can have one RSA certificate and one of
    /// another type.
    pub rsa: bool,
    /// When the certificate expires.
    pub ends: String,
    /// Why the certificate is not served yet; absent if it is in use.
    pub waits_for: Option<String>,
}

/// The result of adding a certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CertificateAdded {
    /// Number of rows that changed.
    pub changed: u64,
    /// Why the new certificate is not served yet; absent if it is in use.
    pub waits_for: Option<String>,
}

answers! {
    CertificateCall(admin: &Admin, options: &CallOptions);
    List => Vec<CertificateRow> = list(&admin.view());
    Add { chain_pem, key_pem, published, .. } => CertificateAdded =
        add(admin, &chain_pem, &key_pem, published, options).await?;
    Remove { name, rsa, published } => Changed =
        remove(admin, certificate_id(&admin.view(), &normalize_mx_name(&name)?, rsa), published, options).await?;
}

fn list(state: &State) -> Vec<CertificateRow> {
    let now = wall_time();
    let row = |certificate: &Certificate, waits_for| CertificateRow {
        names: certificate.names.clone(),
        rsa: certificate.is_rsa(),
        ends: to_rfc3339(certificate.ends_at),
        waits_for,
    };
    let served = state.certificates().iter().map(|certificate| row(certificate, None));
    let waiting = state.certificates().waiting();
    let waiting = waiting.map(|next| row(&next.certificate, Some(waits_for(state, next, now))));
    let mut rows: Vec<CertificateRow> = served.chain(waiting).collect();
    rows.sort_by(|a, b| a.names.first().cmp(&b.names.first()));
    rows
}

async fn add(
    admin: &Admin,
    chain_pem: &str,
    key_pem: &KeyPem,
    published: bool,
    options: &CallOptions,
) -> Answer<CertificateAdded> {
    let row = seal_certificate(&admin.cluster, chain_pem, key_pem.0.as_bytes(), None);
    let row = row.map_err(|error| match error {
        CertificateError::Vault(error) => ApiError::unavailable(error.to_string()),
        CertificateError::Tls(error) => ApiError::invalid(error.to_string()),
    })?;
    let (name, key_hash) = (row.id(), row.key_hash);
    let put = CertificateCommand::Put(row);
    let changed = admin.propose(put, options).await?;
    let is_added = |next: &&NextCertificate| {
        next.certificate.id() == name && next.certificate.key_hash == key_hash
    };
    if published && admin.view().certificates().waiting().any(|next| is_added(&next)) {
        let seen = CertificateCommand::KeyInDns { name: name.clone(), key_hash, is_in_dns: true };
        admin.propose(seen, &options.for_next_change()).await?;
    }
    let state = admin.view();
    let next = state.certificates().waiting().find(is_added);
    let waits_for = next.map(|next| waits_for(&state, next, wall_time()));
    Ok(CertificateAdded { changed, waits_for })
}

/// Returns the ID of the certificate with the first name `name`. Picks the RSA certificate if
/// `is_rsa`, or if there is no other.
fn certificate_id(state: &State, name: &str, is_rsa: bool) -> String {
    let waiting = state.certificates().waiting().map(|next| &next.certificate);
    let all = state.certificates().iter().chain(waiting);
    let named = all.filter(|row| row.names.first().is_some_and(|first| first == name));
    let has_only_rsa = named.map(Certificate::is_rsa).reduce(|all, one| all && one);
    Certificate::id_of(name, is_rsa || has_only_rsa == Some(true))
}

async fn remove(
    admin: &Admin,
    name: String,
    published: bool,
    options: &CallOptions,
) -> Answer<Changed> {
    if published {
        let state = admin.view();
        let row = state.certificates().iter().find(|row| row.id() == name);
        let left = state.certificates().names_with_old_tlsa().map(|left| left.name.clone());
        let names = left.filter(|left| row.is_some_and(|row| row.covers(left))).collect();
        let deleted = CertificateCommand::KeysOutOfDns { names };
        admin.propose(deleted, &options.for_next_change()).await?;
    }
    let remove = CertificateCommand::Remove { name };
    admin.change(remove, options).await
}

/// Describes what a new certificate is waiting for before it is served.
pub(super) fn waits_for(state: &State, next: &NextCertificate, now: UnixTime) -> String {
    let Some(refusal) = state.certificates().why_waiting(next, now) else {
        return "its turn".to_owned();
    };
    match next.starts_at {
        Some(starts_at) if starts_at > now => {
            return format!(
                "DNS caches of the old TLSA records to expire at {}",
                format_exact_time(starts_at)
            );
        }
        Some(_) => return refusal.to_string(),
        None => {}
    }
    let tlsa = state.settings().get(settings::mx::TLSA);
    let names = state.certificates().names_with_tlsa(now);
    let names = names.filter(|row| next.certificate.covers(&row.name));
    let left =
        names.max_by_key(|row| row.tlsa_until).filter(|_| tlsa != settings::TlsaMode::Publish);
    let by_hand = "repeat the command with --published";
    let Some(row) = left else {
        let mut names = state.certificates().names_with_tlsa(now);
        let is_faulty =
            |row: &&MxName| next.certificate.covers(&row.name) && row.dns_fault.is_some();
        let row = names.find(is_faulty);
        return with_dns_fault(state, row, "its TLSA records to be published".to_owned(), by_hand);
    };
    if row.tlsa_until < UnixTime::MAX {
        let until = format_exact_time(row.tlsa_until);
        return format!("cached TLSA records of {} to expire at {until}", row.name);
    }
    let what = format!("the TLSA records of {} to be deleted from DNS", row.name);
    if tlsa == settings::TlsaMode::Ignore {
        return format!("{what}: delete them yourself, or set mx.tlsa to remove");
    }
    with_dns_fault(state, Some(row), what, by_hand)
}
