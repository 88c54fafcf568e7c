//! TLS certificates, selected by server name and replaced without a restart.

use std::collections::HashMap;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arc_swap::ArcSwap;
use mxfleet_base::system::crypto;
use rcgen::{CertificateParams, DnType, KeyPair};
use rustls::client::ResolvesClientCert;
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::Ticketer; // that of aws_lc_rs delays the start to collect entropy
use rustls::pki_types::CertificateDer;
use rustls::server::{Acceptor, ClientHello, NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{InconsistentKeys, NamedGroup, ServerConfig, SignatureScheme};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;

use super::pem::{self, Pem, PemError};

/// PEM files of one certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateFiles {
    /// The file with the certificate, followed by its intermediates.
    pub chain: PathBuf,
    /// The file with the unencrypted private key.
    pub key: PathBuf,
}

/// Why a certificate cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file cannot be read, or has no PEM section of the expected kind.
    #[error(transparent)]
    Pem(#[from] PemError),
    /// The certificate is invalid.
    #[error("{}: not a certificate: {source}", path.display())]
    Certificate {
        /// The file that holds the invalid certificate.
        path: PathBuf,
        /// Why the certificate could not be parsed.
        source: webpki::Error,
    },
    /// The key cannot be used, or belongs to another certificate.
    #[error("{}: {}", path.display(), describe_key_error(source))]
    Key {
        /// The file that holds the unusable key.
        path: PathBuf,
        /// Why the key was refused.
        source: rustls::Error,
    },
    /// The TLS library rejects the configuration.
    #[error("cannot configure TLS: {0}")]
    Setup(rustls::Error),
    /// No self-signed certificate could be created.
    #[error("cannot create a self-signed certificate: {0}")]
    SelfSigned(#[from] rcgen::Error),
}

fn describe_key_error(error: &rustls::Error) -> String {
    match error {
        rustls::Error::InconsistentKeys(_) => "the key belongs to another certificate".to_owned(),
        other => other.to_string(),
    }
}

/// The certificates in use: those of the configuration file and those of the fleet's MX names.
pub struct TlsIdentity {
    store: Arc<CertificateStore>,
    /// The TLS configuration for most clients, which omits the slow key exchange group P-384.
    config: Arc<ServerConfig>,
    /// The TLS configuration for clients that support no key exchange group but P-384, or name
    /// none.
    config_with_all_groups: Arc<ServerConfig>,
}

/// The key exchange group to avoid even if a client prefers it: P-384 takes several times as long
/// as the others.
const SLOW_GROUP: NamedGroup = NamedGroup::secp384r1;

/// Selects the certificate for a handshake.
#[derive(Debug)]
struct CertificateStore {
    /// The certificates of the configuration file, which take precedence over those of the fleet.
    files: ArcSwap<Certificates>,
    fleet: ArcSwap<Certificates>,
    /// The certificate of a host that has no other. Most senders accept it (RFC 7435).
    self_signed: Arc<CertifiedKey>,
}

/// A set of parsed certificates with their keys, indexed by DNS name.
#[derive(Debug, Default)]
pub struct Certificates {
    /// All certificates, in order of preference for clients that send no server name, or an unknown
    /// one.
    all: Vec<Arc<CertifiedKey>>,
    /// The certificates for each lowercase DNS name, including wildcards such as `*.example`.
    by_name: HashMap<String, Vec<Arc<CertifiedKey>>>,
    /// The earliest expiry time among the certificates, in Unix seconds.
    first_end: Option<i64>,
    /// Each certificate that was loaded from disk, with the paths of its files.
    sources: Vec<(CertificateFiles, CertificatePair)>,
}

/// A certificate with its key.
#[derive(Debug, Clone)]
pub struct CertificatePair {
    key: Arc<CertifiedKey>,
    /// The certificate's DNS names, in lowercase.
    pub names: Vec<String>,
    /// The earliest expiry time in the certificate chain, in Unix seconds.
    pub ends: Option<i64>,
    /// SHA-256 of the public key, as in TLSA records.
    pub key_hash: [u8; 32],
}

impl CertificatePair {
    /// Parses a certificate chain and its private key from PEM.
    ///
    /// # Errors
    ///
    /// Returns [`TlsError::Pem`] if a text lacks its PEM block or is damaged,
    /// [`TlsError::Certificate`] if the leaf is invalid, and [`TlsError::Key`] if the key is
    /// unsupported or matches no certificate.
    pub fn parse(chain_pem: &[u8], key_pem: &[u8]) -> Result<Self, TlsError> {
        let chain = Pem::new(Path::new("the certificate"), chain_pem)?;
        parse(&chain, &Pem::new(Path::new("the key"), key_pem)?)
    }

    /// Parses a certificate chain and its private key from PEM files that have been read.
    ///
    /// # Errors
    ///
    /// Fails if the certificate or key is missing, damaged or unsupported, or if they do not match.
    pub fn from_pem(chain: &Pem, key: &Pem) -> Result<Self, TlsError> {
        parse(chain, key)
    }

    /// Returns the chain as PEM, leaf first, without the private key that its file may contain.
    pub fn chain_pem(&self) -> String {
        pem::encode_chain(&self.key.cert)
    }
}

impl TlsIdentity {
    /// Loads certificates from `files`, which may be empty. The first certificate is the default.
    /// While there is none, a self-signed one for `hostname` is used.
    ///
    /// # Errors
    ///
    /// Fails at the first file that is unreadable or holds no usable certificate or key, or with
    /// [`TlsError::Setup`] if the TLS library rejects the configuration.
    pub fn load(hostname: &str, files: &[CertificateFiles]) -> Result<Self, TlsError> {
        let files = ArcSwap::from_pointee(Self::read(files)?);
        let self_signed = self_signed(hostname)?.key;
        let store = Arc::new(CertificateStore { files, fleet: ArcSwap::default(), self_signed });
        let all = crypto::provider();
        let mut usual = CryptoProvider::clone(&all);
        usual.kx_groups.retain(|group| group.name() != SLOW_GROUP);
        let mut config = server_config(Arc::new(usual), &store)?;
        config.ignore_client_order = true; // the fastest cipher first
        // With session tickets the clients store the session state, so any number of clients can
        // resume.
        config.ticketer = Ticketer::new().map_err(TlsError::Setup)?;
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 1;
        let config_with_all_groups = Arc::new(server_config(all, &store)?);
        Ok(Self { store, config: Arc::new(config), config_with_all_groups })
    }

    /// Performs the server side of a TLS handshake on `stream`.
    ///
    /// # Errors
    ///
    /// Fails if the connection breaks, or if the client aborts, sends invalid TLS, or supports none
    /// of our versions, ciphers or certificates. The caller must apply a timeout.
    pub async fn accept<S>(&self, stream: S) -> io::Result<TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let start = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
        let offered = start.client_hello().named_groups().unwrap_or_default();
        let supported = &self.config.crypto_provider().kx_groups;
        let config = match supported.iter().any(|group| offered.contains(&group.name())) {
            true => &self.config,
            false => &self.config_with_all_groups,
        };
        start.into_stream(Arc::clone(config)).await
    }

    /// Reads certificates from files, for [`TlsIdentity::replace`].
    ///
    /// # Errors
    ///
    /// Fails at the first file that is unreadable or holds no usable certificate or matching key.
    pub fn read(files: &[CertificateFiles]) -> Result<Certificates, TlsError> {
        let pairs = files.iter().map(|files| Ok((files.clone(), read(files)?)));
        pairs.collect::<Result<_, _>>().map(Certificates::of_files)
    }

    /// Reloads the certificates from `files`, and returns an error for each that is invalid. An
    /// invalid certificate's last good version stays in use.
    pub fn renew(&self, files: &[CertificateFiles]) -> Vec<TlsError> {
        let (old, mut errors) = (self.store.files.load(), Vec::new());
        let pairs = files.iter().filter_map(|files| match read(files) {
            Ok(pair) => Some((files.clone(), pair)),
            Err(error) => {
                errors.push(error);
                old.sources.iter().find(|(known, _)| known == files).cloned()
            }
        });
        self.replace(Certificates::of_files(pairs.collect()));
        errors
    }

    /// Replaces the certificates of the configuration file for new handshakes.
    pub fn replace(&self, certificates: Certificates) {
        self.store.files.store(Arc::new(certificates));
    }

    /// Replaces the fleet's certificates for new handshakes. The first is the default if the
    /// configuration file has none.
    pub fn replace_fleet(&self, pairs: Vec<CertificatePair>) {
        self.store.fleet.store(Arc::new(Certificates::from_pairs(pairs)));
    }

    /// Returns whether the host has a certificate besides its self-signed one.
    pub fn has_certificate(&self) -> bool {
        self.store.has_certs()
    }

    /// Returns whether servers that verify the certificates of their clients can accept one of
    /// this host's.
    pub fn has_client_certificate(&self) -> bool {
        self.store.select(None, is_for_clients).is_some()
    }

    /// Returns whether a certificate covers `name`, which must be in lowercase.
    pub(crate) fn has_name(&self, name: &str) -> bool {
        [&self.store.files, &self.store.fleet].iter().any(|one| one.load().named(name).count() > 0)
    }

    /// Returns the earliest expiry time among all certificates, in Unix seconds.
    pub fn earliest_expiry(&self) -> Option<i64> {
        let (files, fleet) = (self.store.files.load(), self.store.fleet.load());
        files.first_end.into_iter().chain(fleet.first_end).min()
    }

    /// Returns the certificates in use that were loaded from this host's files.
    pub fn file_certificates(&self) -> Vec<CertificatePair> {
        self.store.files.load().sources.iter().map(|(_, pair)| pair.clone()).collect()
    }

    /// Returns the resolver that supplies a client certificate to servers that ask for one.
    pub fn client_certificate(&self) -> Arc<dyn ResolvesClientCert> {
        Arc::clone(&self.store) as Arc<dyn ResolvesClientCert>
    }
}

/// Builds a server configuration for TLS 1.2 and 1.3 (RFC 8996 deprecates older versions).
fn server_config(
    provider: Arc<CryptoProvider>,
    store: &Arc<CertificateStore>,
) -> Result<ServerConfig, TlsError> {
    Ok(ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(TlsError::Setup)?
        .with_no_client_auth()
        .with_cert_resolver(Arc::clone(store) as Arc<dyn ResolvesServerCert>))
}

impl fmt::Debug for TlsIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsIdentity").field("store", &self.store).finish_non_exhaustive()
    }
}

impl Certificates {
    fn of_files(sources: Vec<(CertificateFiles, CertificatePair)>) -> Self {
        let certificates = Self::from_pairs(sources.iter().map(|(_, pair)| pair.clone()).collect());
        Self { sources, ..certificates }
    }

    fn from_pairs(pairs: Vec<CertificatePair>) -> Self {
        let mut certificates = Self::default();
        for CertificatePair { key, names, ends, .. } in pairs {
            certificates.first_end = certificates.first_end.into_iter().chain(ends).min();
            for name in names {
                certificates.by_name.entry(name).or_default().push(Arc::clone(&key));
            }
            certificates.all.push(key);
        }
        certificates
    }

    /// Returns the certificates for exactly `name`, followed by those whose wildcard covers it.
    fn named(&self, name: &str) -> impl Iterator<Item = &Arc<CertifiedKey>> {
        let wildcard =
            name.split_once('.').and_then(|(_, up)| self.by_name.get(&format!("*.{up}")));
        self.by_name.get(name).into_iter().chain(wildcard).flatten()
    }
}

impl CertificateStore {
    /// Returns the first usable certificate for `name`, or else for any name. Most senders do not
    /// check the name, and after a failed handshake they would send plaintext.
    fn select(
        &self,
        name: Option<&str>,
        is_usable: impl Fn(&CertifiedKey) -> bool,
    ) -> Option<Arc<CertifiedKey>> {
        let (files, fleet) = (self.files.load(), self.fleet.load());
        let named = name.into_iter().flat_map(|name| files.named(name).chain(fleet.named(name)));
        named.chain(&files.all).chain(&fleet.all).find(|key| is_usable(key)).cloned()
    }
}

impl ResolvesServerCert for CertificateStore {
    /// Selects a certificate for the client's server name and signature schemes. rustls has already
    /// removed the schemes for which the client has no cipher suite.
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let schemes = hello.signature_schemes();
        let usable = self.select(hello.server_name(), |key| can_sign(key, schemes));
        // Falling back to an unusable certificate gives the client a TLS alert that names the
        // cause.
        let any = usable.or_else(|| self.select(None, |_| true));
        Some(any.unwrap_or_else(|| Arc::clone(&self.self_signed)))
    }
}

impl ResolvesClientCert for CertificateStore {
    fn resolve(&self, _: &[&[u8]], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        // A server that compares only the name or the fingerprint accepts any purpose.
        let valid = self.select(None, |key| can_sign(key, schemes) && is_for_clients(key));
        valid.or_else(|| self.select(None, |key| can_sign(key, schemes)))
    }

    fn has_certs(&self) -> bool {
        !self.files.load().all.is_empty() || !self.fleet.load().all.is_empty()
    }
}

fn can_sign(key: &CertifiedKey, schemes: &[SignatureScheme]) -> bool {
    key.key.choose_scheme(schemes).is_some()
}

/// Returns whether a certificate may authenticate clients (RFC 5280 section 4.2.1.12).
fn is_for_clients(key: &CertifiedKey) -> bool {
    let leaf = key.cert.first().and_then(|der| x509_parser::parse_x509_certificate(der).ok());
    let Some((_, leaf)) = leaf else { return false };
    let purposes = leaf.extended_key_usage();
    purposes.is_ok_and(|found| found.is_none_or(|purposes| purposes.value.client_auth))
}

fn self_signed(hostname: &str) -> Result<CertificatePair, TlsError> {
    let (key, mut params) = (KeyPair::generate()?, CertificateParams::new([hostname.to_owned()])?);
    params.distinguished_name.push(DnType::CommonName, hostname);
    let certificate = params.self_signed(&key)?;
    CertificatePair::parse(certificate.pem().as_bytes(), key.serialize_pem().as_bytes())
}

/// Returns the earliest expiry time in a certificate chain, in Unix seconds.
fn chain_expiry(key: &CertifiedKey) -> Option<i64> {
    let ends = key.cert.iter().filter_map(|der| {
        let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
        Some(certificate.validity().not_after.timestamp())
    });
    ends.min()
}

/// Returns the SHA-256 hash of the leaf's public key. The caller must have validated the leaf.
fn key_hash(key: &CertifiedKey) -> [u8; 32] {
    let public = key.cert.first().and_then(|der| pem::public_key(der));
    let digest = ring::digest::digest(&ring::digest::SHA256, &public.unwrap_or_default());
    let mut hash = [0; 32];
    hash.copy_from_slice(digest.as_ref());
    hash
}

fn read(files: &CertificateFiles) -> Result<CertificatePair, TlsError> {
    parse(&Pem::read(&files.chain)?, &Pem::read(&files.key)?)
}

/// Parses a certificate chain and its key, and checks that they match.
fn parse(chain_from: &Pem, key_from: &Pem) -> Result<CertificatePair, TlsError> {
    let certificates = chain_from.certificates()?;
    let key_error = |source| TlsError::Key { path: key_from.path(), source };
    let key = crypto::provider().key_provider.load_private_key(key_from.key()?);
    let key = key.map_err(key_error)?;
    let public_key = key.public_key().map(|public| public.as_ref().to_vec()).unwrap_or_default();
    let chain = pem::sort_chain(certificates, &public_key);
    let leaf: &[u8] = chain.first().map_or(&[], |der| der);
    let names = match webpki::EndEntityCert::try_from(&CertificateDer::from(leaf)) {
        Ok(leaf) => leaf.valid_dns_names().map(str::to_ascii_lowercase).collect(),
        // A certificate older than X.509 v3 has no DNS names, but most senders do not check names.
        Err(webpki::Error::UnsupportedCertVersion) => Vec::new(),
        Err(source) => return Err(TlsError::Certificate { path: chain_from.path(), source }),
    };
    if pem::public_key(leaf).as_ref() != Some(&public_key) {
        return Err(key_error(InconsistentKeys::KeyMismatch.into()));
    }
    let key = CertifiedKey::new(chain, key);
    let (ends, key_hash) = (chain_expiry(&key), key_hash(&key));
    Ok(CertificatePair { key: Arc::new(key), names, ends, key_hash })
}

#[cfg(test)]
mod tests;
