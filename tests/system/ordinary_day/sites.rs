//! The two relays, each with its own copy of the customers' servers.

use std::fmt::Write as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use memchr::memmem;

use super::Replies;
use super::plan::{Day, Kind, Mail};
use super::server::{Common, Server};
use crate::support::dns::{NameServer, Software};
use crate::support::fleet::{Fleet, on_loopback};
use crate::support::free_address;
use crate::support::node::Setup;
use crate::support::postfix::Postfix;
use crate::support::sink::{Sink, SinkOptions};
use crate::support::smtp::{Smtp, connect_from, stuffed};

/// The names outside the customers' domains. The office gets bounces and notifications.
const WORLD: &str = "partner TXT \"v=spf1 ip4:127.200.0.0/16 -all\"\npartner MX 10 office\n\
                     bulk TXT \"v=spf1 ip4:127.100.0.0/16 -all\"\nbulk MX 10 office\n\
                     junk MX 10 office\nbank TXT \"v=spf1 -all\"\n\
                     _dmarc.bank TXT \"v=DMARC1; p=reject\"\noffice A 127.3.0.1\n";
/// The contact of every customer.
pub const CONTACT: &str = "ops@office.test";

/// Everything that runs.
pub struct Sites {
    pub ours: Site,
    pub postfix: Site,
    pub fleet: Fleet,
    /// The program behind the site `postfix`.
    pub relay: Postfix,
    office: Sink,
    _dns: NameServer,
}

/// A relay, as its clients and the customers see it.
pub struct Site {
    hosts: Vec<SocketAddr>,
    sinks: Vec<Sink>,
    /// In the order of the day's servers.
    pub servers: Vec<Arc<Server>>,
    common: Arc<Common>,
}

impl Sites {
    pub fn start(day: &Day) -> Self {
        let port = free_address().port();
        let (mut ours, mut postfix) = (Site::start(day, 1, port), Site::start(day, 2, port));
        let listen = Some(SocketAddr::from(([127, 3, 0, 1], port)));
        let office = Sink::with(SinkOptions { listen, ..SinkOptions::default() });
        let hosts = "mx1 A 127.0.0.1\nmx2 A 127.0.0.1\nmx3 A 127.0.0.1\n";
        let zones = [("test", &*zone(day, &ours)), ("relay.example", hosts)];
        let dns = NameServer::start(Software::Bind, &zones);
        let fleet = Fleet::with(&["mx1", "mx2", "mx3"].map(|name| Setup {
            dns: Some(dns.address()),
            mx_port: Some(port),
            count_loopback: true,
            ..on_loopback(name)
        }));
        for domain in &day.domains {
            let (name, fixed) = (&*domain.name, ours.sinks[domain.server].route());
            let (customer, route) =
                (&name[..name.len() - 5], if domain.is_backup { "mx" } else { &fixed });
            fleet.nodes[0].admin(&["customer", "add", customer, "--contact", CONTACT]);
            fleet.nodes[0].admin(&[
                "domain",
                "add",
                name,
                "--customer",
                customer,
                "--route",
                route,
            ]);
        }
        let routes = day.domains.iter().map(|to| (&*to.name, postfix.sinks[to.server].address()));
        let relay = Postfix::that_relays(&routes.collect::<Vec<_>>());
        ours.hosts = fleet.nodes.iter().map(|node| node.smtp()).collect();
        postfix.hosts = vec![relay.address()];
        let mut sites = Self { ours, postfix, fleet, relay, office, _dns: dns };
        sites.fleet.await_same_state();
        for mail in day.yesterday() {
            let sink = &sites.ours.sinks[day.server_of(&mail.to[0])];
            let before = sink.count();
            sites.ours.submit(&mail);
            sink.await_count(before + 1, Duration::from_secs(30));
        }
        sites
    }

    /// Start the clocks of the servers.
    pub fn begin_day(&self) -> Instant {
        let start = Instant::now();
        [&self.ours, &self.postfix].iter().for_each(|site| site.common.start.set(start).unwrap());
        start
    }

    /// The texts that the fleet has sent to this address: notifications to `CONTACT`, or bounces.
    pub fn mail_to(&self, address: &str) -> Vec<String> {
        let all = self.office.received().into_iter().filter(|mail| mail.to() == [address]);
        all.map(|mail| String::from_utf8_lossy(&mail.text).into_owned()).collect()
    }

    /// What the fleet has recorded about a message, to which it has given this reply.
    pub fn history(&self, mail: &Mail, reply: &str) -> String {
        let found = match reply.split_once("queued as ") {
            Some((_, id)) => self.fleet.nodes[0].try_admin(&["trace", id]),
            None => self.fleet.nodes[0].try_admin(&["trace", "--client", &mail.client.to_string()]),
        };
        String::from_utf8_lossy(&[found.stdout, found.stderr].concat()).into_owned()
    }
}

/// The records below `test.`
fn zone(day: &Day, site: &Site) -> String {
    let mut zone = WORLD.to_owned();
    for domain in &day.domains {
        let (name, server) = (&domain.name, site.sinks[domain.server].address().ip());
        writeln!(zone, "{name}. MX 20 mx1.relay.example.").unwrap();
        if domain.is_backup {
            writeln!(zone, "{name}. MX 10 mail.{name}.\nmail.{name}. A {server}").unwrap();
        }
    }
    zone
}

impl Site {
    /// Start the servers, in 127.`network`.0.0/24.
    fn start(day: &Day, network: u8, port: u16) -> Self {
        let common = Arc::default();
        let start = |(host, manners)| {
            Server::start((Ipv4Addr::new(127, network, 0, host), port).into(), manners, &common)
        };
        let (sinks, servers) = (1..).zip(&day.servers).map(start).unzip();
        Self { hosts: Vec::new(), sinks, servers, common }
    }

    /// Send a message to one of the hosts.
    pub fn submit(&self, mail: &Mail) -> Replies {
        let host = self.hosts[mail.number % self.hosts.len()];
        let mut client = Smtp::over(connect_from(mail.client, host));
        client.reply();
        client.command("EHLO mail.client.test");
        let to: Vec<&str> = mail.to.iter().map(String::as_str).collect();
        let mut replies = client.envelope(&mail.from, &to).split_off(1);
        if replies.iter().any(|reply| reply.code == 250) {
            let mut last = client.command("DATA");
            if last.code == 354 {
                client.send(&stuffed(text(mail).as_bytes()));
                last = client.command(".");
            }
            replies.iter_mut().filter(|one| one.code == 250).for_each(|one| one.clone_from(&last));
        }
        client.command("QUIT");
        replies.iter().map(|reply| reply.line()).collect()
    }

    /// The times of the day at which a server has accepted a message for a recipient.
    pub fn arrivals(&self, mail: &Mail, to: &str) -> Vec<Duration> {
        let (field, mut times) = (format!("Message-ID: <{}>", mail.id()), Vec::new());
        for sink in &self.sinks {
            sink.each(|received| {
                let header = &received.text[..received.text.len().min(2000)];
                if received.to().contains(&to) && memmem::find(header, field.as_bytes()).is_some() {
                    times.push(received.at - *self.common.start.get().unwrap());
                }
            });
        }
        times
    }

    /// How many texts the servers have received.
    pub fn texts(&self) -> usize {
        self.common.texts.load(Ordering::Relaxed)
    }
}

fn text(mail: &Mail) -> String {
    let author = if mail.kind == Kind::Forgery { "service@bank.test" } else { &mail.from };
    let body = format!("{}\r\n", "x".repeat(98)).repeat(mail.bytes / 100);
    format!("Message-ID: <{}>\r\nFrom: <{author}>\r\nSubject: hello\r\n\r\n{body}", mail.id())
}
