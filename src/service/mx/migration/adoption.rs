//! Summarizes the MX records of a customer's domains. This module does no I/O.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use mxfleet_state::domains::Domain;
use mxfleet_state::migrations::Survey;
use mxfleet_state::names::{DomainMx, MxStatus, USED_NAMES_MAX, UsedNames};
use mxfleet_util::UnixTime;

use crate::mx::advice::{Adviser, Exchanger, Lookup};

/// The domains of a customer with their MX records, in order of name.
pub(super) type Lookups = [(String, Lookup)];

fn exchangers(lookups: &Lookups) -> impl Iterator<Item = &Exchanger> {
    lookups.iter().flat_map(|(_, lookup)| lookup.iter().flatten())
}

/// Returns whether the MX lookup of a domain failed, or the address lookup for one of its records.
fn has_failed(adviser: &Adviser<'_>, lookup: &Lookup) -> bool {
    lookup.as_ref().map_or(true, |found| found.iter().any(|found| adviser.is_unknown(found)))
}

/// Returns whether it is unknown where a domain's mail goes. That includes a wildcard without MX
/// records, whose subdomains may have their own.
fn is_incomplete(adviser: &Adviser<'_>, lookup: &Lookup) -> bool {
    has_failed(adviser, lookup) || lookup.as_ref().is_ok_and(Vec::is_empty)
}

/// Returns our MX names that occur in the records of a customer's domains. The name that most
/// domains prefer comes first.
pub(super) fn used_names(adviser: &Adviser<'_>, customer: &str, lookups: &Lookups) -> UsedNames {
    // A name is ranked by how many domains prefer it, and then by its best position in any domain.
    let mut ranks: BTreeMap<&String, (Reverse<usize>, usize)> = BTreeMap::new();
    for (_, lookup) in lookups {
        let names = lookup.iter().flatten().filter_map(|found| adviser.mx_name_of(found));
        for (place, name) in names.enumerate() {
            let (Reverse(preferred), best) = ranks.entry(name).or_insert((Reverse(0), place));
            *preferred += usize::from(place == 0);
            *best = place.min(*best);
        }
    }
    let mut names: Vec<_> = ranks.into_iter().map(|(name, rank)| (rank, name.clone())).collect();
    names.sort_unstable();
    UsedNames {
        customer: customer.to_owned(),
        names: names.into_iter().take(USED_NAMES_MAX).map(|(_, name)| name).collect(),
        is_incomplete: lookups.iter().any(|(_, lookup)| has_failed(adviser, lookup)),
    }
}

/// Returns the survey result for one domain. `row` is `None` for the service's own domains.
pub(super) fn domain_result(
    adviser: &Adviser<'_>,
    row: Option<&Domain>,
    lookup: &Lookup,
    now: UnixTime,
) -> DomainMx {
    let status = row.map_or_else(
        || adviser.routing_status(lookup),
        |row| adviser.advise_at(row, lookup, now).status,
    );
    let found = lookup.iter().flatten().filter(|_| row.is_none() || status <= MxStatus::Wrong);
    let names = found.filter_map(|found| adviser.mx_name_of(found)).take(USED_NAMES_MAX);
    DomainMx { status, names: names.cloned().collect() }
}

/// Returns whether a customer has followed a migration. One domain with a retired name means that
/// it has not; failing that, a domain without an answer makes the result unknown.
pub(super) fn summarize(adviser: &Adviser<'_>, lookups: &Lookups, at: UnixTime) -> Survey {
    match () {
        () if exchangers(lookups).any(|found| adviser.is_retired(found)) => Survey::Old { at },
        () if lookups.iter().any(|(_, lookup)| is_incomplete(adviser, lookup)) => Survey::Unknown,
        () if exchangers(lookups).any(|found| adviser.is_ours(found)) => Survey::Moved { at },
        () => Survey::Elsewhere { at },
    }
}

/// Returns the `new` MX names that occur in the records of at least one domain.
pub(super) fn adopted_names(
    adviser: &Adviser<'_>,
    lookups: &Lookups,
    new: &[String],
) -> Vec<String> {
    let names: BTreeSet<&String> =
        exchangers(lookups).filter_map(|found| adviser.mx_name_of(found)).collect();
    new.iter().filter(|name| names.contains(name)).cloned().collect()
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;
    use std::net::Ipv4Addr;

    use hickory_proto::rr::rdata::{A, CNAME, MX};
    use hickory_proto::rr::{Name, RData};
    use mxfleet_base::config::Limits;
    use mxfleet_base::resolver::Dns;
    use mxfleet_base::testing::new_host;
    use mxfleet_cluster::Cluster;
    use mxfleet_delivery::route::{HostIdentity, Router};
    use mxfleet_state::hosts::{ClusterCommand, HostCommand};
    use mxfleet_state::migrations::MigrationCommand;
    use mxfleet_state::names::NameCommand;
    use mxfleet_state::settings::SettingCommand;
    use mxfleet_state::{Command, Request, State};
    use mxfleet_util::duration::{DAY, SECOND};
    use test_servers::dns::{Zone, serve};

    use super::*;
    use crate::mx::advice::look_up;

    /// A state with mx1.relay.test and mx2.relay.test on a host each; the first is retired.
    fn state() -> State {
        let mut state = State::default();
        let mut index = 0;
        let mut must = |command: Command| {
            index += 1;
            let request = Request::new(index.into(), "test", UnixTime::EPOCH + DAY, command);
            state.apply(index, &request).unwrap()
        };
        let zone = Some("relay.test".to_owned());
        must(Command::Setting(SettingCommand::Set { name: "mx.zone".to_owned(), value: zone }));
        must(Command::Cluster(ClusterCommand::Bootstrap { host: new_host(1), seed: 1 }));
        let (hash, expires_at) = ([2; 32], UnixTime::EPOCH + DAY + SECOND);
        must(Command::Cluster(ClusterCommand::IssueToken {
            hash,
            name: "mx2".to_owned(),
            expires_at,
        }));
        must(Command::Cluster(ClusterCommand::Join { token: hash, host: new_host(2) }));
        for n in 1..=2_u8 {
            let (host, name) = (format!("mx{n}"), format!("mx{n}.relay.test"));
            let addresses = vec![Ipv4Addr::new(192, 0, 2, n).into()];
            must(Command::Host(HostCommand::Set { name: host.clone(), addresses }));
            must(Command::Name(NameCommand::Add { name: name.clone(), host, starts_at: None }));
            let (host, ttl_s, addresses) = (Some(n.into()), 60, Vec::new());
            must(Command::Name(NameCommand::Observed { name, host, ttl_s, addresses }));
        }
        let (retire, introduce) = (vec!["mx1.relay.test".to_owned()], Vec::new());
        let (ends_at, text) = (UnixTime::EPOCH + 9 * DAY, String::new());
        must(Command::Migration(MigrationCommand::Plan { retire, introduce, ends_at, text }));
        state
    }

    async fn resolvers() -> (Dns, Router) {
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
                (
                    "backup.test",
                    Zone::Has(vec![RData::MX(MX::new(1, name("gone.test"))), mx("mx2.relay.test")]),
                ),
                ("gone.test", Zone::Has(vec![mx("gone.other.test")])),
                ("null.test", Zone::Has(vec![RData::MX(MX::new(0, Name::root()))])),
                ("broken.test", Zone::Has(vec![mx("mx.broken.test")])),
                ("mx.broken.test", Zone::ServFail),
            ]
            .map(|(name, zone)| (name.to_owned(), zone)),
        );
        let (address, _) = serve(zones).await;
        let dns = Dns::new(&[address], &Limits::default());
        let own = HostIdentity::default();
        let router = Router::new(Cluster::detached(), dns.clone(), own, 25, &Limits::default());
        (dns, router)
    }

    #[tokio::test]
    async fn aliases_and_addresses_of_mx_names_are_recognized() {
        let (state, (dns, router)) = (state(), resolvers().await);
        let (adviser, at) = (Adviser::for_planning(&state), UnixTime::from_ms(1));
        for (domain, expected) in [
            ("plain.test", Survey::Old { at }),
            ("alias.test", Survey::Old { at }),
            ("address.test", Survey::Old { at }),
            ("bare.test", Survey::Old { at }),
            ("half.test", Survey::Old { at }),
            ("moved.test", Survey::Moved { at }),
            ("other.test", Survey::Elsewhere { at }),
            ("null.test", Survey::Elsewhere { at }),
            ("nowhere.test", Survey::Elsewhere { at }),
            ("broken.test", Survey::Unknown),
            ("*.nowhere.test", Survey::Unknown),
        ] {
            let found = [(domain.to_owned(), look_up(&dns, &router, &state, domain).await)];
            assert_eq!(summarize(&adviser, &found, at), expected, "{domain}");
        }
    }

    #[tokio::test]
    async fn the_status_of_a_domain_follows_its_records() {
        let (state, (dns, router)) = (state(), resolvers().await);
        let adviser = Adviser::for_customers(&state);
        for (domain, expected) in [
            ("alias.test", MxStatus::Correct),
            ("other.test", MxStatus::Elsewhere),
            ("gone.test", MxStatus::Dead),
            ("null.test", MxStatus::Dead),
            ("nowhere.test", MxStatus::Dead),
            ("broken.test", MxStatus::Unknown),
            ("mx.broken.test", MxStatus::Unknown),
        ] {
            let row = Domain::new(domain, "nameless", "192.0.2.9:25".parse().unwrap());
            let advice = adviser.advise(&row, &look_up(&dns, &router, &state, domain).await);
            assert_eq!(advice.status, expected, "{domain}");
            let changes = advice.wanted.is_ok_and(|wanted| wanted != advice.now);
            assert!(!changes, "{domain} must change nothing while its customer has no names");
        }
        let row = Domain::new("backup.test", "nameless", "mx".parse().unwrap());
        let advice = adviser.advise(&row, &look_up(&dns, &router, &state, &row.name).await);
        assert_eq!(advice.status, MxStatus::Wrong, "its own server has no address");
    }
}
