//! The rustls crypto provider for TLS with mail servers and clients.

use std::sync::{Arc, LazyLock};

use rustls::SupportedCipherSuite;
use rustls::crypto::aws_lc_rs::kx_group::{SECP256R1, SECP384R1, X25519, X25519MLKEM768};
use rustls::crypto::hash::HashAlgorithm;
use rustls::crypto::{CryptoProvider, aws_lc_rs};

static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    let mut provider = aws_lc_rs::default_provider();
    // Cipher suites with SHA-256 are preferred, because CPUs accelerate it and seldom accelerate
    // SHA-384.
    provider.cipher_suites.sort_by_key(|suite| hash(suite) != HashAlgorithm::SHA256);
    // A client sends key shares for its first two groups. That for X25519 is a part of the first
    // one, whereas P-384 would take longer than the rest of the handshake.
    provider.kx_groups = vec![X25519MLKEM768, X25519, SECP256R1, SECP384R1];
    // The default serves libraries that select no provider. An error only means that a default is
    // already installed.
    drop(provider.clone().install_default());
    Arc::new(provider)
});

/// Returns the shared crypto provider.
pub fn provider() -> Arc<CryptoProvider> {
    Arc::clone(&PROVIDER)
}

fn hash(suite: &SupportedCipherSuite) -> HashAlgorithm {
    let common = match suite {
        SupportedCipherSuite::Tls12(suite) => &suite.common,
        SupportedCipherSuite::Tls13(suite) => &suite.common,
    };
    common.hash_provider.algorithm()
}

#[cfg(test)]
mod tests {
    use rustls::{ClientConfig, ClientConnection, RootCertStore};

    use super::*;

    #[test]
    fn a_client_sends_key_shares_only_for_the_cheap_groups() {
        let config = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(RootCertStore::empty())
            .with_no_client_auth();
        let (name, mut hello) = ("mx.acme.test".try_into().unwrap(), Vec::new());
        ClientConnection::new(Arc::new(config), name).unwrap().write_tls(&mut hello).unwrap();
        // A share begins with its group and its length (RFC 8446 section 4.2.8).
        let has = |share: &[u8]| hello.windows(share.len()).any(|bytes| bytes == share);
        let (hybrid, x25519, p384) = ([0x11, 0xec, 4, 0xc0], [0, 29, 0, 32], [0, 24, 0, 97, 4]);
        assert_eq!([has(&hybrid), has(&x25519), has(&p384)], [true, true, false]);
    }
}
