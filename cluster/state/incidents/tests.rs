//! Tests of incidents: their causes, their end, and what customers can change.

use std::time::Duration;

use mxfleet_util::AgreedTime;
use mxfleet_util::duration::{MILLISECOND, MINUTE, days};
use mxfleet_util::testing::EPOCH;

use super::*;
use crate::customers::{Customer, CustomerCommand, CustomerStatus};
use crate::domains::{Domain, DomainChange, DomainCommand};
use crate::hosts::{ClusterCommand, HostCommand, NewHost};
use crate::{Command, HostId, Request, State};

/// A fleet whose customers have one domain and one server each.
struct Fleet {
    state: State,
    index: u64,
    now: UnixTime,
}

impl Fleet {
    fn new(hosts: u8, customers: u64) -> Self {
        let mut fleet = Self { state: State::default(), index: 0, now: EPOCH + MINUTE };
        for n in 1..=hosts {
            let host = NewHost {
                name: format!("mx{n}"),
                address: format!("192.0.2.{n}:7946"),
                version: "0.1.0".to_owned(),
                key: [n; 32],
                protocol_version: mxfleet_util::CLUSTER_VERSION,
            };
            if n == 1 {
                fleet.apply(ClusterCommand::Bootstrap { host, seed: 1 });
                continue;
            }
            let (token, name) = ([n; 32], host.name.clone());
            fleet.apply(ClusterCommand::IssueToken {
                hash: token,
                name,
                expires_at: EPOCH + 2 * MINUTE,
            });
            fleet.apply(ClusterCommand::Join { token, host });
        }
        for n in 0..customers {
            let (id, name) = (format!("c{n}"), format!("c{n}.test"));
            let (contacts, status) = (Vec::new(), CustomerStatus::Active);
            let customer = Customer { id: id.clone(), name: id.clone(), contacts, status };
            fleet.apply(CustomerCommand::Add(customer));
            fleet.apply(DomainCommand::Add(Domain::new(
                &name,
                &id,
                format!("mail{n}.test:25").parse().unwrap(),
            )));
        }
        fleet
    }

    fn apply(&mut self, command: impl Into<Command>) {
        self.index += 1;
        let request = Request::new(self.index.into(), "test", self.now, command);
        self.state.apply(self.index, &request).unwrap();
    }

    fn report(&mut self, host: HostId, customers: impl Iterator<Item = u64>, finding: &Finding) {
        let report = |n| ServerReport {
            domain: format!("c{n}.test"),
            finding: finding.clone(),
            owner: Default::default(),
        };
        let reports = customers.map(report).collect();
        self.apply(IncidentCommand::Report { host, servers: 400, reports });
    }

    /// The open incidents as `domain kind cause`.
    fn open(&self) -> Vec<String> {
        let open = self.state.incidents().open(AgreedTime::new(self.now)).into_iter();
        let words =
            |i: Incident<'_>| format!("{} {} {}", i.domain, i.kind.as_str(), i.cause.as_str());
        open.map(words).collect()
    }
}

const WORKS: Finding = Finding::Works { at: UnixTime::from_secs(2 * 60) };

fn fails(kind: ProblemKind) -> Finding {
    Finding::Fails(ServerProblem {
        is_partial: false,
        kind,
        since: EPOCH + MINUTE,
        reply: "no".to_owned(),
    })
}

#[test]
fn the_hosts_that_have_the_problem_show_its_cause() {
    let mut fleet = Fleet::new(3, 9);
    fleet.report(1, 1..2, &fails(ProblemKind::Down));
    assert_eq!(fleet.open(), ["c1.test down server"], "no other host knows better");
    fleet.report(2, 1..2, &fails(ProblemKind::Down));
    fleet.report(3, 1..2, &WORKS);
    assert_eq!(fleet.open(), ["c1.test down path"]);
    let (index, before) = (fleet.state.clone(), Finding::Works { at: EPOCH + MINUTE });
    fleet.report(3, 1..2, &before);
    assert_eq!(fleet.open(), ["c1.test down server"], "it worked before the problem began");
    fleet.state = index;
    let view = fleet.state.incidents();
    let incident = view.of_domain("c1.test", AgreedTime::new(fleet.now)).unwrap();
    assert_eq!((incident.failing, incident.working), (vec!["mx1", "mx2"], vec!["mx3"]));
    fleet.report(1, 1..2, &WORKS);
    fleet.report(2, 1..2, &WORKS);
    assert!(fleet.open().is_empty() && fleet.state.incidents().domains().count() == 0);
}

#[test]
fn a_host_with_many_problems_of_its_own_is_the_cause() {
    let mut fleet = Fleet::new(3, 9);
    fleet.report(1, 0..4, &fails(ProblemKind::RejectsRelay));
    fleet.report(2, 0..3, &WORKS);
    fleet.report(2, 3..4, &fails(ProblemKind::RejectsRelay));
    let expected = ["c0", "c1", "c2"].map(|c| format!("{c}.test rejects_relay host"));
    assert_eq!(fleet.open()[..3], expected);
    assert_eq!(fleet.open()[3], "c3.test rejects_relay server", "another host has it, too");
}

#[test]
fn a_host_that_reaches_nobody_blames_no_customer() {
    let mut fleet = Fleet::new(1, 9);
    let reports = |servers, customers: std::ops::Range<u64>| {
        let report = |n| ServerReport {
            domain: format!("c{n}.test"),
            finding: fails(ProblemKind::Down),
            owner: Default::default(),
        };
        IncidentCommand::Report { host: 1, servers, reports: customers.map(report).collect() }
    };
    fleet.apply(reports(9, 0..2));
    assert_eq!(fleet.open(), ["c0.test down server", "c1.test down server"]);
    fleet.apply(reports(9, 0..8));
    assert!(fleet.open().iter().all(|incident| incident.ends_with("host")), "{:?}", fleet.open());
}

#[test]
fn reports_of_a_lost_host_expire() {
    let mut fleet = Fleet::new(2, 2);
    fleet.report(2, 0..1, &fails(ProblemKind::Slow));
    fleet.now += REPORT_LIFETIME;
    assert!(fleet.open().is_empty());
    fleet.apply(Command::Tick);
    assert!(fleet.state.incidents.domains.is_empty());
}

#[test]
fn a_customer_is_notified_once_an_hour_and_four_times_a_day() {
    let mut fleet = Fleet::new(1, 1);
    let mut sent = 0;
    for minute in 0..24 * 60 {
        fleet.now = EPOCH + (minute + 1) * MINUTE;
        if fleet.state.incidents().notifications("c0").may_notify(fleet.now) {
            assert!(sent > 0 || minute == 0);
            sent += 1;
            let (customer, started) =
                ("c0".to_owned(), vec![("c0.test".to_owned(), IncidentNotice::AllMail)]);
            fleet.apply(IncidentCommand::Notified { customer, started, ended: Vec::new() });
            assert!(
                !fleet.state.incidents().notifications("c0").may_notify(fleet.now + 59 * MINUTE)
            );
        }
    }
    assert_eq!(sent, 4);
    assert_eq!(fleet.state.incidents().notified_customers().count(), 1);
    let (customer, ended) = ("c0".to_owned(), vec!["c0.test".to_owned()]);
    fleet.apply(IncidentCommand::Notified { customer, started: Vec::new(), ended });
    assert_eq!(fleet.state.incidents().notified_customers().count(), 0);
}

#[test]
fn maintenance_hides_the_incident_until_it_ends() {
    let mut fleet = Fleet::new(1, 1);
    fleet.report(1, 0..1, &fails(ProblemKind::Down));
    let window = MaintenanceWindow { starts_at: EPOCH + 2 * MINUTE, ends_at: EPOCH + 3 * MINUTE };
    let domains = vec!["c0.test".to_owned()];
    let window = Some(window);
    fleet.apply(IncidentCommand::SetMaintenance { domains, window });
    let open = [1, 2, 3].map(|minute| {
        fleet.now = EPOCH + minute * MINUTE;
        fleet.open().len()
    });
    assert_eq!(open, [1, 0, 1]);
    fleet.apply(Command::Tick);
    assert_eq!(fleet.state.incidents().maintenance("c0.test"), None);
}

#[test]
fn a_queue_lifetime_can_only_be_extended() {
    let mut fleet = Fleet::new(1, 1);
    let days = |fleet: &Fleet| {
        fleet.state.incidents().queue_lifetime(fleet.state.domains().get("c0.test")).as_secs()
            / 86_400
    };
    for (own, expected) in [(2, 5), (14, 14)] {
        let change = DomainChange::option("queue_lifetime", &format!("{own}d"));
        fleet.apply(DomainCommand::Set { name: "c0.test".to_owned(), change });
        assert_eq!(days(&fleet), expected);
    }
    fleet.report(1, 0..1, &fails(ProblemKind::Down));
    let copy = fleet.state.restored();
    assert_eq!(
        copy.incidents().open(AgreedTime::new(fleet.now)),
        fleet.state.incidents().open(AgreedTime::new(fleet.now))
    );
    assert_eq!(
        copy.incidents().queue_lifetime(copy.domains().get("c0.test")),
        Duration::from_hours(14 * 24)
    );
}

impl Fleet {
    /// The outages of `c0.test`: first minute, last minute, and messages.
    fn outages(&self) -> Vec<(u64, Option<u64>, u64)> {
        let row = |o: &Outage| {
            (o.began_at.periods(MINUTE), o.ended_at.map(|at| at.periods(MINUTE)), o.messages())
        };
        self.state.outages().of_domain("c0.test").map(row).collect()
    }

    fn waited(&mut self, accepted_by: HostId, messages: u64) {
        let domain = "c0.test".to_owned();
        let counts = vec![WaitedMail { domain, began_at: EPOCH + MINUTE, accepted_by, messages }];
        self.apply(IncidentCommand::Waited { counts });
    }
}

#[test]
fn an_outage_outlasts_its_incident_for_90_days_and_counts_transferred_mail_once() {
    let mut fleet = Fleet::new(2, 1);
    fleet.report(1, 0..1, &fails(ProblemKind::Down));
    // The third count is that of the host to which the first has transferred a part of its mail.
    [(1, 5), (2, 3), (1, 4)].into_iter().for_each(|(host, messages)| fleet.waited(host, messages));
    assert_eq!(fleet.outages(), [(1, None, 8)]);
    fleet.now = EPOCH + 7 * MINUTE;
    fleet.report(1, 0..1, &WORKS);
    fleet.waited(2, 4);
    fleet.state = fleet.state.restored();
    fleet.now += days(OUTAGE_RETENTION_DAYS);
    fleet.apply(Command::Tick);
    assert_eq!(fleet.outages(), [(1, Some(7), 9)]);
    fleet.now += MILLISECOND;
    fleet.apply(Command::Tick);
    assert!(fleet.state.is_table_empty("outages"));
}

#[test]
fn a_server_that_flaps_pushes_out_only_its_own_outages() {
    let mut fleet = Fleet::new(1, 2);
    for customer in std::iter::once(0).chain([1; 100]) {
        fleet.report(1, customer..=customer, &fails(ProblemKind::Down));
        fleet.now += MINUTE;
        fleet.report(1, customer..=customer, &WORKS);
    }
    assert_eq!(fleet.outages(), [(1, Some(2), 0)]);
    assert_eq!(fleet.state.outages().of_domain("c1.test").count(), 30);
}

#[test]
fn a_fault_of_our_own_host_is_no_outage_of_a_customer() {
    let mut fleet = Fleet::new(2, 4);
    fleet.report(1, 0..4, &fails(ProblemKind::Down));
    assert_eq!(fleet.outages().len(), 1, "no other host knows better yet");
    fleet.report(2, 0..4, &WORKS);
    assert_eq!(fleet.outages(), []);
    fleet.report(1, 1..4, &WORKS);
    assert_eq!((fleet.open().len(), fleet.outages()), (1, Vec::new()), "the last to recover");
    fleet.report(1, 0..1, &WORKS);
    assert!(fleet.state.is_table_empty("outages"));
}

#[test]
fn a_late_report_of_an_outage_begins_no_second_one() {
    let mut fleet = Fleet::new(2, 1);
    fleet.report(1, 0..1, &fails(ProblemKind::Down));
    fleet.now = EPOCH + 7 * MINUTE;
    fleet.report(1, 0..1, &WORKS);
    fleet.report(2, 0..1, &fails(ProblemKind::Down));
    assert_eq!(fleet.outages(), [(1, Some(7), 0)]);
    fleet.now = EPOCH + 9 * MINUTE;
    fleet.apply(Command::Tick);
    assert_eq!(fleet.outages(), [(9, None, 0), (1, Some(7), 0)], "unless the problem stays");
}

#[test]
fn an_outage_ends_when_the_last_host_that_reports_it_is_retired() {
    let mut fleet = Fleet::new(2, 1);
    fleet.report(2, 0..1, &fails(ProblemKind::Down));
    fleet.now = EPOCH + 2 * MINUTE;
    fleet.apply(HostCommand::Retire { name: "mx2".to_owned(), force: true, moves: Vec::new() });
    assert_eq!(fleet.outages(), [(1, Some(2), 0)]);
}

#[test]
fn maintenance_interrupts_an_outage() {
    let mut fleet = Fleet::new(1, 1);
    fleet.report(1, 0..1, &fails(ProblemKind::Down));
    fleet.now = EPOCH + 2 * MINUTE;
    let window = MaintenanceWindow { starts_at: EPOCH + 2 * MINUTE, ends_at: EPOCH + 9 * MINUTE };
    let window = Some(window);
    fleet.apply(IncidentCommand::SetMaintenance { domains: vec!["c0.test".to_owned()], window });
    fleet.now = EPOCH + 9 * MINUTE;
    fleet.apply(Command::Tick);
    assert_eq!(fleet.outages(), [(1, Some(2), 0)], "an old report shows nothing about now");
    fleet.report(1, 0..1, &fails(ProblemKind::Down));
    assert_eq!(fleet.outages(), [(9, None, 0), (1, Some(2), 0)]);
}

#[test]
fn a_later_customer_of_a_domain_sees_no_earlier_outage() {
    let mut fleet = Fleet::new(1, 2);
    fleet.report(1, 0..1, &fails(ProblemKind::Down));
    fleet.waited(1, 5);
    fleet.now = EPOCH + 5 * MINUTE;
    let name = "c0.test".to_owned();
    let change = DomainChange { customer: Some("c1".to_owned()), ..DomainChange::default() };
    fleet.apply(DomainCommand::Set { name: name.clone(), change });
    assert_eq!(fleet.outages(), []);
    fleet.apply(Command::Tick);
    assert_eq!(fleet.outages(), [], "the reports about the earlier owner are gone, too");
    fleet.report(1, 0..1, &fails(ProblemKind::Down));
    assert_eq!(fleet.outages(), [(5, None, 0)], "it begins with the period of ownership");
    fleet.apply(DomainCommand::Remove { name });
    assert!(fleet.state.is_table_empty("outages"));
}

#[test]
fn mail_takes_a_detour_only_where_it_may_help() {
    let mut fleet = Fleet::new(3, 1);
    fleet.apply(crate::settings::SettingCommand::Set {
        name: "delivery.address_notice".to_owned(),
        value: Some("0s".to_owned()),
    });
    let (since, at) = (fleet.now, fleet.now + MILLISECOND);
    let fails = |kind| {
        Finding::Fails(ServerProblem { is_partial: false, kind, since, reply: "no".to_owned() })
    };
    let mut after = |host, finding: Finding| {
        fleet.report(host, 0..1, &finding);
        let detour = fleet.state.incidents().detours(3, AgreedTime::new(fleet.now)).pop();
        detour.map(|detour| (detour.proven, detour.untried))
    };
    assert_eq!(after(3, fails(ProblemKind::Slow)), None);
    assert_eq!(after(3, fails(ProblemKind::RejectsRelay)), Some((vec![], vec![1, 2])));
    assert_eq!(after(3, fails(ProblemKind::Down)), Some((vec![], vec![])));
    assert_eq!(after(1, Finding::Works { at: since }), Some((vec![], vec![])), "that was before");
    assert_eq!(after(2, Finding::Greets { at }), Some((vec![], vec![2])));
    assert_eq!(after(1, Finding::Works { at }), Some((vec![1], vec![2])));
    assert_eq!(after(1, fails(ProblemKind::Down)), Some((vec![], vec![2])));
    assert_eq!(after(1, fails(ProblemKind::Slow)), Some((vec![], vec![1, 2])));
    assert_eq!(after(3, Finding::Works { at }), None);
}

#[test]
fn only_addresses_that_are_new_to_customers_are_announced() {
    let mut fleet = Fleet::new(2, 1);
    let mut after = |id, addresses: &[&str]| {
        let addresses = addresses.iter().map(|address| address.parse().unwrap()).collect();
        fleet.apply(HostCommand::ReportOutbound { id, hostname: "mx.test".to_owned(), addresses });
        let open = fleet.state.hosts().announcement().cloned()?;
        fleet.apply(HostCommand::Announced { at: open.at, until: None });
        Some(open.addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "))
    };
    assert_eq!(after(1, &["198.51.100.1"]), None, "it has had that from the start");
    assert_eq!(after(1, &["198.51.100.1", "198.51.100.9"]).as_deref(), Some("198.51.100.9"));
    assert_eq!(after(1, &["198.51.100.9"]), None);
    assert_eq!(after(1, &["198.51.100.1"]), None, "customers know it");
}
