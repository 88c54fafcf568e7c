//! The rustls crypto provider for TLS with mail servers and clients.

use std::sync::{Arc, LazyLock};

use rustls::SupportedCipherSuite;
use rustls::crypto::hash::HashAlgorithm;
use rustls::crypto::{CryptoProvider, aws_lc_rs};

static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    let mut provider = aws_lc_rs::default_provider();
    // Cipher suites with SHA-256 are preferred, because CPUs accelerate it and seldom accelerate
    // SHA-384.
    provider.cipher_suites.sort_by_key(|suite| hash(suite) != HashAlgorithm::SHA256);
    // The default serves libraries that select no provider. An error only means that a default is
    // already installed.
    drop(provider.clone().install_default());
    Arc::new(provider)
});

/// Returns the shared crypto provider. Its key exchange groups are X25519MLKEM768, X25519, P-256
/// and P-384.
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
