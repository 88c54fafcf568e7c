//! The cryptography of TLS with mail servers and clients.

use std::sync::{Arc, LazyLock};

use rustls::SupportedCipherSuite;
use rustls::crypto::hash::HashAlgorithm;
use rustls::crypto::{CryptoProvider, aws_lc_rs};

static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    let mut provider = aws_lc_rs::default_provider();
    // Processors have instructions for SHA-256, and seldom for SHA-384.
    provider.cipher_suites.sort_by_key(|suite| hash(suite) != HashAlgorithm::SHA256);
    // For libraries that select no provider. It can be installed only once.
    drop(provider.clone().install_default());
    Arc::new(provider)
});

/// The provider. Its key exchange groups are X25519MLKEM768, X25519, P-256 and P-384.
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
