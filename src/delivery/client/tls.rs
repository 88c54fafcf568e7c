//! TLS to customers' servers. A policy is opportunistic (any certificate), required (valid for the
//! server's name) or pinned (valid for one of the configured names). RFC 3207, RFC 7435. TLS 1.2 is
//! the minimum, except for servers that have nothing better ([`old`]).

mod fault;
mod old;

use std::collections::HashMap;
use std::path::Path;
use std::sync::{Arc, LazyLock};

use mxfleet_base::system::crypto;
use mxfleet_base::telemetry::delivery_log::Encryption;
use mxfleet_state::TlsPolicy;
use parking_lot::Mutex;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{ResolvesClientCert, Resumption, WebPkiServerVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

pub(crate) use self::fault::{TlsFault, TlsFaultKind};
use self::old::OldTls;
use super::socket::Socket;
use super::{ClientError, Hop, Roots};

const NO_ROOTS: &str = "no root certificates to verify the server with";
/// The most servers whose TLS sessions are kept for resumption, for each policy. Each server takes
/// a few KiB.
const RESUMED_SERVERS_MAX: usize = 2000;
/// The most servers whose TLS sessions are kept for resumption, for each list of pinned names.
const PINNED_SERVERS_MAX: usize = 16;
/// The number of TLS sessions that rustls keeps for one server.
const SESSIONS_PER_SERVER: usize = 8;

/// One TLS configuration for each policy. They do not share sessions, so that an unverified session
/// cannot be resumed where verification is required.
pub(crate) struct Tls {
    old: OldTls,
    provider: Arc<CryptoProvider>,
    opportunistic: Arc<ClientConfig>,
    /// The configuration and the verifier for required TLS; `None` without root certificates, when
    /// nothing can be verified.
    verified: Option<(Arc<ClientConfig>, Arc<WebPkiServerVerifier>)>,
    /// One configuration for each list of pinned names, so that a session is resumed only with the
    /// verifier that it began with.
    pinned: Mutex<HashMap<Vec<String>, Arc<ClientConfig>>>,
}

impl Tls {
    pub(crate) fn new(roots: &Roots) -> Result<Self, ClientError> {
        let provider = crypto::provider();
        let opportunistic =
            config(&provider, CertRequirement::Nothing.verifier(&provider), RESUMED_SERVERS_MAX)?;
        let roots = load(roots)?;
        let verified = if roots.is_empty() {
            None
        } else {
            let verifier =
                WebPkiServerVerifier::builder_with_provider(roots, Arc::clone(&provider))
                    .build()
                    .map_err(|error| ClientError::Tls(error.to_string()))?;
            Some((config(&provider, verifier.clone(), RESUMED_SERVERS_MAX)?, verifier))
        };
        let old = OldTls::new().map_err(|error| ClientError::Tls(error.to_string()))?;
        Ok(Self { old, provider, opportunistic, verified, pinned: Mutex::default() })
    }

    /// Performs the TLS handshake. `is_old` selects OpenSSL, for a server that has only old
    /// versions or ciphers.
    pub(crate) async fn connect(
        &self,
        hop: &Hop,
        is_old: bool,
        certificate: Option<&Arc<dyn ResolvesClientCert>>,
        stream: TcpStream,
    ) -> Result<Socket, TlsFault> {
        let name = hop.name.trim_end_matches('.');
        if is_old {
            let must_be_secure = hop.tls != TlsPolicy::Opportunistic;
            let stream = self.old.connect(name, must_be_secure, stream).await?;
            let socket = Socket::OldTls(Box::new(stream));
            if hop.tls.verifies_certificate() {
                self.verify(&socket.chain(), hop)?;
            }
            return Ok(socket);
        }
        // Without a name there is no SNI. The handshake then uses the address, which rustls does
        // not send (RFC 6066 section 3).
        let name = ServerName::try_from(name.to_owned())
            .unwrap_or_else(|_| ServerName::from(hop.address.ip()));
        let mut config = self.config(hop)?;
        if let Some(certificate) = certificate {
            Arc::make_mut(&mut config).client_auth_cert_resolver = Arc::clone(certificate);
        }
        let connector = TlsConnector::from(config);
        let stream = connector.connect(name, stream).await;
        Ok(Socket::Tls(Box::new(stream.map_err(|error| TlsFault::from(&error))?)))
    }

    /// Describes the encryption of a connection to `hop`. Other policies than `require` and `pinned`
    /// do not check that the server has the key of its certificate, so they verify nothing.
    pub(crate) fn describe(&self, socket: &Socket, hop: &Hop) -> Encryption {
        let tls = socket.tls_version().map(|version| format!("TLSv{version}"));
        let name = match &hop.tls {
            TlsPolicy::Opportunistic | TlsPolicy::Encrypt => None,
            TlsPolicy::Require => Some(hop.name.as_str()),
            // The handshake does not tell which of the names has matched.
            TlsPolicy::Pinned(_) => self.verify(&socket.chain(), hop).ok(),
        };
        let name = name.filter(|_| tls.is_some());
        Encryption { tls, verified_as: name.map(|name| name.trim_end_matches('.').to_owned()) }
    }

    fn config(&self, hop: &Hop) -> Result<Arc<ClientConfig>, String> {
        match (&hop.tls, &self.verified) {
            (TlsPolicy::Opportunistic | TlsPolicy::Encrypt, _) => {
                Ok(Arc::clone(&self.opportunistic))
            }
            (_, None) => Err(NO_ROOTS.to_owned()),
            (TlsPolicy::Require, Some((config, _))) => Ok(Arc::clone(config)),
            (TlsPolicy::Pinned(names), Some((_, verifier))) => {
                let mut known = self.pinned.lock();
                if let Some(config) = known.get(names) {
                    return Ok(Arc::clone(config));
                }
                let valid = names.iter().filter_map(|n| ServerName::try_from(n.clone()).ok());
                let pinned = CertRequirement::OneOf(valid.collect(), Arc::clone(verifier));
                let new =
                    config(&self.provider, pinned.verifier(&self.provider), PINNED_SERVERS_MAX);
                let new = new.map_err(|error| error.to_string())?;
                if known.len() >= RESUMED_SERVERS_MAX {
                    known.clear();
                }
                known.insert(names.clone(), Arc::clone(&new));
                Ok(new)
            }
        }
    }

    /// Verifies a certificate chain for the name of a server, or for one of its pinned names.
    /// Returns the matching name, or why the certificate is not valid.
    pub(crate) fn verify<'a>(
        &self,
        chain: &[CertificateDer<'_>],
        hop: &'a Hop,
    ) -> Result<&'a str, String> {
        let (_, verifier) = self.verified.as_ref().ok_or(NO_ROOTS)?;
        let (leaf, between) = chain.split_first().ok_or("the server has no certificate")?;
        let names = match &hop.tls {
            TlsPolicy::Pinned(names) => names.as_slice(),
            TlsPolicy::Opportunistic | TlsPolicy::Encrypt | TlsPolicy::Require => {
                std::slice::from_ref(&hop.name)
            }
        };
        let mut why = "the server has no name to verify".to_owned();
        for name in names {
            let Ok(server) = ServerName::try_from(name.trim_end_matches('.')) else { continue };
            match verifier.verify_server_cert(leaf, between, &server, &[], UnixTime::now()) {
                Ok(_) => return Ok(name),
                Err(Error::InvalidCertificate(fault)) => {
                    why = fault::explain_certificate_error(&fault)
                }
                Err(error) => why = error.to_string(),
            }
        }
        Err(why)
    }
}

impl std::fmt::Debug for Tls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Tls").field("can_verify", &self.verified.is_some()).finish_non_exhaustive()
    }
}

fn config(
    provider: &Arc<CryptoProvider>,
    verifier: Arc<dyn ServerCertVerifier>,
    servers_max: usize,
) -> Result<Arc<ClientConfig>, ClientError> {
    let mut config = ClientConfig::builder_with_provider(Arc::clone(provider))
        .with_protocol_versions(&[&rustls::version::TLS13, &rustls::version::TLS12])
        .map_err(|error| ClientError::Tls(error.to_string()))?
        .dangerous() // every verifier used here is in this file
        .with_custom_certificate_verifier(verifier)
        .with_no_client_auth();
    config.resumption = Resumption::in_memory_sessions(servers_max * SESSIONS_PER_SERVER);
    Ok(Arc::new(config))
}

/// Returns a TLS configuration that requires a valid certificate for the server's name.
///
/// # Errors
///
/// Returns [`ClientError::Roots`] if the file of `roots` is unreadable, invalid or empty, and
/// [`ClientError::Tls`] if rustls rejects the protocol versions.
pub fn verifying_tls_config(roots: &Roots) -> Result<Arc<ClientConfig>, ClientError> {
    let provider = crypto::provider();
    let config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13, &rustls::version::TLS12])
        .map_err(|error| ClientError::Tls(error.to_string()))?
        .with_root_certificates(load(roots)?)
        .with_no_client_auth();
    Ok(Arc::new(config))
}

/// The root certificates of the system. They are read only once, because that takes a large part of
/// the startup time.
static SYSTEM_ROOTS: LazyLock<Arc<RootCertStore>> = LazyLock::new(|| {
    let found = rustls_native_certs::load_native_certs();
    for error in &found.errors {
        tracing::warn!(%error, "cannot read a root certificate");
    }
    let mut store = RootCertStore::empty();
    store.add_parsable_certificates(found.certs);
    Arc::new(store)
});

fn load(roots: &Roots) -> Result<Arc<RootCertStore>, ClientError> {
    match roots {
        Roots::System => Ok(Arc::clone(&SYSTEM_ROOTS)),
        Roots::File(path) => read_file(path).map(Arc::new),
    }
}

/// Reads root certificates from a PEM file. Every certificate must be valid: if one were skipped,
/// mail would fail much later.
fn read_file(path: &Path) -> Result<RootCertStore, ClientError> {
    let mut store = RootCertStore::empty();
    let bad = |why: String| ClientError::Roots { path: path.to_owned(), why };
    let certificates =
        CertificateDer::pem_file_iter(path).map_err(|error| bad(error.to_string()))?;
    for certificate in certificates {
        let certificate = certificate.map_err(|error| bad(error.to_string()))?;
        store.add(certificate).map_err(|error| bad(error.to_string()))?;
    }
    if store.is_empty() { Err(bad("it contains no certificate".to_owned())) } else { Ok(store) }
}

/// Verifies certificates as `asks` demands. If every certificate is accepted, the server's key is
/// not verified either: an attacker could send any certificate, and the library rejects old formats
/// and short keys (X.509 version 1, RSA with 1024 bits).
#[derive(Debug)]
struct Verifier {
    asks: CertRequirement,
    provider: Arc<CryptoProvider>,
}

/// What a server's certificate must fulfill.
#[derive(Debug)]
enum CertRequirement {
    /// Any certificate is accepted (opportunistic TLS).
    Nothing,
    /// The certificate must have a valid chain for one of these names.
    OneOf(Vec<ServerName<'static>>, Arc<WebPkiServerVerifier>),
}

impl CertRequirement {
    fn verifier(self, provider: &Arc<CryptoProvider>) -> Arc<Verifier> {
        Arc::new(Verifier { asks: self, provider: Arc::clone(provider) })
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let CertRequirement::OneOf(names, chain) = &self.asks else {
            return Ok(ServerCertVerified::assertion());
        };
        let mut result = Err(Error::InvalidCertificate(CertificateError::NotValidForName));
        for name in names {
            result = chain.verify_server_cert(end_entity, intermediates, name, ocsp_response, now);
            if result.is_ok() {
                break;
            }
        }
        result
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if matches!(self.asks, CertRequirement::Nothing) {
            return Ok(HandshakeSignatureValid::assertion());
        }
        let algorithms = &self.provider.signature_verification_algorithms;
        rustls::crypto::verify_tls12_signature(message, cert, dss, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if matches!(self.asks, CertRequirement::Nothing) {
            return Ok(HandshakeSignatureValid::assertion());
        }
        let algorithms = &self.provider.signature_verification_algorithms;
        rustls::crypto::verify_tls13_signature(message, cert, dss, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let mut schemes = self.provider.signature_verification_algorithms.supported_schemes();
        if matches!(self.asks, CertRequirement::Nothing) {
            schemes.extend([SignatureScheme::RSA_PKCS1_SHA1, SignatureScheme::ECDSA_SHA1_Legacy]);
        }
        schemes
    }
}

#[cfg(test)]
mod tests;
