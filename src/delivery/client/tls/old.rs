//! TLS to old servers, through OpenSSL. rustls implements neither TLS 1.0 and 1.1 nor the ciphers
//! that Exchange 2013 on Windows Server 2012 and similar servers have (CBC, RSA key exchange).

use std::pin::Pin;

use openssl::error::ErrorStack;
use openssl::ssl::{
    Ssl, SslContext, SslContextBuilder, SslMethod, SslMode, SslOptions, SslVersion,
};
use tokio::net::TcpStream;
use tokio_openssl::SslStream;

/// All ciphers that OpenSSL implements, for opportunistic TLS. Weak encryption is better than none.
const ANY_CIPHER: &str = "ALL:@SECLEVEL=0";
/// The ciphers that are still considered secure enough for domains that require TLS.
const SECURE_CIPHERS: &str = "HIGH:!aNULL:@SECLEVEL=1";

/// The OpenSSL contexts for old servers: one for opportunistic TLS, and a stricter one for required
/// TLS.
pub(crate) struct OldTls {
    any: SslContext,
    secure: SslContext,
}

impl OldTls {
    pub(crate) fn new() -> Result<Self, ErrorStack> {
        let any = context(ANY_CIPHER, SslVersion::TLS1)?;
        Ok(Self { any, secure: context(SECURE_CIPHERS, SslVersion::TLS1_2)? })
    }

    /// Performs the TLS handshake, without verifying the certificate.
    pub(crate) async fn connect(
        &self,
        name: &str,
        must_be_secure: bool,
        stream: TcpStream,
    ) -> Result<SslStream<TcpStream>, String> {
        let context = if must_be_secure { &self.secure } else { &self.any };
        let begin = || {
            let mut ssl = Ssl::new(context)?;
            if name.parse::<std::net::IpAddr>().is_err() {
                ssl.set_hostname(name)?;
            }
            SslStream::new(ssl, stream)
        };
        let mut stream = begin().map_err(|error| error.to_string())?;
        match Pin::new(&mut stream).connect().await {
            Ok(()) => Ok(stream),
            Err(error) => Err(error.to_string()),
        }
    }
}

fn context(ciphers: &str, oldest: SslVersion) -> Result<SslContext, ErrorStack> {
    let mut context = SslContextBuilder::new(SslMethod::tls_client())?;
    context.set_cipher_list(ciphers)?;
    context.set_min_proto_version(Some(oldest))?;
    // Some old servers do not understand offers of newer versions.
    context.set_max_proto_version(Some(SslVersion::TLS1_2))?;
    context.set_options(
        SslOptions::ALL
            | SslOptions::NO_COMPRESSION
            // We never renegotiate, so servers without RFC 5746 do no harm.
            | SslOptions::ALLOW_UNSAFE_LEGACY_RENEGOTIATION,
    );
    context.set_mode(
        SslMode::AUTO_RETRY | SslMode::ACCEPT_MOVING_WRITE_BUFFER | SslMode::ENABLE_PARTIAL_WRITE,
    );
    Ok(context.build())
}
