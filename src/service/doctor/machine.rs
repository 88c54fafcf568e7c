//! Describes a host's machine for the host's page in the console, without running slow tests.

use mxfleet_inbound::connection::CertificatePair;
use mxfleet_util::UnixTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Parts, host};
use crate::health::{NetworkPath, Problem};

/// The disk, the network and the certificates of a host.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Machine {
    /// The free disk space that mail may use.
    pub room_bytes: u64,
    /// The certificates from the host's configuration file, not including those of the MX names.
    pub certificates: Vec<OwnCertificate>,
    /// The quality of the network paths from this host to the other hosts.
    pub paths: Vec<NetworkPath>,
    /// The problems found by the checks of `mxfleet doctor` that finish instantly.
    pub findings: Vec<Problem>,
}

/// A TLS certificate from a host's configuration file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OwnCertificate {
    /// The DNS names for which the certificate is valid.
    pub names: Vec<String>,
    /// When the certificate expires.
    #[serde(rename = "ends")]
    pub ends_at: Option<UnixTime>,
}

impl Machine {
    pub(super) fn own(parts: &Parts) -> Self {
        let certificate = |pair: CertificatePair| OwnCertificate {
            names: pair.names,
            ends_at: pair.ends.map(|ends| UnixTime::from_secs(ends.max(0).unsigned_abs())),
        };
        Self {
            room_bytes: parts.host.spool.room_bytes(),
            certificates: parts.tls.file_certificates().into_iter().map(certificate).collect(),
            paths: NetworkPath::all(&parts.host.cluster),
            findings: host::quick_checks(parts),
        }
    }
}
