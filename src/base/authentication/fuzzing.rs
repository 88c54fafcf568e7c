//! Entry points for fuzzing the parts of SPF, DKIM and DMARC that need no DNS.

use std::net::Ipv6Addr;

use super::{Evidence, dmarc, spf};
use crate::smtp::authentication::Signature;

/// Returns the DNS names that an SPF record makes us look up for a sender with this local part.
pub fn spf_names(record: &str, local_part: &str) -> Vec<String> {
    let (ip, helo, domain) = (Ipv6Addr::LOCALHOST.into(), "client.test", "sender.test");
    spf::expand_names(record, spf::SpfQuery { ip, helo, local_part, domain })
}

/// Returns whether these TXT records contain a single DMARC record, and it is valid.
pub fn has_dmarc_record(texts: &[String]) -> bool {
    dmarc::record::parse(texts).is_some()
}

/// Returns the author's domain, and the DKIM results as if DNS had returned `key_record` for every
/// key.
pub fn author_and_dkim_results(
    evidence: Evidence,
    key_record: &str,
) -> (Option<String>, Vec<Signature>) {
    let sealed = evidence.finish();
    (sealed.author, sealed.signed.verify_with(key_record))
}
