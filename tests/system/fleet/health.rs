//! One host of three is broken in ten ways. `doctor` names each cause, and the status page and
//! Prometheus agree with what a sender finds.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde_json::Value;

use crate::support::ca::Ca;
use crate::support::disk::Disk;
use crate::support::fleet::Fleet;
use crate::support::network::Network;
use crate::support::node::{Node, Setup, http_get};
use crate::support::process::{Process, attempt, output, with_clock_shifted_by};
use crate::support::prometheus::{Prometheus, Speed};
use crate::support::sink::{Action, Sink, SinkOptions, Step};
use crate::support::{SOON, eventually, scratch};

/// The host that is broken.
const MX3: usize = 2;
/// The promise: pages and alerts follow within this time.
const MINUTE: Duration = Duration::from_mins(1);
const MILTER: &str = include_str!("../../support/milter.py");

/// Three complete hosts, each with its own resolver and milter.
struct Site {
    fleet: Fleet,
    prometheus: Prometheus,
    resolvers: Vec<Process>,
    milters: Vec<Process>,
    disk: Disk,
    customer: Sink,
    network: Network,
    folder: tempfile::TempDir,
}

impl Site {
    fn new() -> Self {
        let (network, folder, disk) = (Network::of(3), scratch(), Disk::ext4(256));
        let script = |step: &Step<'_>| match step {
            Step::Rcpt(to) if to.contains("junk") => Action::Reply("550 5.1.1 no such user".into()),
            _ => Action::Default,
        };
        let listen = Some(SocketAddr::from((network.here(), 0)));
        let customer = Sink::with(SinkOptions {
            listen,
            script: Some(Box::new(script)),
            ..SinkOptions::default()
        });
        let ca = Ca::new(folder.path());
        let setup = |host: usize| Setup {
            dns: Some("127.0.0.1:53".parse().unwrap()),
            certificates: vec![ca.issue(&[&format!("mx{}.relay.example", host + 1)])],
            data_dir: (host == MX3).then(|| disk.path().join("data")),
            limits: vec![
                ("disk_reserve_bytes", "\"8MiB\"".into()),
                ("rejections_window", "\"2s\"".into()),
            ],
            ..network.setup(host)
        };
        let fleet = Fleet::with(&[0, 1, 2].map(setup));
        let prometheus = Prometheus::watching(&fleet, Speed::Production);
        let (resolvers, milters) = (Vec::new(), Vec::new());
        let mut site =
            Self { fleet, prometheus, resolvers, milters, disk, customer, network, folder };
        site.configure();
        site
    }

    fn configure(&mut self) {
        self.milters = (0..3).map(|host| self.milter(host)).collect();
        let first = &self.fleet.nodes[0];
        first.serve("acme.test", &self.customer.route());
        for (name, value) in [
            ("service.domain", "relay.example"),
            ("service.operators", "ops@desk.test"),
            ("filter.on_failure", "defer"),
            ("filter.milters", "127.0.0.1:8891"),
            ("sender.unknown_domain", "defer"),
        ] {
            first.admin(&["settings", "set", name, value]);
        }
        for host in 0..3 {
            let (name, ip) = (format!("mx{}", host + 1), self.network.address(host).to_string());
            first.admin(&["host", "set", &name, "--address", &ip]);
        }
        let record = &first.json(&["notification", "dkim"])[0];
        let (text, rest) = record["text"].as_str().unwrap().split_at(250);
        let config = format!(
            "server:\n username: \"\"\n chroot: \"\"\n pidfile: \"\"\n module-config: iterator\n \
             local-zone: . static\n local-zone: test. redirect\n local-data: 'test. 1 A 127.0.0.9'\n \
             local-data: '{} 1 TXT \"{text}\" \"{rest}\"'\n",
            record["name"].as_str().unwrap(),
        );
        std::fs::write(self.folder.path().join("unbound.conf"), config).unwrap();
        self.resolvers = (0..3).map(|host| self.resolver(host)).collect();
    }

    fn start(&self, host: usize, words: &[&str]) -> Process {
        let words = [self.network.on(host), words.iter().map(|&word| word.into()).collect()];
        Process::start(&words.concat(), &self.folder.path().join("log"))
    }

    fn milter(&self, host: usize) -> Process {
        self.start(host, &["/usr/bin/python3", "-c", MILTER, "8891", "second"])
    }

    fn resolver(&self, host: usize) -> Process {
        let config = self.folder.path().join("unbound.conf");
        self.start(host, &["unbound", "-d", "-c", config.to_str().unwrap()])
    }

    fn victim(&mut self) -> &mut Node {
        &mut self.fleet.nodes[MX3]
    }

    /// Change the configuration file of the victim, and start it again.
    fn restart_with(&mut self, old: &str, new: &str) {
        let path = self.victim().config();
        let text = std::fs::read_to_string(&path).unwrap();
        assert!(text.contains(old), "{text}");
        std::fs::write(&path, text.replacen(old, new, 1)).unwrap();
        self.victim().terminate();
        self.victim().restart();
        let first = &self.fleet.nodes[0];
        let answers = || first.try_admin(&["queue", "summary", "--host", "mx3"]).status.success();
        eventually("contact with the others", SOON, answers);
    }

    /// Whether swaks gets a message accepted. Each has another domain, which no cache knows.
    fn accepts(&self, host: usize, to: &str) -> bool {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let from = format!("me@s{}.test", NEXT.fetch_add(1, Ordering::Relaxed));
        let server = self.network.address(host).to_string();
        let words = ["--server", &server, "--from", &from, "--to", to, "--timeout", "8"];
        attempt("swaks", &words).status.success()
    }

    fn doctor(&self) -> (Option<i32>, String) {
        let done = self.fleet.nodes[0].try_admin(&["doctor"]);
        (done.status.code(), String::from_utf8_lossy(&done.stdout).into_owned())
    }

    /// Whether the status page, and whether Prometheus, show that the victim accepts mail.
    fn is_shown_to_accept(&self) -> [bool; 2] {
        let (_, text) = http_get(self.fleet.nodes[0].http(), "/api/v1/status").unwrap();
        let status: Value = serde_json::from_str(&text).unwrap();
        let conditions = [0, 1, 2].map(|host| status["servers"][host]["condition"].clone());
        let accepts = conditions.map(|it| it.as_str().unwrap().starts_with("Accepts mail"));
        let alerts = format!(
            "ALERTS{{alertname=~\"HostFailing|MxfleetNodeDown\", instance=\"{}\"}} \
             unless on (instance, alertname) label_replace(up == 1, \"alertname\", \"MxfleetNodeDown\", \"\", \"\")",
            self.fleet.nodes[MX3].metrics()
        );
        [accepts[MX3], self.prometheus.query(&alerts).is_empty()]
    }

    /// `doctor` finds nothing, and all agree that the victim works.
    fn await_health(&self) {
        let mut found = (None, String::new());
        let is_well = std::panic::AssertUnwindSafe(|| {
            eventually("a healthy fleet", 2 * MINUTE, || {
                found = self.doctor();
                found.0 == Some(0) && self.is_shown_to_accept() == [true; 2]
            });
        });
        assert!(std::panic::catch_unwind(is_well).is_ok(), "{}", found.1);
        assert!(self.accepts(MX3, "jane@acme.test"));
    }

    /// Check a fault that has just begun. `cause`: words in the finding about the victim.
    fn suffers(&self, cause: &str, is_fatal: bool) {
        let begun = std::time::Instant::now();
        assert_eq!(self.accepts(MX3, "jane@acme.test"), !is_fatal, "{cause}");
        let left = MINUTE.saturating_sub(begun.elapsed());
        eventually(cause, left, || self.is_shown_to_accept() == [!is_fatal; 2]);
        let (code, found) = self.doctor();
        let is_named = found.lines().any(|line| line.contains("  mx3: ") && line.contains(cause));
        assert!(code == Some(3) && is_named, "{cause}: {found}");
        assert_eq!(found.contains("FAILING"), is_fatal, "{found}");
        assert_eq!(self.is_shown_to_accept(), [!is_fatal; 2], "{cause}");
        assert!(self.accepts(0, "jane@acme.test"), "{cause}: another host");
    }
}

#[test]
fn each_of_ten_faults_is_named_and_shown_as_senders_find_it() {
    let mut site = Site::new();
    site.await_health();
    junk_raises_no_alert(&site);
    break_the_network(&mut site);
    break_the_disk(&mut site);
    break_other_programs(&mut site);
    break_the_node(&mut site);
}

/// Most mail is for unknown recipients, until these are blacklisted.
fn junk_raises_no_alert(site: &Site) {
    let mut number = 0;
    eventually("blacklisted recipients, for several windows", 4 * SOON, || {
        // In parallel, because each message waits for the milter.
        let codes = std::thread::scope(|scope| {
            let sessions = [0; 20].map(|_| {
                let mut client = site.fleet.nodes[MX3].client();
                number += 1;
                let (from, to) =
                    (format!("s{number}@spam.test"), format!("junk{}@acme.test", number % 40));
                scope.spawn(move || client.deliver(&from, &[&to], b"Subject: x\r\n\r\nx\r\n").code)
            });
            sessions.map(|session| session.join().unwrap())
        });
        std::thread::sleep(Duration::from_millis(400)); // a moderate load
        codes == [550; 20] && number > 900
    });
    let mut alerts = site.prometheus.alerts();
    // The test machine may cause these.
    alerts.retain(|(name, _)| !["HostOverloaded", "SpoolDiskLow"].contains(&name.as_str()));
    assert_eq!(alerts, []);
    let log = std::fs::read_to_string(site.fleet.nodes[MX3].log()).unwrap();
    assert!(!log.contains("suddenly rejected"), "{log}");
}

fn break_the_network(site: &mut Site) {
    // A monitor on the host itself still gets through.
    let own = site.network.address(MX3);
    let _monitor =
        site.start(MX3, &["bash", "-c", &format!("while sleep 1; do : </dev/tcp/{own}/25; done")]);
    site.network.rule(MX3, "iif != lo tcp dport 25 drop");
    site.suffers("no answer within", true);
    site.network.heal();
    site.await_health();

    site.restart_with(":25\"", ":2525\"");
    site.suffers("refused", true);
    site.restart_with(":2525\"", ":25\"");
    site.await_health();
}

fn break_the_disk(site: &mut Site) {
    // The rest is for Raft.
    let filler = site.disk.path().join("filler");
    let free = rustix::fs::statvfs(site.disk.path()).unwrap();
    let bytes = (free.f_bavail * free.f_frsize - (6 << 20)).to_string();
    output("fallocate", &["--length", &bytes, filler.to_str().unwrap()]);
    std::thread::sleep(Duration::from_secs(2)); // the free space is cached
    site.suffers("full", true);
    std::fs::remove_file(filler).unwrap();
    site.await_health();

    let frozen = site.disk.freeze();
    site.suffers("disk", true);
    drop(frozen);
    site.await_health();
}

fn break_other_programs(site: &mut Site) {
    site.milters[MX3].kill();
    site.suffers("127.0.0.1:8891", true);
    site.milters[MX3] = site.milter(MX3);
    eventually("the end of the milter's suspension", SOON, || site.accepts(MX3, "jane@acme.test"));
    site.await_health();

    site.resolvers[MX3].kill();
    site.suffers("no name server answers", true);
    site.resolvers[MX3] = site.resolver(MX3);
    site.await_health();
}

fn break_the_node(site: &mut Site) {
    site.victim().process().signal("STOP");
    site.suffers("did not answer", true);
    site.victim().process().signal("CONT");
    site.await_health();

    site.restart_with("\nkey = \"", "\nkey = \"/missing");
    site.suffers("smtp.certificates", false);
    site.restart_with("\"/missing", "\"");
    site.await_health();

    site.restart_with("[delivery]\n", "[delivery]\npaused = true\n");
    site.suffers("delivery.paused", false);
    site.victim().wrapper.extend(with_clock_shifted_by("+2h"));
    site.restart_with("paused = true\n", "");
    eventually("the time of the others", SOON, || site.doctor().1.contains("clock"));
    site.suffers("seconds ahead of the other hosts", false);
}
