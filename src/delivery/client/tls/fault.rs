//! Explains why TLS failed, for the log and the operator.

use std::io;

use rustls::pki_types::UnixTime;
use rustls::{AlertDescription, CertificateError, Error};

/// A failed TLS handshake.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TlsFault {
    /// What went wrong, in words that name the remedy where there is one.
    pub(crate) why: String,
    pub(crate) kind: TlsFaultKind,
}

/// What a failed handshake shows about the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TlsFaultKind {
    /// It may support only old versions or ciphers of TLS.
    Old,
    /// Its certificate cannot be verified.
    Certificate,
    Other,
}

impl From<String> for TlsFault {
    fn from(why: String) -> Self {
        Self { why, kind: TlsFaultKind::Other }
    }
}

impl From<&io::Error> for TlsFault {
    fn from(error: &io::Error) -> Self {
        use TlsFaultKind::{Certificate, Old, Other};
        let (kind, why) = match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
            // Some old servers hang up instead of sending an alert.
            None => (Old, format!("lost connection in the TLS handshake: {error}")),
            Some(Error::AlertReceived(
                AlertDescription::HandshakeFailure | AlertDescription::InsufficientSecurity,
            )) => (Old, "no TLS cipher in common: the server supports only outdated ones".into()),
            Some(
                Error::AlertReceived(AlertDescription::ProtocolVersion)
                | Error::PeerIncompatible(_),
            ) => {
                let why =
                    "no TLS version or cipher in common: the server supports only outdated ones";
                (Old, why.to_owned())
            }
            Some(Error::AlertReceived(alert)) => {
                (Old, format!("the server ended the TLS handshake: {alert:?}"))
            }
            Some(Error::InvalidCertificate(fault)) => {
                (Certificate, explain_certificate_error(fault))
            }
            Some(other) => (Other, format!("TLS handshake failed: {other}")),
        };
        Self { why, kind }
    }
}

/// Explains in plain words why a certificate is not valid.
pub(crate) fn explain_certificate_error(fault: &CertificateError) -> String {
    match fault {
        CertificateError::Expired => "the server's certificate has expired".to_owned(),
        CertificateError::ExpiredContext { time, not_after } => {
            format!("the server's certificate expired {} days ago", days(*not_after, *time))
        }
        CertificateError::NotValidYet => "the server's certificate is not valid yet".to_owned(),
        CertificateError::NotValidYetContext { time, not_before } => {
            let days = days(*time, *not_before);
            format!("the server's certificate becomes valid in {days} days")
        }
        CertificateError::NotValidForName => {
            "the server's certificate is for another name".to_owned()
        }
        CertificateError::NotValidForNameContext { expected, presented } => format!(
            "the server's certificate is for another name than {}: {}",
            expected.to_str(),
            format_names(presented)
        ),
        // The signature does not match if a trusted authority has the same name as the issuer.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "the server's certificate is self-signed or from an \
             unknown issuer, or the server does not send the intermediate certificate"
                .to_owned()
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "the server's certificate is not meant for servers".to_owned()
        }
        // The library has no words for the rest. `openssl req -x509` makes the first kind.
        CertificateError::Other(other)
            if other.0.downcast_ref() == Some(&webpki::Error::CaUsedAsEndEntity) =>
        {
            "the server's certificate is self-signed, or that of a certificate authority".to_owned()
        }
        _ => "the server's certificate is malformed, or has an outdated format or signature"
            .to_owned(),
    }
}

fn days(from: UnixTime, to: UnixTime) -> u64 {
    to.as_secs().saturating_sub(from.as_secs()) / 86_400
}

/// Lists the first five names of a certificate, which the library prints in the form
/// `DnsName("a.test")`.
fn format_names(presented: &[String]) -> String {
    let plain = |name: &String| match name.split_once("(\"") {
        Some((_, rest)) => rest.trim_end_matches("\")").to_owned(),
        None => name.clone(),
    };
    let shown: Vec<String> = presented.iter().take(5).map(plain).collect();
    if shown.is_empty() { "it has no name".to_owned() } else { shown.join(", ") }
}
