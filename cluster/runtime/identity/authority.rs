//! The fleet's own certificate authority (CA), and the certificates it signs.
//!
//! Only joining hosts rely on the CA. A token has the fingerprint of its certificate, and every
//! host has a certificate signed by the CA, for `fleet.raft.internal` and its own name,
//! `n<id>.raft.internal`. Hosts accept each other by the keys in the hosts table
//! (`node/admission.rs`), regardless of who signed their certificates.
//!
//! Every host has the CA's key. An attacker who steals it can pretend to be the fleet to a joining
//! host, and decrypt replicated secrets, until the CA is replaced (`housekeeping/ca_rotation.rs`).

use std::time::Duration;

use mxfleet_state::HostId;
use mxfleet_state::hosts::Hash;
use mxfleet_util::UnixTime;
use mxfleet_util::duration::days;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, PublicKeyData,
    date_time_ymd,
};
use ring::digest::{SHA256, digest};
use rustls::pki_types::{CertificateDer, CertificateSigningRequestDer};

/// Certificates are valid from a month ago, because a node's clock may be late.
const BACKDATE_BY: Duration = days(30);
pub(crate) const NODE_CERT_LIFETIME: Duration = days(365);
/// A node renews its certificate when it expires within this time.
pub(crate) const RENEW_BEFORE: Duration = days(120);
const CA_CERT_LIFETIME: Duration = days(20 * 365);
/// The maximum size of a certificate signing request. A normal request has about 300 bytes.
pub(crate) const CSR_BYTES_MAX: usize = 4096;

/// The name in the certificates of all hosts, which a joining host checks.
pub(crate) const FLEET_NAME: &str = "fleet.raft.internal";

/// Returns the DNS name that node `id` has in its certificate.
pub(crate) fn node_name(id: HostId) -> String {
    format!("n{id}.raft.internal")
}

/// Parses the host ID from a name of the form `n<id>.raft.internal`. Only the exact spelling of
/// `node_name` is accepted.
pub(crate) fn parse_node_name(name: &str) -> Option<HostId> {
    let id = name.strip_prefix('n')?.strip_suffix(".raft.internal")?.parse().ok()?;
    (node_name(id) == name).then_some(id)
}

/// A key or certificate could not be made or read.
#[derive(Debug, thiserror::Error)]
#[error("certificate: {0}")]
pub(crate) struct AuthorityError(#[from] rcgen::Error);

/// The fleet's certificate authority, with its key.
pub(crate) struct Authority {
    certificate: CertificateDer<'static>,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    /// Creates a self-signed CA with a new key for `fleet`.
    pub(crate) fn create(fleet: u128, now: UnixTime) -> Result<Self, AuthorityError> {
        let key = KeyPair::generate()?;
        let mut params = with_validity(CertificateParams::new(Vec::new())?, now, CA_CERT_LIFETIME);
        params.distinguished_name = common_name(&format!("mxfleet {fleet:032x}"));
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::DigitalSignature];
        let certificate = params.self_signed(&key)?.der().clone();
        Ok(Self { certificate, issuer: Issuer::new(params, key) })
    }

    /// Loads a CA from its certificate and its key in PEM.
    pub(crate) fn load(
        certificate: &CertificateDer<'_>,
        key_pem: &str,
    ) -> Result<Self, AuthorityError> {
        let issuer = Issuer::from_ca_cert_der(certificate, KeyPair::from_pem(key_pem)?)?;
        Ok(Self { certificate: certificate.clone().into_owned(), issuer })
    }

    pub(crate) fn certificate(&self) -> &CertificateDer<'static> {
        &self.certificate
    }

    pub(crate) fn key_pem(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    /// Signs a certificate for node `id`. Only the public key of the request `csr` is used.
    pub(crate) fn sign(
        &self,
        csr: &[u8],
        id: HostId,
        now: UnixTime,
    ) -> Result<CertificateDer<'static>, AuthorityError> {
        let mut request = parse(csr)?;
        let names = vec![node_name(id), FLEET_NAME.to_owned()];
        let mut params = with_validity(CertificateParams::new(names)?, now, NODE_CERT_LIFETIME);
        params.distinguished_name = common_name(&node_name(id));
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;
        request.params = params;
        Ok(request.signed_by(&self.issuer)?.der().clone())
    }
}

/// Generates a key pair for a node.
pub(crate) fn new_key() -> Result<KeyPair, AuthorityError> {
    Ok(KeyPair::generate()?)
}

/// Creates a certificate signing request for `key`, in DER. The request does not contain the
/// private key.
pub(crate) fn signing_request(key: &KeyPair) -> Result<Vec<u8>, AuthorityError> {
    Ok(CertificateParams::new(Vec::new())?.serialize_request(key)?.der().to_vec())
}

/// Checks the signature of a signing request, and returns the SHA-256 hash of its public key
/// (SubjectPublicKeyInfo).
pub(crate) fn key_hash(csr: &[u8]) -> Result<Hash, AuthorityError> {
    Ok(hash(&parse(csr)?.public_key.subject_public_key_info()))
}

/// Returns the SHA-256 hash of the public key of a key pair in PEM.
pub(crate) fn public_hash(key_pem: &str) -> Result<Hash, AuthorityError> {
    Ok(hash(&KeyPair::from_pem(key_pem)?.subject_public_key_info()))
}

/// Returns whether `certificate` was issued for the key pair in `key_pem`.
pub(crate) fn matches_key(certificate: &CertificateDer<'_>, key_pem: &str) -> bool {
    let Ok(key) = KeyPair::from_pem(key_pem) else { return false };
    // A certificate contains its public key verbatim. These 65 bytes do not occur by chance.
    certificate.windows(key.der_bytes().len()).any(|window| window == key.der_bytes())
}

/// Returns the SHA-256 hash of `bytes`.
pub(crate) fn hash(bytes: &[u8]) -> Hash {
    let mut hash = [0; 32];
    hash.copy_from_slice(digest(&SHA256, bytes).as_ref());
    hash
}

fn parse(csr: &[u8]) -> Result<CertificateSigningRequestParams, AuthorityError> {
    if csr.len() > CSR_BYTES_MAX {
        return Err(AuthorityError(rcgen::Error::CouldNotParseCertificationRequest));
    }
    Ok(CertificateSigningRequestParams::from_der(&CertificateSigningRequestDer::from(csr))?)
}

fn common_name(name: &str) -> DistinguishedName {
    let mut distinguished = DistinguishedName::new();
    distinguished.push(DnType::CommonName, name);
    distinguished
}

fn with_validity(
    mut params: CertificateParams,
    now: UnixTime,
    lifetime: Duration,
) -> CertificateParams {
    let epoch = date_time_ymd(1970, 1, 1);
    params.not_before = epoch + (now - BACKDATE_BY - UnixTime::EPOCH);
    params.not_after = epoch + (now + lifetime - UnixTime::EPOCH);
    params
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_name_has_one_spelling() {
        assert_eq!(parse_node_name(&node_name(7)), Some(7));
        for name in ["n07.raft.internal", "n+7.raft.internal", "n7.raft.example", FLEET_NAME, ""] {
            assert_eq!(parse_node_name(name), None, "{name}");
        }
    }

    #[test]
    fn a_loaded_authority_signs_valid_requests() {
        let authority = Authority::create(1, UnixTime::from_ms(1_700_000_000_000)).unwrap();
        let again = Authority::load(authority.certificate(), &authority.key_pem()).unwrap();
        let key = new_key().unwrap();
        let csr = signing_request(&key).unwrap();
        assert!(again.sign(&csr, 3, UnixTime::from_ms(1_700_000_000_000)).is_ok());
        assert_eq!(key_hash(&csr).unwrap(), hash(&key.subject_public_key_info()));
        let mut forged = csr;
        let last = forged.len() - 1;
        forged[last] ^= 1;
        assert!(again.sign(&forged, 3, UnixTime::EPOCH).is_err(), "invalid signature");
        assert!(again.sign(b"garbage", 3, UnixTime::EPOCH).is_err());
    }
}
