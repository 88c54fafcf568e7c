//! Requests of other nodes.

use std::collections::HashSet;
use std::net::TcpListener;

use mxfleet_base::config::Limits;
use mxfleet_delivery::route::HostIdentity;
use mxfleet_fleet::testing::World;
use mxfleet_spool::sim_fs::SimFs;
use mxfleet_state::customers::{Customer, CustomerCommand, CustomerStatus};
use mxfleet_state::domains::{Domain, DomainCommand};
use mxfleet_state::{Command, Request};
use mxfleet_util::UnixTime;

use super::*;

/// A node whose route for `acme.test` is this one, configured as in production.
async fn prober(route: &str) -> Prober {
    let cluster = Cluster::detached();
    let customer = Customer {
        id: "acme".to_owned(),
        name: "Acme".to_owned(),
        contacts: vec!["ops@acme.test".to_owned()],
        status: CustomerStatus::Active,
    };
    let domain = Domain::new("acme.test", "acme", route.parse().unwrap());
    for (id, command) in (1..).zip([
        Command::Customer(CustomerCommand::Add(customer)),
        Command::Domain(DomainCommand::Add(domain)),
    ]) {
        cluster
            .propose(Request::new(id, "test", UnixTime::from_ms(1), command))
            .await
            .unwrap()
            .unwrap();
    }
    let limits = Arc::new(Limits::default());
    let dns = Dns::new(&["127.0.0.1:9".parse().unwrap()], &limits);
    let own = HostIdentity {
        names: HashSet::new(),
        addresses: HashSet::new(),
        listeners: Vec::new(),
        // Operators may route to this address, but visitors may not test it.
        allow_loopback: true,
        ..HostIdentity::default()
    };
    let router = Router::new(cluster.clone(), dns.clone(), own, 25, &limits).with_default_route();
    let host = OwnHost::for_tests(cluster, World::on(&SimFs::new()).spool, limits);
    Prober::new(&OwnHost { router, dns, ..host }, &Roots::unrelated(), false).unwrap()
}

fn request(tool: Tool, domain: &str) -> TestRequest {
    let domain = domain.to_owned();
    TestRequest { tool, domain, local_part: None, requester: Requester::Visitor }
}

#[tokio::test]
async fn requests_of_other_nodes_cannot_reach_private_addresses() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let prober = prober(&format!("{},10.1.2.3:25", listener.local_addr().unwrap())).await;
    for tool in [Tool::Mx, Tool::Smtp, Tool::Ping, Tool::Traceroute] {
        let report = prober.answer(request(tool, "acme.test")).await.unwrap();
        assert_eq!(report.servers.len(), 2);
        for seen in report.servers {
            assert_eq!((seen.address, seen.findings.len()), (None, 1), "{seen:?}");
            assert!(seen.findings[0].text.contains("not public"), "{seen:?}");
        }
        let stranger = prober.answer(request(tool, "elsewhere.test")).await;
        assert_eq!(stranger.unwrap_err(), "domain elsewhere.test belongs to no customer");
    }
    assert!(listener.accept().is_err(), "a private address was connected to");
}

#[tokio::test]
async fn the_number_of_tests_at_a_time_is_limited() {
    let prober = prober("10.1.2.3:25").await;
    let _all = prober.looks.acquire_many(u32::try_from(VISITOR_TESTS_MAX).unwrap()).await.unwrap();
    let refused = prober.answer(request(Tool::Ping, "acme.test")).await.unwrap_err();
    assert!(refused.contains("many tests are running"), "{refused}");
}
