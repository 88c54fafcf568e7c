//! The pure parts of the checks, for the fuzz targets.

use std::net::Ipv6Addr;

use super::{Evidence, dmarc, spf};
use crate::smtp::authentication::Signature;

/// The names that an SPF record makes us look up for a sender with this local part.
pub fn spf_names(record: &str, local_part: &str) -> Vec<String> {
    let (ip, helo, domain) = (Ipv6Addr::LOCALHOST.into(), "client.test", "sender.test");
    spf::names_in(record, spf::Subject { ip, helo, local_part, domain })
}

/// Whether there is a DMARC record among these texts.
pub fn has_dmarc_record(texts: &[String]) -> bool {
    dmarc::record::parse(texts).is_some()
}

/// The author's domain, and the results of the signatures if each key has this record.
pub fn findings(evidence: Evidence, key_record: &str) -> (Option<String>, Vec<Signature>) {
    let sealed = evidence.seal();
    (sealed.author, sealed.signed.verify_with(key_record))
}
