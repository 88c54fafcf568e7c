//! TLS 1.3 between nodes: both sides prove that they have the key in the hosts table.
//!
//! There are no session tickets and no 0-RTT, so that a refused peer cannot resume a session, and
//! nothing is read before the handshake is complete. A joining host has no certificate yet. It uses
//! another protocol name, and trusts the certificate authority whose fingerprint is in its token.

use std::sync::Arc;

use arc_swap::ArcSwap;
use mxfleet_state::HostId;
use mxfleet_state::hosts::{Hash, PeerMembership};
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{ResolvesClientCert, Resumption, WebPkiServerVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, RootCertStore,
    ServerConfig, SignatureScheme,
};

use super::Roster;
use crate::identity::authority::{self, parse_node_name};

pub(crate) const NODE_PROTOCOL: &[u8] = b"mxfleet/1";
/// The ALPN protocol name that a joining host uses.
pub(crate) const JOIN_PROTOCOL: &[u8] = b"mxfleet-join/1";

/// The error for a TLS configuration that cannot be built, for example because the certificate and
/// key do not match.
#[derive(Debug, thiserror::Error)]
#[error("TLS between nodes: {0}")]
pub(crate) struct TlsError(String);

fn err(error: impl std::fmt::Display) -> TlsError {
    TlsError(error.to_string())
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::aws_lc_rs::default_provider())
}

/// This node's certificate and key. They can be replaced at any time.
#[derive(Debug)]
pub(crate) struct Credentials {
    current: ArcSwap<CertifiedKey>,
}

impl Credentials {
    pub(crate) fn new(
        authority: CertificateDer<'static>,
        certificate: CertificateDer<'static>,
        key: PrivateKeyDer<'static>,
    ) -> Result<Arc<Self>, TlsError> {
        Ok(Arc::new(Self { current: ArcSwap::new(certified_key(authority, certificate, key)?) }))
    }

    /// Replaces the certificate and key that new connections use.
    pub(crate) fn replace(
        &self,
        authority: CertificateDer<'static>,
        certificate: CertificateDer<'static>,
        key: PrivateKeyDer<'static>,
    ) -> Result<(), TlsError> {
        self.current.store(certified_key(authority, certificate, key)?);
        Ok(())
    }

    pub(crate) fn server_config(self: &Arc<Self>) -> Result<QuicServerConfig, TlsError> {
        let mut config = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .map_err(err)?
            .with_client_cert_verifier(Arc::new(AnyNodeVerifier))
            .with_cert_resolver(Arc::clone(self) as Arc<dyn ResolvesServerCert>);
        config.alpn_protocols = vec![NODE_PROTOCOL.to_vec(), JOIN_PROTOCOL.to_vec()];
        config.max_early_data_size = 0;
        config.send_tls13_tickets = 0;
        QuicServerConfig::try_from(config).map_err(err)
    }

    /// Returns the configuration of a TLS client that accepts only hosts of the fleet as servers.
    pub(crate) fn client_config(
        self: &Arc<Self>,
        roster: Arc<dyn Roster>,
    ) -> Result<QuicClientConfig, TlsError> {
        let mut config = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .map_err(err)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(AcceptedServers::Hosts(roster)))
            .with_client_cert_resolver(Arc::clone(self) as Arc<dyn ResolvesClientCert>);
        config.alpn_protocols = vec![NODE_PROTOCOL.to_vec()];
        config.resumption = Resumption::disabled();
        config.enable_early_data = false;
        QuicClientConfig::try_from(config).map_err(err)
    }
}

fn certified_key(
    authority: CertificateDer<'static>,
    certificate: CertificateDer<'static>,
    key: PrivateKeyDer<'static>,
) -> Result<Arc<CertifiedKey>, TlsError> {
    // The chain includes the CA's certificate, because a joining host has only the CA's
    // fingerprint.
    let chain = vec![certificate, authority];
    CertifiedKey::from_der(chain, key, &provider()).map(Arc::new).map_err(err)
}

impl ResolvesServerCert for Credentials {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.current.load_full())
    }
}

impl ResolvesClientCert for Credentials {
    fn resolve(&self, _hints: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.current.load_full())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Returns the ID of the node that a certificate is for, and the hash of its public key.
pub(crate) fn peer_identity(certificate: &CertificateDer<'_>) -> Option<(HostId, Hash)> {
    let certificate = webpki::EndEntityCert::try_from(certificate).ok()?;
    let mut ids = certificate.valid_dns_names().filter_map(parse_node_name);
    let id = ids.next()?;
    let key = authority::hash(&certificate.subject_public_key_info());
    ids.next().is_none().then_some((id, key))
}

/// A verifier that accepts any client that proves the key of a node's certificate. Membership in
/// the fleet is checked after the handshake, so that a refused client gets a reason.
#[derive(Debug)]
struct AnyNodeVerifier;

impl ClientCertVerifier for AnyNodeVerifier {
    fn client_auth_mandatory(&self) -> bool {
        false // a client without a certificate can only ask to join
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        match peer_identity(end_entity) {
            Some(_) => Ok(ClientCertVerified::assertion()),
            None => Err(CertificateError::BadEncoding.into()),
        }
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(no_tls12())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}

/// A certificate verifier that decides which servers a TLS client accepts.
#[derive(Debug)]
enum AcceptedServers {
    /// The server must be the host that was called, and have the key in the hosts table.
    Hosts(Arc<dyn Roster>),
    /// The server may be any host of the fleet whose CA certificate has this SHA-256 fingerprint.
    Fleet(Hash),
}

impl ServerCertVerifier for AcceptedServers {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        match self {
            Self::Hosts(roster) => {
                let (node, key) = peer_identity(end_entity).ok_or(CertificateError::BadEncoding)?;
                if parse_node_name(&server_name.to_str()) != Some(node) {
                    return Err(CertificateError::NotValidForName.into());
                }
                match roster.peer_membership(node, &key) {
                    PeerMembership::Member => Ok(ServerCertVerified::assertion()),
                    _ => Err(CertificateError::ApplicationVerificationFailure.into()),
                }
            }
            Self::Fleet(fingerprint) => {
                let unknown = || rustls::Error::from(CertificateError::UnknownIssuer);
                let mut sent = intermediates.iter();
                let authority =
                    sent.find(|certificate| authority::hash(certificate) == *fingerprint);
                let mut roots = RootCertStore::empty();
                roots.add(authority.ok_or_else(unknown)?.clone().into_owned())?;
                let verifier =
                    WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider())
                        .build()
                        .map_err(|_| unknown())?;
                verifier.verify_server_cert(end_entity, &[], server_name, ocsp_response, now)
            }
        }
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(no_tls12())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}

fn no_tls12() -> rustls::Error {
    rustls::Error::General("nodes do not support TLS 1.2".to_owned())
}

fn verify_signature(
    message: &[u8],
    cert: &CertificateDer<'_>,
    dss: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, rustls::Error> {
    let algorithms = provider().signature_verification_algorithms;
    rustls::crypto::verify_tls13_signature(message, cert, dss, &algorithms)
}

/// Returns the TLS client configuration of a joining host, which trusts the fleet whose CA has this
/// fingerprint.
pub(crate) fn join_client_config(fingerprint: Hash) -> Result<QuicClientConfig, TlsError> {
    anonymous_client_config(fingerprint, JOIN_PROTOCOL)
}

/// Returns the configuration of a TLS client without a certificate, for the ALPN name `protocol`.
pub(super) fn anonymous_client_config(
    fingerprint: Hash,
    protocol: &[u8],
) -> Result<QuicClientConfig, TlsError> {
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(err)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AcceptedServers::Fleet(fingerprint)))
        .with_no_client_auth();
    config.alpn_protocols = vec![protocol.to_vec()];
    config.resumption = Resumption::disabled();
    QuicClientConfig::try_from(config).map_err(err)
}
