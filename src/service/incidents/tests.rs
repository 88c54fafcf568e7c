//! An hour of 500 customers' servers and three hosts, with the usual noise: unknown recipients,
//! greylisting, rejected content, full mailboxes and short outages.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use mxfleet_base::smtp::{Address, Enhanced, Failure, Reply, Stage};
use mxfleet_base::testing::new_host;
use mxfleet_delivery::health::{Observation, ServerHealth, Standing, Symptom};
use mxfleet_delivery::verdict::{FailureContext, Verdict, judge};
use mxfleet_spool::EntryId;
use mxfleet_state::customers::{Customer, CustomerCommand, CustomerStatus};
use mxfleet_state::domains::{Domain, DomainChange, DomainCommand, Period};
use mxfleet_state::hosts::{ClusterCommand, HostCommand, NewHost};
use mxfleet_state::incidents::{
    Finding, IncidentCommand, IncidentNotice, ProblemKind, ServerProblem, ServerReport,
};
use mxfleet_state::{Command, HostId, Request, State};
use mxfleet_util::duration::{MINUTE, SECOND};
use mxfleet_util::{AgreedTime, CLUSTER_VERSION, UnixTime};

use super::aftermath::Aftermath;
use super::due::{
    EndedIncidents, ends_to_notify, first_notice, incidents_to_notify, incidents_to_remind,
};
use super::report::due_reports;
use super::{contacts, notification};
use crate::customers::mail::Templates;

const CUSTOMERS: u64 = 500;
const HOSTS: usize = 3;
const START: UnixTime = UnixTime::from_secs(100 * 60);
const AFTER: Duration = Duration::from_mins(1);

const DOWN: u64 = 17;
const REJECTING: u64 = 400;

/// The fleet with a customer `cN` for each domain `cN.test`, and what its hosts saw.
struct World {
    state: State,
    index: u64,
    now: UnixTime,
    hosts: [ServerHealth; HOSTS],
    /// Since when a host cannot reach a server or is rejected by it.
    problems: Vec<HashMap<u64, ServerProblem>>,
    rng: u64,
}

impl World {
    fn new() -> Self {
        let protocol_version = CLUSTER_VERSION;
        let new_host = |n| NewHost { protocol_version, ..new_host(n) };
        let hosts = Default::default();
        let problems = vec![HashMap::new(); HOSTS];
        let (state, now) = (State::default(), START);
        let mut world = Self { state, index: 0, now, hosts, problems, rng: 1 };
        world.apply(ClusterCommand::Bootstrap { host: new_host(1), seed: 1 });
        for n in 2..=HOSTS {
            let host = new_host(u8::try_from(n).unwrap());
            let (hash, name, expires_at) = (host.key, host.name.clone(), START + MINUTE);
            world.apply(ClusterCommand::IssueToken { hash, name, expires_at });
            world.apply(ClusterCommand::Join { token: hash, host });
        }
        let (name, addresses) = ("mx1".to_owned(), vec!["192.0.2.1".parse().unwrap()]);
        world.apply(HostCommand::Set { name, addresses });
        for n in 0..CUSTOMERS {
            let (id, contacts) = (format!("c{n}"), vec![format!("it@it{n}.example")]);
            let status = CustomerStatus::Active;
            world.apply(CustomerCommand::Add(Customer {
                id: id.clone(),
                name: id.clone(),
                contacts,
                status,
            }));
            world.apply(DomainCommand::Add(Domain::new(
                &format!("c{n}.test"),
                &id,
                format!("mail{n}.test:25").parse().unwrap(),
            )));
        }
        world
    }

    fn apply(&mut self, command: impl Into<Command>) {
        self.index += 1;
        let request = Request::new(self.index.into(), "test", self.now, command);
        self.state.apply(self.index, &request).unwrap();
    }

    fn roll(&mut self, sides: u64) -> u64 {
        self.rng = self.rng.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.rng >> 33) % sides
    }

    /// One message for one customer at one host: most recipients do not exist.
    fn deliver(&mut self, host: usize, customer: u64) {
        let reply = match self.roll(100) {
            0..85 => "550 5.1.1 User unknown",
            85..88 => "450 4.2.0 Greylisted for 300 seconds",
            88 => "550 5.7.1 Message content rejected as spam",
            89 => "452 4.2.2 Mailbox full",
            _ => "250 2.0.0 Ok",
        };
        let recipient = Address::parse(&format!("u{}@x.test", self.roll(20)), false).unwrap();
        let is_unknown = reply.contains("unknown");
        let (code, text) = (reply[..3].parse().unwrap(), &reply[4..]);
        let (enhanced, text) = Enhanced::parse_prefix(text).unwrap();
        let reply = Reply { code, enhanced: Some(enhanced), lines: vec![text.to_owned()] };
        let verdict = match code {
            250 => Verdict::Delivered { reply },
            _ => judge(Failure::from_reply(Stage::Rcpt, reply), &FailureContext::NONE),
        };
        let took = Duration::from_millis(50 + self.roll(3000));
        let seen = Observation {
            sender: Some("partner.test"),
            key: (EntryId::new(self.rng >> 16, 1).unwrap(), 0),
            // As in the worker, an unknown user counts only if it is known to exist.
            symptom: Symptom::of(&verdict, Duration::ZERO).filter(|_| !is_unknown),
            standing: Standing::Proven,
            mailboxes: 3,
            reported: None,
            recipient: &recipient,
            is_known: !is_unknown,
            verdict: &verdict,
            age: Duration::ZERO,
            bytes: 4000,
            took,
        };
        self.hosts[host].observe(&self.domain(customer), &seen, self.now);
    }

    fn domain(&self, customer: u64) -> Period {
        self.state.domains().period(&format!("c{customer}.test")).unwrap()
    }

    /// Ten seconds with a message each for a twentieth of the customers at each host.
    fn step(&mut self, failing: &[(u64, ProblemKind, &str)]) {
        self.now += 10 * SECOND;
        for host in 0..HOSTS {
            for _ in 0..CUSTOMERS / 20 {
                let customer = self.roll(CUSTOMERS);
                let now = self.now;
                if let Some((_, kind, reply)) = failing.iter().find(|(n, ..)| *n == customer) {
                    let (kind, reply) = (*kind, (*reply).to_owned());
                    let new = ServerProblem { is_partial: false, kind, since: now, reply };
                    self.problems[host].entry(customer).or_insert(new);
                } else {
                    self.deliver(host, customer);
                }
            }
            // Some server restarts, and answers a probe 20 seconds later.
            let restarting = CUSTOMERS - 1 - self.now.periods(MINUTE) % 50;
            if self.now.periods(10 * SECOND) % 6 < 3 {
                let (kind, since) = (ProblemKind::Down, self.now);
                let new = ServerProblem {
                    is_partial: false,
                    kind,
                    since,
                    reply: "connection refused".to_owned(),
                };
                self.problems[host].entry(restarting).or_insert(new);
            } else {
                self.problems[host].retain(|n, _| failing.iter().any(|(m, ..)| n == m));
            }
            self.report(host);
        }
    }

    fn report(&mut self, host: usize) {
        let problems = self.problems[host].iter();
        let problems = problems.map(|(n, problem)| (self.domain(*n), problem.clone()));
        let finding = |domain: Period| {
            self.hosts[host]
                .finding(&domain, |_| false, AFTER, self.now)
                .map(|found| (domain, found))
        };
        let mut found: BTreeMap<_, _> =
            (0..CUSTOMERS).filter_map(|n| finding(self.domain(n))).collect();
        let lasting = problems.filter(|(_, problem)| problem.since + AFTER <= self.now);
        found.extend(lasting.map(|(domain, problem)| (domain, Finding::Fails(problem))));
        let servers = self.state.incidents().count_servers(found.keys().map(Period::domain)) as u64;
        let id = HostId::try_from(host + 1).unwrap();
        let reports = due_reports(&self.state, id, found, AgreedTime::new(self.now));
        if !reports.is_empty() {
            self.apply(IncidentCommand::Report { host: id, servers, reports });
        }
    }

    fn open(&self) -> Vec<String> {
        let open = self.state.incidents().open(AgreedTime::new(self.now)).into_iter();
        open.map(|i| format!("{} {} {}", i.domain, i.kind.as_str(), i.cause.as_str())).collect()
    }
}

#[test]
fn an_uneventful_hour_names_nobody() {
    let mut world = World::new();
    let before = world.index;
    for _ in 0..360 {
        world.step(&[]);
        assert_eq!(world.open(), Vec::<String>::new());
        assert!(incidents_to_notify(&world.state, AFTER, AgreedTime::new(world.now)).is_empty());
    }
    assert_eq!(world.index, before, "no command is sent");
}

#[test]
fn two_failing_servers_of_500_are_named_within_five_minutes() {
    let mut world = World::new();
    let failing = [
        (DOWN, ProblemKind::Down, "connection refused"),
        (REJECTING, ProblemKind::RejectsRelay, "550 5.7.1 Client host blocked"),
    ];
    let before = world.index;
    (0..60).for_each(|_| world.step(&[]));
    let began = world.now;
    let mut notifications = Vec::new();
    while world.now < began + 5 * MINUTE {
        world.step(&failing);
        let due = incidents_to_notify(&world.state, AFTER, AgreedTime::new(world.now));
        let due: Vec<_> = due
            .into_iter()
            .map(|(customer, incidents)| {
                let row = world.state.customers().get(customer).unwrap();
                let domains = incidents.iter().map(|incident| incident.domain);
                assert_eq!(contacts::contacts_outside(&world.state, row, &domains).len(), 1);
                let started =
                    incidents.iter().map(|i| (i.domain.to_owned(), first_notice(i))).collect();
                (
                    notification::incident_started(&world.state, row, &incidents, false),
                    customer.to_owned(),
                    started,
                )
            })
            .collect();
        for (notification, customer, started) in due {
            notifications.push(Templates::default().fill(&notification).unwrap());
            world.apply(IncidentCommand::Notified { customer, started, ended: Vec::new() });
        }
    }
    assert_eq!(world.open(), ["c17.test down server", "c400.test rejects_relay server"]);
    let mut subjects: Vec<&str> =
        notifications.iter().map(|notification| notification.subject.as_str()).collect();
    subjects.sort_unstable();
    let expected = ["we cannot reach your mail server", "your mail server rejects your mail"];
    assert_eq!(subjects, expected.map(|what| format!("Action required: {what}")));
    let notification =
        notifications.iter().find(|notification| notification.subject.contains("rejects")).unwrap();
    for part in [
        "Dear c400,",
        "    Domain:   c400.test\n    Problem:  the server rejects mail from us\n    Since:",
        "    Details:  550 5.7.1 Client host blocked\n",
        "    192.0.2.1  (mx1)\n",
        "We keep each waiting message for 5 days",
    ] {
        assert!(notification.body.contains(part), "{part:?} is not in\n{}", notification.body);
    }
    assert!(world.index - before < 40, "{} commands", world.index - before);
    recover(&mut world);
}

#[test]
fn a_customer_learns_of_some_mail_then_of_all_mail_and_once_of_its_expiry() {
    let (mut world, mut subjects) = (World::new(), Vec::new());
    for hour in 0..130 {
        world.now = START + 60 * MINUTE * hour + 2 * AFTER;
        let (kind, reply) = (ProblemKind::RejectsRelay, "550 5.7.23 SPF".to_owned());
        let finding =
            Finding::Fails(ServerProblem { kind, since: START, is_partial: hour < 9, reply });
        let reports =
            vec![ServerReport { domain: "c1.test".to_owned(), finding, owner: Default::default() }];
        world.apply(IncidentCommand::Report { host: 1, servers: 500, reports });
        let (state, now) = (world.state.clone(), AgreedTime::new(world.now));
        let due = [incidents_to_notify(&state, AFTER, now), incidents_to_remind(&state, now)];
        for (mut due, is_reminder) in due.into_iter().zip([false, true]) {
            let Some(incidents) = due.remove("c1") else { continue };
            let row = state.customers().get("c1").unwrap();
            let draft = notification::incident_started(&state, row, &incidents, is_reminder);
            let subject = Templates::default().fill(&draft).unwrap().subject;
            subjects.push(format!("{hour} {}", subject.trim_start_matches("Action required: ")));
            let notice =
                if is_reminder { IncidentNotice::Reminder } else { first_notice(&incidents[0]) };
            let (customer, started) = ("c1".to_owned(), vec![("c1.test".to_owned(), notice)]);
            world.apply(IncidentCommand::Notified { customer, started, ended: Vec::new() });
        }
    }
    let expected = [
        "0 your mail server rejects some mail",
        "9 your mail server rejects your mail",
        "96 your waiting mail will soon expire",
    ];
    assert_eq!(subjects, expected);
}

/// The servers work again, and the customers are notified.
fn recover(world: &mut World) {
    let (mut ended, started) = (EndedIncidents::default(), Instant::now());
    let began = world.now;
    for problems in &mut world.problems {
        problems.clear();
    }
    let mut notified = Vec::new();
    while notified.len() < 2 && world.now < began + 60 * MINUTE {
        world.step(&[]);
        let now = started + (world.now - began);
        for (customer, ended) in ended.due(&world.state, AFTER, now, AgreedTime::new(world.now)) {
            let row = world.state.customers().get(&customer).unwrap();
            let notification = Templates::default()
                .fill(&notification::incident_ended(
                    &world.state,
                    row,
                    &ended,
                    &Aftermath::default(),
                ))
                .unwrap();
            assert!(notification.body.contains(&ended[0]));
            notified.push(customer.clone());
            world.apply(IncidentCommand::Notified { customer, started: Vec::new(), ended });
        }
    }
    notified.sort();
    assert_eq!(notified, ["c17", "c400"]);
}

#[test]
fn problems_that_the_fleet_has_no_room_for_do_not_delay_the_report_of_a_recovery() {
    let (mut world, name) = (World::new(), |n| format!("d{n:04}.test"));
    let down = Finding::Fails(ServerProblem {
        is_partial: false,
        kind: ProblemKind::Down,
        since: START,
        reply: String::new(),
    });
    for n in 0..5300 {
        world.apply(DomainCommand::Add(Domain::new(
            &name(n),
            &format!("c{}", n % CUSTOMERS),
            "mx".parse().unwrap(),
        )));
    }
    for first in (300..5300).step_by(500) {
        let reports = (first..first + 500).map(|n| ServerReport {
            domain: name(n),
            finding: down.clone(),
            owner: Default::default(),
        });
        world.apply(IncidentCommand::Report { host: 1, servers: 9000, reports: reports.collect() });
    }
    let period = |n| world.state.domains().period(&name(n)).unwrap();
    let works = Finding::Works { at: START + SECOND };
    let found = (0..5299).map(|n| (period(n), down.clone())).chain([(period(5299), works.clone())]);
    let due = due_reports(&world.state, 1, found.collect(), AgreedTime::new(START + SECOND));
    assert_eq!(
        Vec::from_iter(due.into_iter().map(|it| (it.domain, it.finding))),
        [(name(5299), works)]
    );
}

#[test]
fn an_all_clear_needs_a_delivery() {
    let (world, ended) = (World::new(), || vec!["c1.test".to_owned(), "c2.test".to_owned()]);
    let mut found = Aftermath::default();
    let subject = |found: &Aftermath, minutes| {
        let domains = ends_to_notify(ended(), found, AFTER * minutes, AFTER);
        let row = world.state.customers().get("c1").unwrap();
        let draft = notification::incident_ended(&world.state, row, &domains, found);
        let is_all_clear = Templates::default().fill(&draft).unwrap().subject.contains("again");
        (!domains.is_empty()).then_some((domains.len(), is_all_clear))
    };
    assert_eq!(subject(&found, 59), None);
    assert_eq!(subject(&found, 60), Some((2, false)), "it only says that no mail waits");
    found.repaired.insert("c2.test".to_owned());
    assert_eq!(subject(&found, 0), Some((1, true)));
    found.mail.pending = 1;
    assert_eq!(subject(&found, 0), None, "it waits for the result");
}

#[test]
fn a_late_report_about_the_former_owners_server_opens_no_incident() {
    let mut world = World::new();
    let (kind, reply) = (ProblemKind::Down, "secret".to_owned());
    let finding = Finding::Fails(ServerProblem { kind, since: START, is_partial: false, reply });
    let found = BTreeMap::from([1, 2].map(|n| (world.domain(n), finding.clone())));
    let reports = due_reports(&world.state, 1, found, AgreedTime::new(START));
    let change = DomainChange { customer: Some("c3".to_owned()), ..DomainChange::default() };
    world.apply(DomainCommand::Set { name: "c1.test".to_owned(), change });
    world.apply(IncidentCommand::Report { host: 1, servers: 500, reports });
    assert_eq!(world.open(), ["c2.test down server"]);
}
