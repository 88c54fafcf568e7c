//! Checks whether senders find a domain's policy, and whether it would stop them from delivering.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use mxfleet_base::system::clock::wall_time;
use mxfleet_state::domains::{Domain, MtaStsMode};
use mxfleet_state::{State, settings};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::record::{self, OWNER_PREFIX, PublishedIds};
use super::{HOST_PREFIX, LOOKUP_TIMEOUT, Policies, describe_wait};
use crate::probe::Prober;

/// The most hosts from a domain's MX records whose certificates are checked.
const HOSTS_MAX: usize = 8;
/// The time limit for checking the certificate of an MX host, while an operator waits.
const CERTIFICATES_TIMEOUT: Duration = Duration::from_secs(5);

/// The state of a domain's hosted MTA-STS policy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MtaStsRow {
    /// The CNAME records that the domain needs.
    pub records: Vec<AliasRow>,
    /// What keeps senders from finding the policy, or from delivering once it is enforced.
    pub problems: Vec<String>,
    /// What a new MX name of the domain's customer is waiting for. The name must not appear in MX
    /// records until the wait is over.
    pub waits_for: Option<String>,
}

/// A CNAME record that a customer must publish to use the hosted MTA-STS policy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AliasRow {
    /// The record, as a line of a zone file.
    pub record: String,
    /// Whether the record is in DNS; absent if the lookup failed.
    pub published: Option<bool>,
}

impl AliasRow {
    /// Returns whether the record is in DNS, as text for display.
    pub fn status_text(&self) -> &'static str {
        match self.published {
            Some(true) => "published",
            Some(false) => "missing",
            None => "cannot be looked up",
        }
    }
}

impl Policies {
    /// Returns the CNAME records that `domain` needs, and whether each is published. The list is
    /// empty if the MTA-STS mode is `off`.
    pub async fn aliases(&self, state: &State, domain: &str) -> Vec<AliasRow> {
        if state.mta_sts().mode(domain) == MtaStsMode::Off {
            return Vec::new();
        }
        let site = site_host(state).map(str::to_owned);
        let targets = [(OWNER_PREFIX, record::owner_name(state)), (HOST_PREFIX, site)];
        let targets = targets.into_iter().filter_map(|(prefix, to)| Some((prefix, to?)));
        join_all(targets.map(|(prefix, to)| self.alias(format!("{prefix}{domain}"), to))).await
    }

    async fn alias(&self, name: String, target: String) -> AliasRow {
        let lookup = async {
            let (aliases, addresses) = self.dns.aliases_and_addresses(&name).await.ok()?;
            if aliases.contains(&target) || addresses.is_empty() {
                return Some(aliases.contains(&target));
            }
            // Some DNS providers flatten a CNAME record, and answer with the addresses of its
            // target.
            let wanted = self.dns.addresses(&target).await.ok()?;
            Some(addresses.iter().all(|address| wanted.contains(address)))
        };
        let published = timeout(LOOKUP_TIMEOUT, lookup).await.ok().flatten();
        AliasRow { record: format!("{name}. IN CNAME {target}."), published }
    }

    /// Checks the DNS records, settings and certificates that a domain's policy needs. Returns
    /// `None` if its MTA-STS mode is `off`.
    pub async fn check(&self, prober: &Prober, state: &State, row: &Domain) -> Option<MtaStsRow> {
        if state.mta_sts().mode(&row.name) == MtaStsMode::Off {
            return None;
        }
        let (records, published, certificates) = tokio::join!(
            self.aliases(state, &row.name),
            PublishedIds::read(&self.dns, state),
            self.certificate_problems(prober, state, row),
        );
        let outdated = record::zone_line(state).filter(|_| published.differs_from(state));
        let outdated = outdated.map(|line| format!("DNS does not have this record yet: {line}"));
        let is_suspended = state.customers().get(&row.customer).is_some_and(|customer| {
            customer.status == mxfleet_state::customers::CustomerStatus::Suspended
        });
        let suspended = "the policy has the mode `none` while its customer is suspended";
        let problems = missing_settings(state)
            .chain(is_suspended.then(|| suspended.to_owned()))
            .chain(outdated)
            .chain(certificates);
        let wait = state.mta_sts().wait_of_domain(row, wall_time());
        let waits_for = wait.map(|wait| describe_wait(state, wait));
        Some(MtaStsRow { records, problems: problems.collect(), waits_for })
    }

    /// Returns the warnings for an operator who has just set the MTA-STS mode of a domain.
    pub async fn warnings(&self, prober: &Prober, state: &State, row: &Domain) -> Vec<String> {
        match state.mta_sts().mode(&row.name) {
            MtaStsMode::Off => Vec::new(),
            MtaStsMode::Testing => missing_settings(state).collect(),
            MtaStsMode::Enforce => {
                let certificates = self.certificate_problems(prober, state, row).await;
                missing_settings(state).chain(certificates).collect()
            }
        }
    }

    /// Describes each MX host of a domain that senders would not deliver to if they enforced the
    /// policy.
    async fn certificate_problems(
        &self,
        prober: &Prober,
        state: &State,
        row: &Domain,
    ) -> Vec<String> {
        let (published, mut problems) = (self.mx_hosts(&row.name).await, Vec::new());
        if published.is_none() {
            problems.push(format!("the MX records of {} cannot be looked up", row.name));
        }
        let published = published.iter().flatten().take(HOSTS_MAX);
        let hosts: BTreeSet<&String> =
            published.chain(state.names().of_customer(&row.customer)).collect();
        let problem = async |host: &str| {
            let why = timeout(CERTIFICATES_TIMEOUT, certificate_problem(prober, state, host)).await;
            let why = why.unwrap_or_else(|_| Some("it does not answer".to_owned()))?;
            Some(format!("senders that enforce MTA-STS may not deliver to {host}: {why}"))
        };
        problems
            .extend(join_all(hosts.iter().map(|host| problem(host))).await.into_iter().flatten());
        problems
    }
}

async fn certificate_problem(prober: &Prober, state: &State, host: &str) -> Option<String> {
    // A failed lookup is ignored here, because the TLS test below reports it.
    let addresses = prober.dns().addresses(host).await.unwrap_or_default();
    if !prober.router().is_fleet(host, &addresses) {
        return prober.tls_problem(host).await;
    }
    let has_one =
        state.certificates().iter().any(|row| row.covers(host) && row.ends_at > wall_time());
    (!has_one).then(|| "`mxfleet name cert list` has no valid certificate for it".to_owned())
}

fn missing_settings(state: &State) -> impl Iterator<Item = String> {
    let missing = [
        (record::owner_name(state).is_none(), "mx.zone"),
        (site_host(state).is_none(), "site.url, with a host name"),
    ];
    let missing = missing.into_iter().filter(|(is_missing, _)| *is_missing);
    missing.map(|(_, setting)| format!("senders cannot find the policy until you set {setting}"))
}

/// Returns the host name of the public site, from the setting `site.url`.
fn site_host(state: &State) -> Option<&str> {
    let (_, authority) = state.settings().get(settings::site::URL)?.split_once("://")?;
    authority.split(':').next().filter(|host| mxfleet_state::is_host_name(host))
}
