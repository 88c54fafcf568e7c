//! The router with a configured domain and a local DNS server.

use std::collections::HashSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use hickory_proto::rr::rdata::{A, AAAA, CNAME, MX};
use hickory_proto::rr::{Name, RData};
use mxfleet_base::smtp::Enhanced;
use mxfleet_base::system::public_address::AllowedAddresses;
use mxfleet_base::testing::new_host;
use mxfleet_state::customers::{Customer, CustomerCommand, CustomerStatus};
use mxfleet_state::domains::{Domain, DomainCommand};
use mxfleet_state::hosts::{ClusterCommand, HostCommand};
use mxfleet_state::names::NameCommand;
use mxfleet_state::settings::SettingCommand;
use mxfleet_state::{Command, Request};
use mxfleet_util::UnixTime;
use test_servers::dns::{Zone, serve};

use super::*;

fn mx(preference: u16, host: &str) -> RData {
    RData::MX(MX::new(preference, Name::from_ascii(host).unwrap()))
}

fn a(address: &str) -> RData {
    RData::A(A(address.parse().unwrap()))
}

fn aaaa(address: &str) -> RData {
    RData::AAAA(AAAA(address.parse().unwrap()))
}

fn cname(target: &str) -> RData {
    RData::CNAME(CNAME(Name::from_ascii(target).unwrap()))
}

/// A router for one domain, with this route and these zones.
async fn router(
    route: &str,
    zones: &[(&str, Zone)],
) -> (Router, Arc<AtomicUsize>, tempfile::TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let mut state = State::default();
    let customer = Customer {
        id: "acme".into(),
        name: "Acme".into(),
        contacts: vec!["ops@acme.test".into()],
        status: CustomerStatus::Active,
    };
    let domain = Domain::new("acme.test", "acme", route.parse().unwrap());
    let commands = [
        Command::Customer(CustomerCommand::Add(customer)),
        Command::Domain(DomainCommand::Add(domain)),
    ];
    for (id, command) in (1..).zip(commands) {
        state.apply(id, &Request::new(id.into(), "test", UnixTime::from_ms(1), command)).unwrap();
    }
    let zones = zones.iter().map(|(name, zone)| ((*name).to_owned(), zone.clone())).collect();
    let limits = Limits { dns_timeout: Duration::from_millis(600), ..Limits::default() };
    let (server, asked) = serve(zones).await;
    let dns = Dns::new(&[server], &limits);
    let own = HostIdentity {
        names: HashSet::from(["mx-a.relay.test".to_owned()]),
        addresses: HashSet::from(["192.0.2.2".parse().unwrap()]),
        listeners: vec!["127.0.0.1:2525".parse().unwrap()],
        allow_loopback: false,
        allowed: AllowedAddresses { networks: vec!["10.1.0.0/16".parse().unwrap()], is_test: true },
        ..HostIdentity::default()
    };
    (Router::new(state, dns, own, 25, &limits).with_default_route(), asked, dir)
}

async fn hops(route: &str, zones: &[(&str, Zone)]) -> Result<Vec<String>, RouteFailure> {
    let (router, _, _dir) = router(route, zones).await;
    Ok(router
        .hops(&Destination::for_domain(&router.view.state(), "acme.test"))
        .await?
        .iter()
        .map(Hop::relay)
        .collect())
}

#[tokio::test]
async fn mail_goes_to_better_servers_in_order() {
    let zones = [
        (
            "acme.test",
            Zone::Has(vec![
                mx(20, "backup.acme.test."),
                mx(30, "mx-a.relay.test."),
                mx(10, "mail.acme.test."),
            ]),
        ),
        ("mail.acme.test", Zone::Has(vec![a("198.51.100.1"), aaaa("2001:db8::1")])),
        ("backup.acme.test", Zone::Has(vec![a("198.51.100.2")])),
    ];
    let expected = [
        "mail.acme.test[2001:db8::1]:25",
        "mail.acme.test[198.51.100.1]:25",
        "backup.acme.test[198.51.100.2]:25",
    ];
    assert_eq!(hops("mx", &zones).await.unwrap(), expected);
}

#[tokio::test]
async fn an_alias_of_a_server_is_followed() {
    let zones = [
        ("acme.test", Zone::Has(vec![mx(10, "mail.acme.test.")])),
        ("mail.acme.test", Zone::Has(vec![cname("real.acme.test.")])),
        ("real.acme.test", Zone::Has(vec![a("198.51.100.1")])),
    ];
    assert_eq!(hops("mx", &zones).await.unwrap(), ["mail.acme.test[198.51.100.1]:25"]);
}

#[tokio::test]
async fn an_alias_of_a_domain_is_followed() {
    let zones = [
        ("acme.test", Zone::Has(vec![cname("other.test.")])),
        ("other.test", Zone::Has(vec![mx(10, "mail.other.test.")])),
        ("mail.other.test", Zone::Has(vec![a("198.51.100.1")])),
    ];
    assert_eq!(hops("mx", &zones).await.unwrap(), ["mail.other.test[198.51.100.1]:25"]);
}

#[tokio::test]
async fn without_mx_records_mail_goes_to_the_domain_itself() {
    let zones = [("acme.test", Zone::Has(vec![a("198.51.100.9")]))];
    assert_eq!(hops("mx", &zones).await.unwrap(), ["acme.test[198.51.100.9]:25"]);
}

#[tokio::test]
async fn permanent_failures_are_distinguished() {
    let us_by_address = [
        ("acme.test", Zone::Has(vec![mx(10, "our-other-name.test.")])),
        ("our-other-name.test", Zone::Has(vec![a("192.0.2.2")])),
    ];
    let loopback = [
        ("acme.test", Zone::Has(vec![mx(10, "home.acme.test.")])),
        ("home.acme.test", Zone::Has(vec![a("127.0.0.1")])),
    ];
    let broken_host = [
        ("acme.test", Zone::Has(vec![mx(10, "mail.acme.test.")])),
        ("mail.acme.test", Zone::ServFail),
    ];
    for (zones, dsn) in [
        (&[("acme.test", Zone::Has(vec![mx(0, ".")]))][..], Enhanced(5, 1, 10)),
        (&[("acme.test", Zone::Has(vec![mx(0, "mx-a.relay.test.")]))], Enhanced::LOOP),
        (&us_by_address, Enhanced::LOOP),
        (&loopback, Enhanced::LOOP),
        (&[("acme.test", Zone::ServFail)], Enhanced(4, 4, 3)),
        (&[("acme.test", Zone::Silent)], Enhanced(4, 4, 3)),
        (&broken_host, Enhanced(4, 4, 3)),
        (&[("acme.test", Zone::Has(vec![mx(10, "gone.acme.test.")]))], Enhanced(4, 4, 4)),
        (&[], Enhanced(4, 4, 4)),
    ] {
        let failure = hops("mx", zones).await.unwrap_err();
        assert_eq!(failure.dsn(), dsn, "{failure}");
    }
}

#[tokio::test]
async fn only_operators_can_lead_mail_into_a_private_network() {
    let zones = |host: &str, addresses| {
        [("acme.test", Zone::Has(vec![mx(10, host)])), ("mail.acme.test", Zone::Has(addresses))]
    };
    let private = || vec![a("10.0.0.5"), aaaa("::ffff:10.0.0.5"), aaaa("64:ff9b::a00:5")];
    for (route, host) in
        [("mx", "mail.acme.test."), ("mx", "10.0.0.5."), ("mail.acme.test:25", "mail.acme.test.")]
    {
        let failure = hops(route, &zones(host, private())).await.unwrap_err();
        assert!(failure.for_operators().contains("delivery.allowed_networks"), "{failure}");
        assert!(!failure.to_string().contains("delivery."), "{failure}");
        assert_eq!(failure.dsn().0, 4);
    }
    let mixed = zones("mail.acme.test.", vec![a("10.0.0.5"), a("10.1.0.5")]);
    assert_eq!(hops("mx", &mixed).await.unwrap(), ["mail.acme.test[10.1.0.5]:25"]);
    assert_eq!(hops("10.0.0.5:25", &[]).await.unwrap(), ["10.0.0.5[10.0.0.5]:25"]);
}

#[tokio::test]
async fn a_fixed_route_has_an_order_and_ports() {
    let zones = [("mail.acme.test", Zone::Has(vec![a("198.51.100.1")]))];
    let route = "mail.acme.test:2526,203.0.113.5:25,[2001:db8::5]:24";
    let expected = [
        "mail.acme.test[198.51.100.1]:2526",
        "203.0.113.5[203.0.113.5]:25",
        "2001:db8::5[2001:db8::5]:24",
    ];
    assert_eq!(hops(route, &zones).await.unwrap(), expected);
}

#[tokio::test]
async fn a_fixed_route_to_the_fleet_is_a_temporary_failure() {
    let failure = hops("192.0.2.2:25", &[]).await.unwrap_err();
    assert_eq!(failure, RouteFailure::RouteLoopsBack("acme.test".to_owned()));
    assert_eq!(failure.dsn().0, 4);
    assert_eq!(hops("192.0.2.2:25,198.51.100.1:25", &[]).await.unwrap().len(), 1);
}

#[tokio::test]
async fn a_removed_domain_is_a_temporary_failure() {
    let (router, _, _dir) = router("mx", &[]).await;
    let failure = router.hops(&"gone.test".into()).await.unwrap_err();
    assert_eq!(failure.dsn(), Enhanced(4, 4, 4));
}

#[tokio::test]
async fn answers_are_cached_for_their_ttl() {
    let zones = [
        ("acme.test", Zone::Has(vec![mx(10, "mail.acme.test.")])),
        ("mail.acme.test", Zone::Has(vec![a("198.51.100.1")])),
    ];
    let (router, asked, _dir) = router("mx", &zones).await;
    for _ in 0..100 {
        router.hops(&Destination::for_domain(&router.view.state(), "acme.test")).await.unwrap();
    }
    assert_eq!(asked.load(Ordering::Relaxed), 3, "MX, AAAA and A");
}

/// A host `mx9` of the fleet at 192.0.2.9, and an MX name that points to it.
fn add_host(router: &mut Router) {
    let mut state = State::clone(&router.view.state());
    let host = new_host(9);
    let addresses = vec!["192.0.2.9".parse().unwrap()];
    let (zone, name) = ("relay.test".to_owned(), "mx-c.relay.test".to_owned());
    let commands = [
        Command::Cluster(ClusterCommand::Bootstrap { host, seed: 1 }),
        Command::Host(HostCommand::Set { name: "mx9".to_owned(), addresses }),
        Command::Setting(SettingCommand::Set { name: "mx.zone".to_owned(), value: Some(zone) }),
        Command::Name(NameCommand::Add { name, host: "mx9".to_owned(), starts_at: None }),
    ];
    for (id, command) in (100..).zip(commands) {
        state.apply(id, &Request::new(id.into(), "test", UnixTime::from_ms(1), command)).unwrap();
    }
    router.view = Arc::new(state);
}

#[tokio::test]
async fn other_hosts_of_the_fleet_are_no_better_servers() {
    let zones = [
        (
            "acme.test",
            Zone::Has(vec![
                mx(5, "mail.acme.test."),
                mx(10, "mx-c.relay.test."),
                mx(20, "worse.acme.test."),
            ]),
        ),
        ("mail.acme.test", Zone::Has(vec![a("198.51.100.1")])),
        ("mx-c.relay.test", Zone::Has(vec![a("192.0.2.9")])),
        ("worse.acme.test", Zone::Has(vec![a("198.51.100.2")])),
    ];
    let (mut router, _, _dir) = router("mx", &zones).await;
    add_host(&mut router);
    let hops =
        router.hops(&Destination::for_domain(&router.view.state(), "acme.test")).await.unwrap();
    assert_eq!(hops.iter().map(|hop| hop.name.as_str()).collect::<Vec<_>>(), ["mail.acme.test"]);
}

#[tokio::test]
async fn addresses_of_other_hosts_are_loops() {
    let zones = [
        ("acme.test", Zone::Has(vec![mx(5, "alias.acme.test.")])),
        ("alias.acme.test", Zone::Has(vec![a("192.0.2.9")])),
    ];
    for (route, failure) in [
        ("mx", RouteFailure::LoopsBack),
        ("alias.acme.test:25", RouteFailure::RouteLoopsBack("acme.test".to_owned())),
    ] {
        let (mut router, _, _dir) = router(route, &zones).await;
        add_host(&mut router);
        assert_eq!(
            router
                .hops(&Destination::for_domain(&router.view.state(), "acme.test"))
                .await
                .unwrap_err(),
            failure,
            "{route}"
        );
    }
}

#[tokio::test]
async fn only_records_that_lead_to_the_fleet_verify_a_domain() {
    use Ownership::{Assumed, Mx, Unverified};
    let named = || Zone::Has(vec![mx(10, "mail.acme.test.")]);
    for (domain, host, expected) in [
        (named(), Zone::Has(vec![a("192.0.2.2")]), Some(Mx)),
        (named(), Zone::Has(vec![a("198.51.100.1")]), Some(Unverified)),
        (named(), Zone::Has(vec![a("127.0.0.1")]), Some(Unverified)),
        (named(), Zone::Has(vec![]), Some(Unverified)),
        (named(), Zone::ServFail, None),
        (Zone::ServFail, Zone::Has(vec![]), None),
        (Zone::Has(vec![mx(0, ".")]), Zone::Has(vec![]), Some(Unverified)),
        (Zone::Has(vec![a("10.0.0.5")]), Zone::Has(vec![]), Some(Unverified)),
        (Zone::Has(vec![]), Zone::Has(vec![]), Some(Assumed)),
    ] {
        let zones = [("acme.test", domain), ("mail.acme.test", host)];
        let (router, _, _dir) = router("203.0.113.9:25", &zones).await;
        let row = router.view.state().domains().get("acme.test").unwrap().clone();
        assert_eq!(router.ownership(&row).await.ok(), expected);
        let hops = router.hops(&"generated:acme.test".into()).await.unwrap_or_default();
        let uses_route = hops.iter().any(|hop| hop.name == "203.0.113.9");
        assert_eq!(uses_route, matches!(expected, Some(Mx | Assumed)), "{expected:?}");
    }
}

#[tokio::test]
async fn a_domain_without_records_is_not_verified_if_it_could_be_somebody_elses() {
    let (router, _, _dir) = router("203.0.113.9:25", &[]).await;
    let row = router.view.state().domains().get("acme.test").unwrap().clone();
    let has_contact_of_other = Domain { customer: "other".into(), ..row.clone() };
    for row in [has_contact_of_other, Domain { name: "expired.org".into(), ..row }] {
        assert_eq!(router.ownership(&row).await, Ok(Ownership::Unverified));
    }
}

#[tokio::test]
async fn a_host_can_be_limited_to_one_version_of_ip() {
    let zones = [("mail.acme.test", Zone::Has(vec![a("192.0.2.7"), aaaa("2001:db8::7")]))];
    for (route, expected) in [
        ("mail.acme.test:25", Ok(vec!["192.0.2.7:25".parse().unwrap()])),
        ("[2001:db8::7]:25", Err(RouteFailure::OtherProtocol("2001:db8::7".into()))),
    ] {
        let (mut router, ..) = router(route, &zones).await;
        Arc::make_mut(&mut router.own).protocols = mxfleet_base::config::InetProtocols::Ipv4;
        let hops = router.hops(&Destination::for_domain(&router.view.state(), "acme.test")).await;
        assert_eq!(hops.map(|hops| Vec::from_iter(hops.iter().map(|hop| hop.address))), expected);
    }
}
