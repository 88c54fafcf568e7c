//! The story of the original service, under steady mail from a real Postfix: one host is drained,
//! two MX names replace all four, and everybody follows our advice to the letter. Each message to a
//! customer, to support@ and to trouble@ arrives once.

mod console;
mod world;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use self::world::{Routine, Zones, send_in_turn};
use crate::support::ca::Ca;
use crate::support::dns::tsig_key;
use crate::support::fleet::{Fleet, on_loopback};
use crate::support::node::{Node, Setup, http_get};
use crate::support::postfix::Postfix;
use crate::support::sink::{Action, Sink, Step};
use crate::support::{eventually, free_address, scratch};
use serde_json::Value;

const ZONE: &str = "relay.test";
/// Customers' domains are below it.
const CUSTOMERS: &str = "customers.test";
/// The hosts; the first one has to go.
const HOSTS: [&str; 5] = ["ash", "birch", "cedar", "elm", "fir"];
const OLD: [&str; 4] = ["mx1.relay.test", "mx2.relay.test", "mx3.relay.test", "mx4.relay.test"];
const NEW: [&str; 2] = ["mx5.relay.test", "mx6.relay.test"];
/// Customers whose contact addresses do not work.
const BROKEN: [usize; 3] = [3, 12, 21];
/// The customer that may change its records before it is notified.
const EAGER: usize = 5;
/// The customer that does not change its records in time.
const LATE: usize = 7;
/// The operators' own mail server.
const OFFICE: Ipv4Addr = Ipv4Addr::new(127, 20, 10, 99);
/// From the plan to the end of the old names.
const ENDS: Duration = Duration::from_secs(60);
/// How long any step may take on a loaded machine.
const LONG: Duration = Duration::from_secs(180);

/// Active ones; a tenth as many are suspended. The scenario has 200.
fn customers() -> usize {
    std::env::var("MXFLEET_2010_CUSTOMERS").map_or(30, |count| count.parse().unwrap())
}

fn address(host: &str) -> Ipv4Addr {
    let place = HOSTS.iter().position(|name| *name == host).unwrap();
    Ipv4Addr::new(127, 20, 10, u8::try_from(place + 1).unwrap())
}

/// Everything that is there on the day before.
struct Service {
    fleet: Fleet,
    zones: Arc<Zones>,
    office: Postfix,
    /// Customers' servers; the first few put mail off while `slow`.
    mailboxes: Sink,
    slow: Arc<AtomicBool>,
    /// Where customers' people read their mail.
    people: Sink,
    ca: Ca,
    _folder: tempfile::TempDir,
}

impl Service {
    /// A node on a host that stays.
    fn node(&self) -> &Node {
        &self.fleet.nodes[1]
    }

    fn start() -> Self {
        let key = tsig_key("mxfleet");
        let folder = scratch();
        let office = format!("@ MX 10 mail\nmail A {OFFICE}");
        let own = format!("@ MX 10 {}.\n@ MX 20 {}.", OLD[0], OLD[1]);
        let zones = [(ZONE, &*own), (CUSTOMERS, ""), ("office.test", &office), ("test", "")];
        let zones = Arc::new(Zones::start(&zones, &key, folder.path()));
        let office = Postfix::at((OFFICE, 25).into(), "office.test", &["ops"], "");
        let limits = ["role_messages_per_network_max", "role_messages_max"]
            .map(|name| (name, "9000".to_owned()));
        let setups = HOSTS.map(|name| Setup {
            ip: Some(address(name)),
            dns: Some(zones.server.address()),
            limits: limits.to_vec(),
            tsig_key: Some(key.clone()),
            ..on_loopback(name)
        });
        let fleet = Fleet::with(&setups);
        let ca = Ca::new(folder.path());
        let slow = Arc::new(AtomicBool::new(true));
        let is_slow = Arc::clone(&slow);
        let mailboxes = Sink::scripted(move |step| match step {
            Step::Rcpt(to) if to.contains("@c1") && is_slow.load(Ordering::SeqCst) => {
                Action::Reply("450 4.2.1 busy".into())
            }
            _ => Action::Default,
        });
        let broken = BROKEN.map(|customer| format!("<c{customer}@"));
        let people = Sink::scripted(move |step| match step {
            Step::Rcpt(to) if broken.iter().any(|who| to.starts_with(who)) => {
                Action::Reply("550 5.1.1 nobody here".into())
            }
            _ => Action::Default,
        });

        let service = Self { fleet, zones, office, mailboxes, slow, people, ca, _folder: folder };
        service.set_up();
        service
    }

    fn set_up(&self) {
        let node = self.node();
        let server = self.zones.server.address().to_string();
        for (setting, value) in [
            ("mx.zone", ZONE),
            ("mx.dns_primary", &server),
            ("mx.dns_servers", &server),
            ("mx.ttl_during_move", "1s"),
            ("mx.ttl", "2s"),
            ("mx.survey_interval", "1s"),
            ("mx.traffic_interval", "1s"),
            ("mx.unused_after", "3s"),
            ("service.domain", ZONE),
            ("service.operators", "ops@office.test"),
        ] {
            node.admin(&["settings", "set", setting, value]);
        }
        let names = [&OLD[..], &NEW[..]].concat();
        let (cert, key) = self.ca.issue(&names);
        let (cert, key) = (cert.display().to_string(), key.display().to_string());
        node.admin(&["name", "cert", "add", "--cert", &cert, "--key", &key]);
        for host in HOSTS {
            node.admin(&["host", "set", host, "--address", &address(host).to_string()]);
        }
        for (name, host) in OLD.into_iter().zip(HOSTS) {
            node.admin(&["name", "add", name, "--host", host]);
        }
        for name in OLD {
            self.await_name(name, "active");
        }
        node.admin(&["customer", "add", "people", "--contact", "c0@people.test"]);
        let route = self.people.route();
        node.admin(&["domain", "add", "people.test", "--customer", "people", "--route", &route]);
        // The office has no contact.
        node.admin(&["customer", "suspend", "people"]);
        for number in 0..customers() {
            self.add_customer(&format!("c{number}"));
        }
        for number in 0..customers() / 10 {
            let id = format!("gone{number}");
            self.add_customer(&id);
            node.admin(&["customer", "suspend", &id]);
        }
    }

    fn add_customer(&self, id: &str) {
        let (domain, contact) = (domain(id), format!("{id}@people.test"));
        let node = self.node();
        node.admin(&["customer", "add", id, "--contact", &contact]);
        let route = self.mailboxes.route();
        node.admin(&["domain", "add", &domain, "--customer", id, "--route", &route]);
    }

    fn name(&self, name: &str) -> Value {
        self.node().json(&["name", "show", name])
    }

    fn await_name(&self, name: &str, state: &str) {
        eventually(&format!("{name} is {state}"), LONG, || self.name(name)["state"] == state);
    }

    /// Rows of the migration, by customer.
    fn steps(&self) -> BTreeMap<String, Value> {
        let status = self.node().json(&["migration", "status"]);
        let rows = status["customers"].as_array().unwrap();
        rows.iter().map(|row| (row["customer"].as_str().unwrap().to_owned(), row.clone())).collect()
    }

    /// A customer opens the page of its domain, and publishes the records that it shows.
    fn page_reader(&self, customer: usize) -> impl Fn() + Send + use<> {
        let (id, zones, site) =
            (format!("c{customer}"), Arc::clone(&self.zones), self.node().http());
        let link = self.node().admin(&["customer", "link", &id]);
        let path = format!("{}/domains/{}", link.trim(), domain(&id));
        move || {
            let (status, page) = http_get(site, &path).unwrap();
            assert_eq!(status, 200, "{page}");
            zones.obey(&domain(&id), &page);
        }
    }

    /// A customer publishes the records of its notification.
    fn obey_notification(&self, customer: usize) {
        let mut all = self.people.received().into_iter();
        let mail = all.find(|mail| mail.to()[0] == format!("c{customer}@people.test")).unwrap();
        self.zones.obey(&domain(&format!("c{customer}")), &String::from_utf8_lossy(&mail.text));
    }

    /// Wait until `migration finish` is refused for this reason.
    fn await_refusal(&self, reason: &str) {
        eventually(reason, ENDS + LONG, || {
            assert_eq!(self.stage(), "announced");
            let finish = self.node().try_admin(&["migration", "finish"]);
            String::from_utf8_lossy(&finish.stderr).contains(reason)
        });
    }

    /// The numbers of the messages that have reached customers and operators, in order.
    fn arrived(&self) -> Vec<usize> {
        let texts = self.mailboxes.received().into_iter().map(|mail| mail.text);
        let mut numbers: Vec<_> =
            texts.chain(self.office.mailbox().mail()).map(|text| world::number(&text)).collect();
        numbers.sort_unstable();
        numbers
    }

    fn stage(&self) -> Value {
        self.node().json(&["migration", "status"])["state"].clone()
    }
}

fn domain(customer: &str) -> String {
    format!("{customer}.{CUSTOMERS}")
}

fn strings(list: &Value) -> Vec<String> {
    list.as_array().unwrap().iter().map(|word| word.as_str().unwrap().to_owned()).collect()
}

#[test]
fn a_host_leaves_and_all_customers_migrate_without_losing_mail() {
    let service = Service::start();
    (0..customers()).for_each(|customer| service.page_reader(customer)());
    let postfix = Postfix::that_sends_by_mx(service.zones.server.on_port_53(), service.ca.file());
    let users = (0..customers()).map(|number| format!("user@c{number}.{CUSTOMERS}"));
    let roles = ["support", "trouble"].map(|role| format!("{role}@{ZONE}"));
    let mail = send_in_turn(&postfix, users.chain(roles).collect());
    // One customer looks at its page all the time, and obeys at once.
    let read = service.page_reader(EAGER);
    let eager = Routine::start(move |step| {
        if step % 8 == 0 {
            read();
        }
    });
    eventually("mail flows", LONG, || service.office.mailbox().mail().len() >= 2);
    the_host_leaves(&service);
    the_announcement_waits_for_dns(&service);
    every_customer_is_notified(&service);
    old_names_end(&service);
    new_names_carry_their_share(&service, &postfix);
    eager.stop();
    let sent = mail.stop();
    eventually("Postfix has sent all mail", LONG, || {
        let log = postfix.log();
        assert_eq!(log.lines().find(|line| line.contains("status=bounced")), None);
        log.matches("status=sent").count() >= sent
    });
    for node in &service.fleet.nodes[1..] {
        node.deliver_all(LONG);
    }
    service.office.await_empty_queue();
    println!("{sent} messages, {} of them to the operators", service.office.mailbox().mail().len());
    assert_eq!(service.arrived(), Vec::from_iter(0..sent));
}

/// Its name resolves to another host, which answers for it with a valid certificate; its queue is
/// others'; then it is switched off.
fn the_host_leaves(service: &Service) {
    let node = service.node();
    eventually("something to hand over", LONG, || service.fleet.nodes[0].queued() > 0);
    let start = Instant::now();
    node.admin(&["host", "drain", HOSTS[0], "--deadline", "2d"]);
    let state = || node.json(&["host", "show", HOSTS[0]])["state"].clone();
    eventually("the host has left", LONG, || state() == "retired");
    println!("left in {:?}", start.elapsed());
    assert_eq!(service.fleet.nodes[0].queued(), 0);
    let row = service.name(OLD[0]);
    let target = row["points_at"].as_str().unwrap();
    assert_eq!((row["state"].as_str(), row["home"].as_str()), (Some("redirected"), Some(HOSTS[0])));
    assert_ne!(target, HOSTS[0]);
    assert_eq!(service.zones.server.ask(OLD[0], "A"), address(target).to_string());
    // Panics unless the certificate is this name's.
    let place = SocketAddr::from((address(target), 25));
    let mut client = crate::support::smtp::Smtp::greeted(place).starttls(&service.ca, OLD[0]);
    assert_eq!(client.command("EHLO client.test").code, 250);
    service.slow.store(false, Ordering::SeqCst);
}

/// The update for the new names fails at first, and customers look at their pages meanwhile.
fn the_announcement_waits_for_dns(service: &Service) {
    let node = service.node();
    let set_primary = |server: SocketAddr| {
        node.admin(&["settings", "set", "mx.dns_primary", &server.to_string()])
    };
    set_primary(free_address());
    let mut words = vec!["migration", "plan", "--text", "ash has left; we share out anew."];
    OLD.iter().for_each(|name| words.extend(["--retire", name]));
    let introduced = [format!("{}=fir", NEW[0]), format!("{}=birch", NEW[1])];
    introduced.iter().for_each(|name| words.extend(["--introduce", name]));
    let ends = format!("{}s", ENDS.as_secs());
    node.admin(&[&words[..], &["--ends", &ends]].concat());
    node.admin(&["migration", "announce"]);
    eventually("a failed update", LONG, || service.name(NEW[0])["dns_fault"].is_string());
    (0..customers()).for_each(|customer| service.page_reader(customer)());
    assert_eq!(service.people.count(), 0);
    assert!(!http_get(node.http(), "/").unwrap().1.contains(NEW[0]));
    set_primary(service.zones.server.address());
}

/// One notification each, with the customer's own names.
fn every_customer_is_notified(service: &Service) {
    let (node, eager) = (service.node(), format!("c{EAGER}"));
    let is_broken = |id: &str| BROKEN.iter().any(|customer| format!("c{customer}") == id);
    let result = |id: &str| if is_broken(id) { "failed" } else { "sent" };
    eventually("a result for every active customer", LONG, || {
        let steps = service.steps();
        steps
            .iter()
            .all(|(id, row)| row["notified"] == result(id) || *id == eager || !id.starts_with('c'))
    });
    let steps = service.steps();
    assert!(steps.iter().all(|(id, row)| row["notified"] != "sent" || id.starts_with('c')));
    let expected = customers() - BROKEN.len() - 1;
    let mut notifications = service.people.received();
    notifications.retain(|mail| mail.to()[0] != format!("{eager}@people.test"));
    let mut readers: Vec<String> =
        notifications.iter().map(|notification| notification.to()[0].to_owned()).collect();
    readers.sort();
    readers.dedup();
    assert_eq!((readers.len(), notifications.len()), (expected, readers.len()));
    for notification in &notifications {
        let text = String::from_utf8(notification.text.clone()).unwrap();
        let (id, _) = notification.to()[0].split_once('@').unwrap();
        for (place, name) in strings(&steps[id]["after"]).iter().enumerate() {
            let record = format!("    {}.  IN MX {} {name}.\r\n", domain(id), (place + 1) * 10);
            assert!(text.contains(&record), "{record} is not in\n{text}");
        }
    }
    assert_eq!(node.json(&["notice", "list"])[0]["state"], "open");
}

/// The date comes. The old names wait for the last customer, and then for the service's own domain.
fn old_names_end(service: &Service) {
    for customer in (0..customers()).filter(|customer| ![LATE, EAGER].contains(customer)) {
        match BROKEN.contains(&customer) {
            true => service.page_reader(customer)(),
            false => service.obey_notification(customer),
        }
    }
    service.await_refusal(&format!("1 customer would lose mail: c{LATE}"));
    service.obey_notification(LATE);
    service.await_refusal("the service's own domain relay.test");
    let doctor = service.node().try_admin(&["doctor", "--output", "json"]).stdout;
    let doctor = String::from_utf8(doctor).unwrap();
    assert!(
        doctor.contains(&format!("Point its MX records to {}, and", NEW.join(", "))),
        "{doctor}"
    );
    service.zones.obey(ZONE, &format!("IN MX 10 {}.\nIN MX 20 {}.", NEW[0], NEW[1]));
    eventually("the migration ends by itself", LONG, || service.stage() == "finished");
    for name in OLD {
        service.await_name(name, "removed");
        assert_eq!(service.zones.server.ask(name, "A"), "", "{name}");
    }
    assert_eq!(service.node().json(&["notice", "list"])[0]["state"], "resolved");
}

fn new_names_carry_their_share(service: &Service, postfix: &Postfix) {
    let start = postfix.log().len();
    eventually("mail by the new names", LONG, || {
        let log = postfix.log();
        let fresh = |name: &str| log[start..].matches(&format!("relay={name}")).count();
        let counts = NEW.map(fresh);

        let all = counts.iter().sum::<usize>();
        all > 80 && counts.iter().all(|count| *count * 4 > all)
    });
    for (name, host) in NEW.into_iter().zip(["fir", "birch"]) {
        let row = service.name(name);
        assert_eq!(
            (row["state"].as_str(), row["points_at"].as_str()),
            (Some("active"), Some(host))
        );
    }
}
