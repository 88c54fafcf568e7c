//! Lookup results and the resulting plans.

use mxfleet_base::resolver::LookupError;
use mxfleet_state::State;

use super::*;
use crate::route::HostIdentity;

const BOUNDS: PlanBounds = PlanBounds { targets_max: 10, addresses_per_host_max: 4 };

fn records(list: &[(u16, &str)]) -> Vec<(u16, String)> {
    list.iter().map(|(preference, host)| (*preference, (*host).to_owned())).collect()
}

fn own() -> HostIdentity {
    HostIdentity {
        names: HashSet::from(["mx-a.relay.test".to_owned(), "mx-b.relay.test".to_owned()]),
        addresses: HashSet::from(["192.0.2.2".parse().unwrap()]),
        listeners: vec!["0.0.0.0:25".parse().unwrap()],
        allow_loopback: false,
        ..HostIdentity::default()
    }
}

fn is_ours(located: &Located) -> bool {
    is_us(located, FleetIdentity { own: &own(), fleet: &State::default() })
}

/// The remaining hosts for `acme.test` after the comparison by name.
fn hosts(list: &[(u16, &str)]) -> Result<Vec<String>, RouteFailure> {
    let own = own();
    let found = exchangers("acme.test", records(list), 25)?;
    let mut left = better_than_us(found, |e| e.preference, |e| own.is_named(&e.host))?;
    sort(&mut left, 1);
    Ok(left.into_iter().map(|exchanger| exchanger.host).collect())
}

#[test]
fn only_better_servers_than_ours_remain() {
    for (list, left) in [
        (&[(10, "mail.acme.test."), (20, "mx-a.relay.test.")][..], Ok(&["mail.acme.test"][..])),
        (&[(10, "mail.acme.test."), (10, "mx-a.relay.test.")], Err(RouteFailure::LoopsBack)),
        (&[(10, "mx-a.relay.test."), (20, "mail.acme.test.")], Err(RouteFailure::LoopsBack)),
        (
            &[(10, "a.test."), (20, "mx-b.relay.test."), (20, "b.test."), (30, "mx-a.relay.test.")],
            Ok(&["a.test"]),
        ),
        (&[(10, "MX-A.Relay.Test."), (5, "Mail.Acme.Test.")], Ok(&["mail.acme.test"])),
        (&[(30, "c.test."), (10, "a.test."), (20, "b.test.")], Ok(&["a.test", "b.test", "c.test"])),
        (&[], Ok(&["acme.test"])),
        (&[(0, ".")], Err(RouteFailure::NullMx)),
        (&[(0, "."), (10, "mail.acme.test.")], Ok(&["mail.acme.test"])),
    ] {
        let left = left.map(|hosts| hosts.iter().map(|h| (*h).to_owned()).collect::<Vec<_>>());
        assert_eq!(hosts(list), left, "{list:?}");
    }
}

#[test]
fn equal_preferences_are_shuffled() {
    let found = exchangers(
        "acme.test",
        records(&[(10, "a.test"), (10, "b.test"), (10, "c.test"), (20, "d.test")]),
        25,
    )
    .unwrap();
    let mut first = HashSet::new();
    for entropy in 0..100 {
        let mut shuffled = found.clone();
        sort(&mut shuffled, entropy);
        first.insert(shuffled[0].host.clone());
        assert_eq!(shuffled[3].host, "d.test");
    }
    assert_eq!(first.len(), 3);
}

fn located(preference: u16, host: &str, addresses: &[&str]) -> Located {
    let exchanger = Exchanger { preference, host: host.to_owned(), port: 25 };
    let addresses = Ok(addresses.iter().map(|ip| ip.parse().unwrap()).collect());
    Located { exchanger, addresses }
}

fn failed(host: &str) -> Located {
    let (name, why) = (host.to_owned(), "SERVFAIL".to_owned());
    let error = LookupError { name, why, is_silence: false, is_slow_name: false };
    Located { addresses: Err(error.into()), ..located(10, host, &[]) }
}

fn plan(list: Vec<Located>) -> Result<Vec<Target>, RouteFailure> {
    targets(list, FleetIdentity { own: &own(), fleet: &State::default() }, BOUNDS, 1)
}

fn addresses(list: Vec<Located>) -> Result<Vec<String>, RouteFailure> {
    Ok(plan(list)?.into_iter().map(|target| target.address.ip().to_string()).collect())
}

#[test]
fn our_own_records_are_recognized_by_address() {
    let list = vec![
        located(10, "good.test", &["198.51.100.1"]),
        located(20, "other-name-of-ours.test", &["192.0.2.2"]),
        located(30, "worse.test", &["198.51.100.3"]),
    ];
    let left = better_than_us(list, |l| l.exchanger.preference, is_ours).unwrap();
    assert_eq!(addresses(left).unwrap(), ["198.51.100.1"]);
    let loopback = vec![located(10, "localhost.acme.test", &["127.0.0.1"])];
    let left = better_than_us(loopback, |l| l.exchanger.preference, is_ours);
    assert_eq!(left.unwrap_err(), RouteFailure::LoopsBack);
}

#[test]
fn ipv6_and_ipv4_are_tried_in_turn() {
    let list = vec![located(
        10,
        "a.test",
        &["198.51.100.1", "198.51.100.2", "198.51.100.3", "2001:db8::1", "2001:db8::1"],
    )];
    let order = addresses(list).unwrap();
    assert_eq!(order, ["2001:db8::1", "198.51.100.1", "198.51.100.2", "198.51.100.3"]);
}

#[test]
fn a_host_without_addresses_does_not_stop_the_others() {
    let list = vec![failed("a.test"), located(20, "b.test", &["198.51.100.2"])];
    assert_eq!(addresses(list).unwrap(), ["198.51.100.2"]);
}

#[test]
fn without_an_address_the_error_names_the_reason() {
    let dns = addresses(vec![located(10, "a.test", &[]), failed("b.test")]).unwrap_err();
    assert_eq!(dns, RouteFailure::NoAddress("a.test".to_owned()));
    let multicast = addresses(vec![located(10, "a.test", &["224.0.0.1"])]).unwrap_err();
    assert_eq!(multicast, RouteFailure::NoAddress("a.test".to_owned()));
    let us = addresses(vec![failed("a.test"), located(20, "b.test", &["192.0.2.2"])]).unwrap_err();
    assert_eq!(us, RouteFailure::LoopsBack);
}

#[test]
fn the_plan_has_a_maximum_size() {
    let many: Vec<String> = (1..=200).map(|n| format!("198.51.100.{n}")).collect();
    let many: Vec<&str> = many.iter().map(String::as_str).collect();
    let list = (0..20).map(|n| located(n, &format!("h{n}.test"), &many)).collect();
    assert_eq!(plan(list).unwrap().len(), 10);
    assert_eq!(plan(vec![located(1, "a.test", &many)]).unwrap().len(), 4);
}

#[test]
fn each_address_of_a_host_is_tried_in_some_attempt() {
    let six: Vec<String> = (1..=6).map(|n| format!("198.51.100.{n}")).collect();
    let host = located(10, "a.test", &six.iter().map(String::as_str).collect::<Vec<_>>());
    let us = FleetIdentity { own: &own(), fleet: &State::default() };
    let plans = (0..20).flat_map(|entropy| targets(vec![host.clone()], us, BOUNDS, entropy));
    let tried: HashSet<SocketAddr> = plans.flatten().map(|target| target.address).collect();
    assert_eq!(tried.len(), six.len());
}

#[test]
fn hosts_with_many_addresses_do_not_displace_the_last_one() {
    let host = |number: u16| {
        let four: Vec<String> = (1..=4).map(|n| format!("198.51.100.{number}{n}")).collect();
        let four: Vec<&str> = four.iter().map(String::as_str).collect();
        located(number, &format!("h{number}.test"), &four)
    };
    let planned = plan((1..=4).map(host).collect()).unwrap();
    let hosts: String = planned.iter().map(|target| &target.host[1..2]).collect();
    assert_eq!(hosts, "1111222234");
}

#[test]
fn a_host_without_ipv6_skips_such_addresses() {
    let both = located(10, "a.test", &["2001:db8::1", "198.51.100.1"]);
    let only_v6 = located(20, "b.test", &["2001:db8::2"]);
    let without = |list| addresses(filter_routable(list, |address| address.is_ipv4())).unwrap();
    assert_eq!(without(vec![both, only_v6.clone()]), ["198.51.100.1"]);
    assert_eq!(without(vec![only_v6]), ["2001:db8::2"], "there is no other one");
}
