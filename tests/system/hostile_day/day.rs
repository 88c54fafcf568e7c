//! Three hosts with a well-behaved customer, and the judge of how that customer is served.

use std::fmt::Write as _;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::ops::RangeInclusive;
use std::time::Duration;

use parking_lot::Mutex;

use super::world::{name_server, silent_servers};
use crate::support::disk::Disk;
use crate::support::fixtures::incidents::{self, incident};
use crate::support::fleet::Fleet;
use crate::support::node::{Node, Setup, http_get};
use crate::support::process::raise_open_files;
use crate::support::sink::{Action, Sink, Step};
use crate::support::smtp::{Reply, Smtp, connect_from};
use crate::support::{Rng, SOON, eventually, free_address};

/// The name of the stranger's party.
pub const STRANGER: &str = "network 127.9.9.0/24";
pub const FRIEND: &str = "friend@partner.test";
pub const JUNK: &str = "a@s1.junk.test";
pub const JANE: &str = "jane@good.test";
const MOVED: &str = "moved@good.test";
/// The number of junk domains that have a mail server.
pub const SILENT_SERVERS: u8 = 100;
/// How long to wait for work that grows with the attack.
pub const PATIENCE: Duration = Duration::from_mins(2);

pub struct Day {
    pub fleet: Fleet,
    /// The server of `good.test`. It knows everybody but `nobody...`.
    pub good: Sink,
    /// The second route of `good.test`, which has the mailbox [`MOVED`].
    pub second: Sink,
    /// The server of all domains that are no customer's and no junk.
    pub outside: Sink,
    /// The server of `down.test`, which is the second domain of the customer `good`.
    pub down: SocketAddr,
    pub silent: Vec<TcpListener>,
    random: Mutex<Rng>,
    _disks: Vec<Disk>,
}

impl Day {
    pub fn start(limits: &[(&'static str, &str)]) -> Self {
        Self::on_disks(limits, &[])
    }

    /// Starts a fleet whose first hosts have disks of these sizes in MiB, with small segments.
    pub fn on_disks(limits: &[(&'static str, &str)], sizes: &[usize]) -> Self {
        let seed = std::env::var("DAY_SEED").map_or(1, |seed| seed.parse().unwrap());
        println!("DAY_SEED={seed}");
        raise_open_files();
        let (dns, outside) = (name_server(), Sink::start());
        let disks: Vec<Disk> = sizes.iter().map(|size| Disk::memory(*size)).collect();
        let setup = |at: usize| {
            let mut setup = incidents::setup(&format!("mx{}", at + 1));
            let small = [("disk_reserve_bytes", "4194304"), ("segment_bytes", "1048576")];
            let all = limits.iter().chain(small.iter().filter(|_| !disks.is_empty()));
            setup.limits.retain(|(name, _)| limits.iter().all(|(own, _)| own != name));
            setup.limits.extend(all.map(|(name, value)| (*name, (*value).to_owned())));
            let data_dir = disks.get(at).map(|disk| disk.path().join("data"));
            let mx_port = Some(outside.address().port());
            Setup { data_dir, dns: Some(dns), mx_port, count_loopback: true, ..setup }
        };
        let mut day = Self {
            fleet: Fleet::with(&[0, 1, 2].map(setup)),
            good: Sink::scripted(|step| match step {
                Step::Rcpt(to) if to.contains("nobody") => {
                    Action::Reply("550 5.1.1 User unknown".into())
                }
                _ => Action::Default,
            }),
            silent: silent_servers(SILENT_SERVERS, outside.address().port()),
            second: Sink::start(),
            outside,
            down: free_address(),
            random: Mutex::new(Rng::new(seed)),
            _disks: disks,
        };
        day.set("incident.after", "2s");
        let routes = [("good.test", day.good.route()), ("down.test", day.down.to_string())];
        day.add_customer(
            "good",
            &["it@office.test"],
            routes.map(|(name, to)| (name.into(), to)),
            "",
        );
        day.mx1().admin(&["domain", "set", "good.test", "--second-route", &day.second.route()]);
        day.mx1().admin(&["domain", "recipients", "good.test", "--second", "--add", MOVED]);
        day.fleet.await_same_state();
        day
    }

    pub fn mx1(&self) -> &Node {
        &self.fleet.nodes[0]
    }

    /// Returns a number that the seed chooses.
    pub fn choose(&self, range: RangeInclusive<usize>) -> usize {
        range.start() + self.random.lock().below(range.end() - range.start() + 1)
    }

    pub fn set(&self, name: &str, value: &str) {
        self.mx1().admin(&["settings", "set", name, value]);
    }

    /// Adds a customer whose domains have these routes and, as lines of TOML, these `options`.
    pub fn add_customer(
        &self,
        id: &str,
        contacts: &[&str],
        domains: impl IntoIterator<Item = (String, String)>,
        options: &str,
    ) {
        let (mut text, mut last) =
            (format!("[customers.{id}]\ncontacts = {contacts:?}\n"), String::new());
        for (domain, route) in domains {
            writeln!(text, "[domains.{domain:?}]\ncustomer = {id:?}\nroute = {route:?}\n{options}")
                .unwrap();
            last = domain;
        }
        let file = self.mx1().folder().join("customer.toml");
        std::fs::write(&file, text).unwrap();
        self.mx1().admin(&["apply", file.to_str().unwrap(), "--yes"]);
        let knows = |node: &Node| node.try_admin(&["domain", "show", &last]).status.success();
        eventually("the customer at each host", PATIENCE, || self.fleet.nodes.iter().all(knows));
    }

    /// Adds the customer `hostile`, with the domains `h0.test` and following.
    pub fn add_hostile(&self, routes: impl IntoIterator<Item = String>, options: &str) {
        let domains = routes.into_iter().enumerate().map(|(at, to)| (format!("h{at}.test"), to));
        self.add_customer("hostile", &["hostile@office.test"], domains, options);
    }

    /// Returns the routes of `count` silent servers.
    pub fn silent_routes(&self, count: usize) -> Vec<String> {
        self.silent[..count].iter().map(|server| server.local_addr().unwrap().to_string()).collect()
    }

    /// Connects to mx1 from some address in the stranger's network, and reads nothing yet.
    pub fn knock(&self) -> Smtp {
        let address = Ipv4Addr::new(127, 9, 9, u8::try_from(self.choose(1..=250)).unwrap());
        Smtp::over(connect_from(address, self.mx1().smtp()))
    }

    pub fn stranger(&self) -> Smtp {
        greet(self.knock())
    }

    pub fn friend(&self, host: usize) -> Smtp {
        let socket = connect_from(Ipv4Addr::new(127, 8, 8, 8), self.fleet.nodes[host].smtp());
        greet(Smtp::over(socket))
    }

    /// Checks that a message to the good customer is accepted by `host`, and arrives.
    pub fn assert_delivers(&self, host: usize, to: &[&str], text: &[u8]) {
        let of_friend = || {
            let mut count = 0;
            self.good.each(|mail| count += usize::from(mail.from() == FRIEND));
            count
        };
        let before = of_friend();
        let reply = self.friend(host).deliver(FRIEND, to, text);
        assert_eq!(reply.code, 250, "mail of the good customer at host {host}: {reply:?}");
        eventually("the mail of the good customer", SOON, || of_friend() > before);
    }

    /// Checks that the good customer gets mail on both routes through each host, and hears of its
    /// outage.
    pub fn assert_good_customer_is_served(&self) {
        for host in 0..self.fleet.nodes.len() {
            let before = self.second.count();
            self.assert_delivers(host, &[JANE, MOVED], &text(self.choose(0..=100_000)));
            assert_eq!(self.second.await_count(before + 1, SOON)[before].to(), [MOVED]);
        }
        assert_eq!(self.friend(0).deliver(FRIEND, &["jane@down.test"], &text(0)).code, 250);
        self.await_outside_mail("it@office.test", "down.test");
        let found = incident(self.mx1(), "down.test");
        assert_eq!(found.as_deref(), Some("down server"), "the good customer's incident");
    }

    /// Waits for a message to an outsider that contains `words`, and returns it.
    pub fn await_outside_mail(&self, to: &str, words: &str) -> String {
        let mut found = None;
        eventually(&format!("mail to {to} about {words}"), 2 * SOON, || {
            let mine = self.outside.received().into_iter().filter(|mail| mail.to() == [to]);
            let mut texts = mine.map(|mail| String::from_utf8_lossy(&mail.text).into_owned());
            found = texts.find(|text| text.contains(words));
            found.is_some()
        });
        found.unwrap()
    }

    /// Checks that the metrics of some host, and `doctor`, name a party as being at its share.
    pub fn assert_named(&self, resource: &str, party: &str) {
        let series = format!("mxfleet_share_reached{{party={party:?},resource={resource:?}}} 1");
        let has_it =
            |node: &Node| http_get(node.metrics(), "/metrics").unwrap().1.contains(&series);
        eventually(&series, SOON, || self.fleet.nodes.iter().any(has_it));
        let said = String::from_utf8(self.mx1().try_admin(&["doctor"]).stdout).unwrap();
        assert!(said.contains(&format!("{party} ({resource})")), "{said}");
    }
}

fn greet(mut client: Smtp) -> Smtp {
    assert_eq!((client.reply().code, client.command("EHLO client.test").code), (220, 250));
    client
}

/// Returns a message whose body has about `bytes`.
pub fn text(bytes: usize) -> Vec<u8> {
    let line = [&[b'x'; 78][..], b"\r\n"].concat();
    [b"From: a@author.test\r\nSubject: day\r\n\r\n".to_vec(), line.repeat(bytes / 80)].concat()
}

/// Returns header fields of about `bytes`.
pub fn long_header(bytes: usize) -> Vec<u8> {
    format!("X-Long: {}\r\n", "y".repeat(490)).repeat(bytes / 500).into_bytes()
}

/// Sends an envelope in one piece. A recipient may have parameters after a blank. Returns the first
/// reply that is not positive.
pub fn send_envelope(client: &mut Smtp, from: &str, to: &[String]) -> Option<Reply> {
    let rcpt = |to: &String| match to.split_once(' ') {
        Some((address, parameters)) => format!("RCPT TO:<{address}> {parameters}\r\n"),
        None => format!("RCPT TO:<{to}>\r\n"),
    };
    let commands: String = to.iter().map(rcpt).collect();
    client.send(format!("MAIL FROM:<{from}>\r\n{commands}").as_bytes());
    let replies: Vec<Reply> = (0..=to.len()).map(|_| client.reply()).collect();
    replies.into_iter().find(|reply| reply.code != 250)
}

/// Begins a message, and sends `start` of its text.
pub fn begin(client: &mut Smtp, from: &str, to: &str, start: &[u8]) {
    assert!(send_envelope(client, from, &[to.to_owned()]).is_none());
    assert_eq!(client.command("DATA").code, 354);
    client.send(start);
}

/// Sends a message. Returns whether it is accepted, which only overload may prevent.
pub fn offer(client: &mut Smtp, from: &str, to: &[String], text: &[u8]) -> bool {
    let reply = send_envelope(client, from, to).unwrap_or_else(|| {
        assert_eq!(client.command("DATA").code, 354);
        client.send(&[text, b".\r\n"].concat());
        client.reply()
    });
    assert!(reply.code < 500, "overload gets 4xx: {reply:?}");
    if reply.code != 250 {
        assert_eq!(client.command("RSET").code, 250);
    }
    reply.code == 250
}

/// Returns a hundred recipients, each with an ORCPT of about `bytes`.
pub fn long_envelope(domain: &str, bytes: usize) -> Vec<String> {
    let orcpt = "\"".repeat(bytes);
    (0..100).map(|at| format!("member{at}@{domain} ORCPT=rfc822;{orcpt}@{domain}")).collect()
}
