//! Looks up the MX records of a domain, and where their names lead.

use std::net::IpAddr;
use std::time::Duration;

use mxfleet_base::resolver::{Dns, LookupError};
use mxfleet_delivery::route::Router;
use mxfleet_state::State;
use mxfleet_state::domains::wildcard_parent;
use mxfleet_state::names::NameStage;
use tokio::time::{Instant, timeout_at};

use super::MxRecord;

/// The most MX records of a domain that are considered. Real domains have fewer than ten.
const RECORDS_MAX: usize = 64;
/// The most MX targets, apart from our own names, whose addresses are looked up. The rest count as
/// unknown.
const HOSTS_MAX: usize = 16;
/// The time limit for all address lookups of one domain, so that the domain does not delay a
/// survey.
const HOSTS_TIMEOUT: Duration = Duration::from_secs(10);

/// The MX records of a domain in order of preference, or the error of the lookup.
pub type Lookup = Result<Vec<Exchanger>, LookupError>;

/// An MX record, and where it leads.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Exchanger {
    pub record: MxRecord,
    /// Whether the domain has no MX record, so that its own address is used (RFC 5321 section 5.1).
    pub is_implicit: bool,
    /// The names that the record's target leads to through CNAME records.
    pub aliases: Vec<String>,
    /// The addresses of the record's target. They are not looked up for an MX name that the fleet
    /// has published.
    pub addresses: Vec<IpAddr>,
    /// Whether the record's target has the hostname or an address of one of our hosts.
    pub is_at_fleet: bool,
    /// Whether the address lookup for the record's target failed.
    pub has_failed: bool,
}

/// Looks up the MX records of a domain. For a wildcard these are the records of the name `*`, which
/// every subdomain without records of its own gets (RFC 4592).
///
/// # Errors
///
/// Fails only if the MX lookup fails. A failed lookup of a target is marked in its record.
pub async fn look_up(dns: &Dns, router: &Router, state: &State, domain: &str) -> Lookup {
    // The fleet knows where its names lead, once it has published them.
    let is_ours =
        |name: &str| state.names().get(name).is_some_and(|row| row.stage != NameStage::Planned);
    let mut records = dns.mx_records(domain).await?;
    records.sort_by_cached_key(|record| (!is_ours(&record.1), record.clone()));
    records.truncate(RECORDS_MAX);
    records.sort();
    let is_implicit = records.is_empty() && wildcard_parent(domain).is_none();
    if is_implicit {
        records.push((0, domain.to_owned()));
    }
    let (mut found, mut hosts) = (Vec::new(), 0);
    let until = Instant::now() + HOSTS_TIMEOUT;
    for record in records {
        let mut exchanger = Exchanger { record, is_implicit, ..Exchanger::default() };
        let name = exchanger.record.1.as_str();
        if !name.is_empty() && !is_ours(name) {
            hosts += 1;
            let answer = match hosts <= HOSTS_MAX {
                true => timeout_at(until, dns.aliases_and_addresses(name))
                    .await
                    .ok()
                    .and_then(Result::ok),
                false => None,
            };
            exchanger.has_failed = answer.is_none();
            (exchanger.aliases, exchanger.addresses) = answer.unwrap_or_default();
            exchanger.is_at_fleet = router.is_fleet(name, &exchanger.addresses);
        }
        found.push(exchanger);
    }
    Ok(found)
}
