//! Explains why TLS failed, for the log and the operator.

use std::io;

use rustls::pki_types::UnixTime;
use rustls::{AlertDescription, CertificateError, Error};

/// A failed TLS handshake.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TlsFault {
    /// What went wrong, in words that name the remedy where there is one.
    pub(crate) why: String,
    /// Whether the server may support only old versions or ciphers of TLS.
    pub(crate) is_old: bool,
}

impl From<String> for TlsFault {
    fn from(why: String) -> Self {
        Self { why, is_old: false }
    }
}

impl From<&io::Error> for TlsFault {
    fn from(error: &io::Error) -> Self {
        let Some(tls) = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) else {
            // Some old servers hang up instead of sending an alert.
            return Self {
                why: format!("lost connection in the TLS handshake: {error}"),
                is_old: true,
            };
        };
        match tls {
            Error::AlertReceived(
                AlertDescription::HandshakeFailure | AlertDescription::InsufficientSecurity,
            ) => Self {
                why: "no TLS cipher in common: the server supports only outdated ones".to_owned(),
                is_old: true,
            },
            Error::AlertReceived(AlertDescription::ProtocolVersion)
            | Error::PeerIncompatible(_) => Self {
                why: "no TLS version or cipher in common: the server supports only outdated ones"
                    .to_owned(),
                is_old: true,
            },
            Error::AlertReceived(alert) => {
                Self { why: format!("the server ended the TLS handshake: {alert:?}"), is_old: true }
            }
            Error::InvalidCertificate(fault) => explain_certificate_error(fault).into(),
            other => format!("TLS handshake failed: {other}").into(),
        }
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
        other => format!("the server's certificate is not valid: {other}"),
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
