//! Checks customers' MX records during a migration: do they still contain names that are retired?

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use mxfleet_cluster::{
    Cluster, Command, Domain, Migration, MigrationCommand, MigrationStage, MigrationStep, State,
    SurveyRow, settings,
};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use super::adoption::{Names, Records, Whose, adopted, summarize};
use super::mta_sts::PolicyReader;
use crate::base::resolver::{Dns, LookupError};
use crate::base::system::clock::wall_ms;

const CHECK_EVERY: Duration = Duration::from_secs(1);
/// The longest time for a survey. Domains without an answer are unknown.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(600);
/// The same while an operator waits.
const SHORT_TIMEOUT: Duration = Duration::from_secs(20);
/// Domains that are looked up at the same time.
const LOOKUPS_MAX: usize = 32;
/// Mail servers of a domain whose addresses are looked up.
const HOSTS_MAX: usize = 16;
/// Domains of one customer that are listed because of their MTA-STS policy.
const DOMAINS_MAX: usize = 20;
/// Customers in one command.
const BATCH: usize = 500;
/// For the audit log.
const ACTOR: &str = "survey";

/// Surveys the domains of all customers: regularly while this node leads and a migration is
/// announced, and before decisions that depend on the result.
#[derive(Clone)]
pub struct Surveyor {
    pub(in crate::service::mx) cluster: Cluster,
    pub(in crate::service::mx) dns: Dns,
    pub(in crate::service::mx) policies: PolicyReader,
}

/// The results of a customer's domains.
#[derive(Default)]
struct Found {
    records: Vec<Option<Records>>,
    /// Domains whose MTA-STS policy does not allow all of the customer's names.
    disallowed_by: Vec<String>,
}

impl Found {
    fn row(mut self, customer: String, at_ms: u64) -> SurveyRow {
        self.disallowed_by.sort();
        self.disallowed_by.truncate(DOMAINS_MAX);
        SurveyRow {
            customer,
            survey: summarize(&self.records, at_ms),
            adopted: adopted(&self.records),
            disallowed_by: self.disallowed_by,
        }
    }
}

impl Surveyor {
    pub(in crate::service::mx) async fn run(self) {
        let mut last: Option<(u64, Instant)> = None;
        loop {
            sleep(CHECK_EVERY).await;
            let state = self.cluster.view();
            let Some(migration) = announced(&state).filter(|_| self.cluster.is_leader()) else {
                last = None;
                continue;
            };
            let every = state.settings().get(settings::mx::SURVEY_INTERVAL);
            let due = last.is_none_or(|(id, at)| id != migration.id || at.elapsed() >= every);
            if due {
                last = Some((migration.id, Instant::now()));
                self.survey(&state, migration, SURVEY_TIMEOUT).await;
            }
        }
    }

    /// Survey now, if a migration is announced.
    pub async fn survey_now(&self) {
        let state = self.cluster.view();
        if let Some(migration) = announced(&state) {
            self.survey(&state, migration, SHORT_TIMEOUT).await;
        }
    }

    /// Check every customer: MX records may differ from the assigned names. Customers whose names
    /// change come first.
    async fn survey(&self, state: &State, migration: &Migration, within: Duration) {
        let names = Arc::new(Names::new(state, migration));
        let until = Instant::now() + within;
        let (mut tasks, lookups) = (JoinSet::new(), Arc::new(Semaphore::new(LOOKUPS_MAX)));
        let mut found: BTreeMap<String, Found> =
            state.customers().iter().map(|row| (row.id.clone(), Found::default())).collect();
        let stays = |customer: &str| !state.migrations().step(customer).is_some_and(changes);
        let mut domains: Vec<&Domain> = state.domains().iter().collect();
        domains.sort_by_cached_key(|domain| stays(&domain.customer));
        for domain in domains {
            let (dns, lookups) = (self.dns.clone(), Arc::clone(&lookups));
            let names = Arc::clone(&names);
            let (name, customer) = (domain.name.clone(), domain.customer.clone());
            let (policies, assigned) =
                (self.policies.clone(), state.names().of_customer(&customer).to_vec());
            tasks.spawn(async move {
                let lookup = async {
                    let _place = lookups.acquire().await;
                    let allows = policies.allows(&name, &assigned);
                    tokio::join!(look_up(&dns, &names, &name), allows)
                };
                let (records, allows) = match timeout_at(until, lookup).await {
                    Ok((records, allows)) => (records.ok(), allows),
                    Err(_) => (None, true),
                };
                (customer, records, (!allows).then_some(name))
            });
        }
        while let Some(answered) = tasks.join_next().await {
            if let Ok((customer, records, disallowed_by)) = answered {
                let found = found.entry(customer).or_default();
                found.records.push(records);
                found.disallowed_by.extend(disallowed_by);
            }
        }
        let at_ms = wall_ms();
        let rows = found.into_iter().map(|(customer, found)| found.row(customer, at_ms));
        self.record(migration.id, &rows.collect::<Vec<_>>(), at_ms).await;
    }

    async fn record(&self, migration: u64, rows: &[SurveyRow], at_ms: u64) {
        for rows in rows.chunks(BATCH) {
            let rows = rows.to_vec();
            let command = Command::Migration(MigrationCommand::Surveyed { migration, rows });
            if let Err(error) = self.cluster.change(ACTOR, at_ms, command).await {
                tracing::debug!(%error, "cannot record a survey");
            }
        }
    }
}

fn changes(step: &MigrationStep) -> bool {
    step.before != step.after
}

fn announced(state: &State) -> Option<&Migration> {
    let newest = state.migrations().newest();
    newest.filter(|migration| matches!(migration.stage, MigrationStage::Announced { .. }))
}

/// What a domain's MX records lead to, also through aliases and addresses.
async fn look_up(dns: &Dns, names: &Names, domain: &str) -> Result<Records, LookupError> {
    let mut hosts: Vec<String> =
        dns.exchangers(domain).await?.into_iter().map(|(_, host)| host).collect();
    let found = names.classify(&hosts, &[]);
    if found.whose == Whose::Old {
        return Ok(found);
    }
    if hosts.is_empty() {
        hosts.push(domain.to_owned()); // its address is used (RFC 5321 section 5.1)
    }
    let others = hosts.iter().filter(|host| !host.is_empty() && !names.contains(host));
    let others: Vec<String> = others.take(HOSTS_MAX).cloned().collect();
    let mut addresses = Vec::new();
    for host in others {
        let (aliases, at) = dns.leads_to(&host).await?;
        hosts.extend(aliases);
        addresses.extend(at);
    }
    Ok(names.classify(&hosts, &addresses))
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;
    use std::net::Ipv4Addr;

    use hickory_proto::rr::rdata::{A, CNAME, MX};
    use hickory_proto::rr::{Name, RData};
    use mxfleet_cluster::{HostCommand, NameCommand, Request};

    use super::*;
    use crate::base::config::Limits;
    use crate::base::resolver::testing::{Zone, serve};
    use crate::fleet::tests::new_host;
    use mxfleet_cluster::{ClusterCommand, SettingCommand};

    const DAY_MS: u64 = 86_400_000;

    /// A state with mx1.relay.test and mx2.relay.test on a host each; the first is retired.
    fn state() -> State {
        let mut state = State::default();
        let mut index = 0;
        let mut must = |command: Command| {
            index += 1;
            let request = Request::new(index.into(), "test", DAY_MS, command);
            state.apply(index, &request).unwrap()
        };
        let zone = Some("relay.test".to_owned());
        must(Command::Setting(SettingCommand::Set { name: "mx.zone".to_owned(), value: zone }));
        must(Command::Cluster(ClusterCommand::Bootstrap { host: new_host(1), seed: 1 }));
        let (hash, expires_ms) = ([2; 32], DAY_MS + 1000);
        must(Command::Cluster(ClusterCommand::IssueToken {
            hash,
            name: "mx2".to_owned(),
            expires_ms,
        }));
        must(Command::Cluster(ClusterCommand::Join { token: hash, host: new_host(2) }));
        for n in 1..=2_u8 {
            let (host, name) = (format!("mx{n}"), format!("mx{n}.relay.test"));
            let addresses = vec![Ipv4Addr::new(192, 0, 2, n).into()];
            must(Command::Host(HostCommand::Set { name: host.clone(), addresses }));
            must(Command::Name(NameCommand::Add { name: name.clone(), host, from_ms: None }));
            let (host, ttl_s, addresses) = (Some(n.into()), 60, Vec::new());
            must(Command::Name(NameCommand::Observed { name, host, ttl_s, addresses }));
        }
        let (retire, introduce) = (vec!["mx1.relay.test".to_owned()], Vec::new());
        let (ends_ms, text) = (9 * DAY_MS, String::new());
        must(Command::Migration(MigrationCommand::Plan { retire, introduce, ends_ms, text }));
        state
    }

    #[tokio::test]
    async fn aliases_and_addresses_of_mx_names_are_recognized() {
        let name = |text: &str| Name::from_ascii(format!("{text}.")).unwrap();
        let mx = |host: &str| RData::MX(MX::new(10, name(host)));
        let alias = |of: &str| Zone::Has(vec![RData::CNAME(CNAME(name(of)))]);
        let at = |n: u8| Zone::Has(vec![RData::A(A(Ipv4Addr::new(192, 0, 2, n)))]);
        let zones = HashMap::from(
            [
                ("mx1.relay.test", at(1)),
                ("mx2.relay.test", at(2)),
                ("plain.test", Zone::Has(vec![mx("MX1.relay.test")])),
                ("alias.test", Zone::Has(vec![mx("mx.alias.test")])),
                ("mx.alias.test", alias("hop.alias.test")),
                ("hop.alias.test", alias("Mx1.Relay.Test")),
                ("address.test", Zone::Has(vec![mx("mx.address.test")])),
                ("mx.address.test", at(1)),
                ("bare.test", at(1)),
                ("half.test", Zone::Has(vec![mx("mx2.relay.test"), mx("mx.alias.test")])),
                ("moved.test", Zone::Has(vec![mx("mx.moved.test")])),
                ("mx.moved.test", alias("mx2.relay.test")),
                ("other.test", Zone::Has(vec![mx("mx.other.test"), mx("gone.other.test")])),
                ("mx.other.test", at(99)),
                ("null.test", Zone::Has(vec![RData::MX(MX::new(0, Name::root()))])),
                ("broken.test", Zone::Has(vec![mx("mx.broken.test")])),
                ("mx.broken.test", Zone::ServFail),
            ]
            .map(|(name, zone)| (name.to_owned(), zone)),
        );
        let (address, _) = serve(zones).await;
        let dns = Dns::new(&[address], &Limits::default());
        let state = state();
        let names = Names::new(&state, state.migrations().newest().unwrap());
        for (domain, expected) in [
            ("plain.test", Some(Whose::Old)),
            ("alias.test", Some(Whose::Old)),
            ("address.test", Some(Whose::Old)),
            ("bare.test", Some(Whose::Old)),
            ("half.test", Some(Whose::Old)),
            ("moved.test", Some(Whose::Ours)),
            ("other.test", Some(Whose::Others)),
            ("null.test", Some(Whose::Others)),
            ("nowhere.test", Some(Whose::Others)),
            ("broken.test", None),
        ] {
            let found = look_up(&dns, &names, domain).await.ok();
            assert_eq!(found.map(|records| records.whose), expected, "{domain}");
        }
    }
}
