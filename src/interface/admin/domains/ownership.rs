//! Whether a domain is verified, for `domain show` and the customer page.

use std::time::Duration;

use mxfleet_cluster::Domain;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::delivery::route::{Ownership, Router, ownership_record};

/// How long a person waits for name servers.
const TIMEOUT: Duration = Duration::from_secs(4);

/// Whether bounces and letters to a domain use its route.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OwnershipRow {
    /// Absent if DNS does not answer.
    pub verified: Option<bool>,
    /// The explanation, for people.
    pub text: String,
    /// The TXT record that verifies the domain, as a line of a zone file.
    pub record: String,
}

impl OwnershipRow {
    /// Look it up in DNS.
    pub async fn look_up(router: &Router, domain: &Domain) -> Self {
        let found = match timeout(TIMEOUT, router.ownership(domain)).await {
            Ok(found) => found.map_err(|error| error.to_string()),
            Err(_) => Err("the name servers do not answer".to_owned()),
        };
        let verified = found.as_ref().ok().map(|found| *found != Ownership::Unverified);
        let text = match found {
            Ok(Ownership::Mx) => "The domain is verified by its MX records.".to_owned(),
            Ok(Ownership::Txt) => "The domain is verified by its TXT record.".to_owned(),
            Ok(Ownership::Assumed) => "The domain needs no verification.".to_owned(),
            Ok(Ownership::Unverified) => {
                let text = "The domain is not verified, so bounces and letters to it go to its MX \
                            hosts. To verify it, point an MX record to us, or publish this record:";
                text.to_owned()
            }
            Err(why) => format!(
                "It is unknown whether the domain is verified: {why}. It needs an MX record that \
                 points to us, or this record:"
            ),
        };
        Self { verified, text, record: ownership_record(domain) }
    }

    /// The record, if the domain may need it.
    pub fn missing_record(&self) -> Option<&str> {
        (self.verified != Some(true)).then_some(&self.record)
    }
}
