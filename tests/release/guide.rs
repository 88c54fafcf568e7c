//! Runs every command of the installation and of the how-to guides verbatim.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::support::filters::GTUBE;
use crate::support::hosts::Hosts;

use crate::support::process::{Process, attempt_with, output};
use crate::support::{SOON, eventually, scratch};

const QUEUED: &str = "<-  250 2.0.0";

fn root(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

/// A block of commands and its hosts.
#[derive(Debug)]
pub struct Block {
    /// The page and the heading of the section, as in `install.md#Create the fleet`.
    place: String,
    hosts: Vec<String>,
    pub script: String,
}

impl Block {
    pub fn run(&self, hosts: &Hosts) {
        for host in &self.hosts {
            hosts.run(host, &self.script);
        }
    }
}

/// The installation and the how-to guides, by their paths below `ops/docs`.
fn pages() -> Vec<String> {
    let guides = std::fs::read_dir(root("ops/docs/guides")).unwrap();
    let guides = guides.map(|entry| format!("guides/{}", entry.unwrap().file_name().display()));
    guides
        .filter(|page| page != FROM_POSTFIX && page != PANEL)
        .chain([INSTALL.to_owned()])
        .collect()
}

pub fn blocks(page: &str) -> Vec<Block> {
    let text = std::fs::read_to_string(root("ops/docs").join(page)).unwrap();
    let mut blocks: Vec<Block> = Vec::new();
    let (mut inside, mut place) = (false, page.to_owned());
    for line in text.lines() {
        if let Some(heading) = line.strip_prefix("## ") {
            place = format!("{page}#{heading}");
        } else if line == "```sh" {
            blocks.push(Block { place: place.clone(), hosts: Vec::new(), script: String::new() });
            inside = true;
        } else if line.starts_with("```") {
            assert!(inside, "{page} has a block that is not run: {line}");
            inside = false;
        } else if let Some(hosts) = line.strip_prefix("# On ").filter(|_| inside) {
            blocks.last_mut().unwrap().hosts = hosts.split(", ").map(str::to_owned).collect();
        } else if inside {
            let script = &mut blocks.last_mut().unwrap().script;
            script.push_str(line);
            if line == "mxfleet doctor" && page != INSTALL {
                script.push_str(" || [ $? = 3 ]"); // these run before DNS has all records
            }
            script.push('\n');
        }
    }
    assert!(blocks.iter().all(|block| !block.hosts.is_empty()), "{page}: a block names no host");
    blocks
}

/// The hosts, a customer's server on their network, and the guide.
struct Site {
    hosts: Hosts,
    blocks: Vec<Block>,
    mail: tempfile::TempDir,
    sent: usize,
    _customer: Process,
}

impl Site {
    fn new() -> Self {
        let hosts = Hosts::with(&["mx1", "mx2", "mx3", "ns1", "ns2"]);
        let mail = scratch();
        output("chmod", &["777", mail.path().to_str().unwrap()]);
        let mut words = hosts.outside();
        let dump = format!("{}/mail.", mail.path().display());
        let sink = ["smtp-sink", "-u", "nobody", "-d", &dump, "192.0.2.99:25", "100"];
        words.extend(sink.map(str::to_owned));
        let _customer = Process::start(&words, &mail.path().join("log"));
        let blocks = pages().iter().flat_map(|page| blocks(page)).collect();
        Self { hosts, blocks, mail, sent: 0, _customer }
    }

    /// Run the blocks of a page or a section that have these positions.
    fn follow(&self, page: &str, which: std::ops::Range<usize>) {
        let blocks = self.blocks.iter().filter(|block| block.place.starts_with(page));
        let blocks: Vec<&Block> = blocks.collect();
        assert!(which.end <= blocks.len(), "{page} has {} blocks", blocks.len());
        for block in &blocks[which] {
            block.run(&self.hosts);
        }
    }

    /// Send a message from outside through a host, and return the dialog.
    fn send(&self, address: &str, to: &str, body: &str) -> String {
        let mut words = self.hosts.outside();
        let swaks = ["swaks", "--server", address, "--from", "me@sender.test"];
        words.extend(swaks.map(str::to_owned));
        words.extend(["--to", to, "--helo", "sender.test", "--body", body].map(str::to_owned));
        String::from_utf8_lossy(&attempt_with(&words, "").stdout).into_owned()
    }

    /// Send a message through a host and wait until the customer's server has it.
    fn mail_passes(&mut self, address: &str) {
        let out = self.send(address, "somebody@acme.test", "hello");
        assert!(out.contains(QUEUED), "{out}");
        self.sent += 1;
        eventually("mail at the customer's server", SOON, || self.arrived() >= self.sent);
    }

    fn arrived(&self) -> usize {
        let names = std::fs::read_dir(self.mail.path()).unwrap();
        names
            .filter(|e| e.as_ref().unwrap().file_name().to_string_lossy().starts_with("mail."))
            .count()
    }

    /// An MX name as shown on a host.
    fn name(&self, name: &str) -> serde_json::Value {
        let words = format!("mxfleet --output json name show {name}");
        serde_json::from_str(&self.hosts.run("mx1", &words)).unwrap()
    }

    /// Wait until a name points to a host and its move is complete.
    fn await_name(&self, name: &str, host: &str) {
        eventually(&format!("{name} at {host}"), SOON, || {
            let row = self.name(name);
            row["points_at"] == host && row["waits_for"].is_null()
        });
    }

    /// The records of a name on a name server.
    fn ask(&self, server: &str, name: &str, kind: &str) -> String {
        let out = self.hosts.run("mx1", &format!("dig +short @{server} {name} {kind}"));
        out.trim().to_owned()
    }

    /// Whether a server accepts an update with the fleet's key.
    fn may_update(&self, server: &str, change: &str) -> bool {
        let script = format!(
            "printf 'server {server}\nzone relay.example\n{change}\nsend\n' | \
             nsupdate -k /etc/mxfleet/tsig.key"
        );
        self.hosts.try_run("mx1", &script).status.success()
    }

    /// Wait until a host reports this number of voters.
    fn await_voters(&self, through: &str, count: usize) {
        let start = Instant::now();
        loop {
            let answer = self.hosts.try_run(through, "mxfleet --output json cluster status");
            let status: serde_json::Value =
                serde_json::from_slice(&answer.stdout).unwrap_or_default();
            let members = status["members"].as_array().cloned().unwrap_or_default();
            let votes = members.iter().filter(|m| m["role"] == "voter" && m["state"] == "up");
            if votes.count() == count {
                return;
            }
            let late = start.elapsed() > Duration::from_secs(60);
            assert!(!late, "not {count} voters: {status:#}\n{answer:?}");
            std::thread::sleep(Duration::from_millis(200));
        }
    }
}

/// It needs other hosts, and has its own test.
pub const FROM_POSTFIX: &str = "guides/move-from-postfix.md";
/// `tests/system/operations/panel.rs` follows this guide.
const PANEL: &str = "guides/panel.md";
const INSTALL: &str = "install.md";
const CUSTOMER: &str = "guides/add-customer.md";
const OPERATORS: &str = "guides/notifications.md#Receive mail to postmaster and support";
const DKIM: &str = "guides/notifications.md#Make sure that they arrive";
const RECIPIENTS: &str = "guides/recipients.md";
const UPGRADE: &str = "guides/upgrade.md";
const BACKUP: &str = "guides/backup.md";
const NAMES: &str = "guides/mx-names.md";
const FILTERS: &str = "guides/filters.md";
const RESULTS: &str = "guides/authentication-results.md";
const CERTIFICATES: &str = "guides/certificates.md";
const MOVE: &str = "guides/mx-names.md#Move an MX name";
const DRAIN: &str = "guides/hosts.md#Drain a host";
const MIGRATION: &str = "guides/migration.md";
const BY_HAND: &str = "guides/dns-providers.md#Publish DNS records by hand";
const LOST_HOST: &str = "guides/hosts.md#Replace a lost host";
const COPIES: &str = "guides/copies.md";
const ADD_HOST: &str = "guides/hosts.md#Add a host";
const STOLEN: &str = "guides/stolen-host.md";
const LOST_QUORUM: &str = "guides/backup.md#Recover from a lost quorum";

#[test]
fn every_command_of_the_guide_works() {
    let mut site = Site::new();
    // The guide does not cover the resolver of the hosts.
    for host in ["mx1", "mx2", "mx3"] {
        site.hosts.run(host, "echo nameserver 192.0.2.4 > /etc/resolv.conf");
    }
    let package = scratch();
    site.hosts.copy(&Hosts::package(package.path()));

    site.follow(INSTALL, 0..5);
    open_the_console(&site);
    site.follow(CUSTOMER, 0..1);
    site.follow(OPERATORS, 0..1);
    site.await_voters("mx3", 3);
    let found = site.hosts.run("mx2", "mxfleet doctor || [ $? = 3 ]");
    assert!(found.contains("mx1, mx2, mx3: the only certificate is self-signed"), "{found}");
    assert!(!found.contains("FAILING") && !found.contains("SMTP port"), "{found}");
    for address in ["192.0.2.1", "192.0.2.2", "192.0.2.3"] {
        site.mail_passes(address);
    }

    site.follow(UPGRADE, 0..2);
    site.mail_passes("192.0.2.2");
    site.await_voters("mx1", 3);

    site.follow(BACKUP, 0..1);
    for host in ["mx1", "mx2", "mx3"] {
        site.hosts.kill(host);
        site.hosts.run(host, "rm -rf /var/lib/mxfleet/*");
    }
    site.follow(BACKUP, 1..6);
    site.await_voters("mx2", 3);
    site.mail_passes("192.0.2.3");

    follow_names(&site);
    follow_certificates(&site);
    publish_the_remaining_records(&site);
    site.follow(INSTALL, 6..7);
    free_a_recipient(&site);
    follow_filters(&mut site);
    follow_moves(&site);
    follow_a_migration(&site);

    site.hosts.kill("mx3");
    site.hosts.run("mx3", "rm -rf /var/lib/mxfleet/* /etc/mxfleet/*");
    site.mail_passes("192.0.2.1");
    site.follow(LOST_HOST, 0..1);
    site.follow(ADD_HOST, 0..2);
    site.await_voters("mx3", 3);
    site.follow(COPIES, 0..1);
    site.follow(STOLEN, 0..1);
    site.mail_passes("192.0.2.3");
    site.follow(BY_HAND, 0..2);
    assert_eq!(site.name("mx-b.relay.example")["points_at"], "mx1");

    for host in ["mx2", "mx3"] {
        site.hosts.kill(host);
        site.hosts.run(host, "rm -rf /var/lib/mxfleet/*");
    }
    site.mail_passes("192.0.2.1");
    let refused = site.hosts.try_run("mx1", "mxfleet customer add other --contact a@b.test");
    assert_eq!(refused.status.code(), Some(1));
    site.follow(LOST_QUORUM, 0..1);
    site.hosts.run("mx1", "mxfleet customer add third --contact a@b.test");
    site.mail_passes("192.0.2.1");
    assert_eq!(site.blocks.len(), 47, "every block of the guide was run");
}

/// The link that the installation prints leads to the overview.
fn open_the_console(site: &Site) {
    let block = &blocks(INSTALL)[5];
    let printed = site.hosts.run("mx1", &format!("exec 2>&1\n{}", block.script));
    let link = printed.split_whitespace().find(|word| word.contains("/login/")).unwrap();
    let page = site.hosts.run("mx1", &format!("curl -sSL --cookie '' {link}"));
    assert!(page.contains("<h1>Overview</h1>"), "{printed}{page}");
}

/// Name servers with the zone, and a key that can change only MX names.
fn follow_names(site: &Site) {
    site.follow(NAMES, 0..3);
    // A short TTL, so that moves take seconds. It must be set before the first record is published,
    // because a longer one counts as cached.
    site.hosts.run("mx1", "mxfleet settings set mx.ttl_during_move 1s");
    site.hosts.run("mx1", "mxfleet settings set mx.ttl 3s");
    site.follow(NAMES, 3..4);
    for (name, host) in [("mx-a", "mx1"), ("mx-b", "mx2"), ("mx-c", "mx3")] {
        site.await_name(&format!("{name}.relay.example"), host);
    }
    assert_eq!(site.ask("192.0.2.4", "mx-b.relay.example", "A"), "192.0.2.2");
    for server in ["192.0.2.4", "192.0.2.5"] {
        let add = |name: &str, data: &str| format!("update add {name}.relay.example 60 {data}");
        assert!(site.may_update(server, &add("mx-d", "A 192.0.2.66")), "{server}");
        assert!(site.may_update(server, "update delete mx-d.relay.example A"), "{server}");
        assert!(site.may_update(server, &add("_acme-challenge.mx-d", "TXT x")), "{server}");
        assert!(!site.may_update(server, &add("mx-d", "MX 10 mx-a")), "{server}");
        assert!(!site.may_update(server, &add("www", "A 192.0.2.66")), "{server}");
        assert_eq!(site.ask(server, "www.relay.example", "A"), "192.0.2.80");
    }
    site.follow(NAMES, 4..5);
    let row = site.hosts.run("mx1", "mxfleet --output json customer show acme");
    let row: serde_json::Value = serde_json::from_str(&row).unwrap();
    assert_eq!(row["names"].as_array().unwrap().len(), 2, "{row}");
}

/// Rspamd with Debian's configuration rejects spam.
fn follow_filters(site: &mut Site) {
    // It needs 25 seconds of CPU time for the full list of domain suffixes.
    let start = "echo example > /etc/rspamd/suffixes\n\
                 echo 'url_tld = \"/etc/rspamd/suffixes\";' > /etc/rspamd/local.d/options.inc\n\
                 systemctl start rspamd\n\
                 until ss -Hltn sport = :11333 | grep -q .; do sleep 0.1; done";
    site.hosts.run("mx1", start);
    site.follow(FILTERS, 0..1);
    site.follow(RESULTS, 0..1);
    let out = site.send("192.0.2.1", "somebody@acme.test", GTUBE);
    assert!(out.contains("<** 550 5.7.1"), "{out}");
    site.mail_passes("192.0.2.1");
    // Rspamd runs only on mx1, so the other hosts accept no mail until it is turned off.
    let out = site.send("192.0.2.2", "somebody@acme.test", "hello");
    assert!(out.contains("<** 4"), "{out}");
    site.hosts.run("mx1", "mxfleet settings set filter.rspamd ''");
}

fn follow_certificates(site: &Site) {
    let make = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90 \
                -subj / -addext subjectAltName=DNS:mx-a.relay.example \
                -keyout key.pem -out chain.pem";
    site.hosts.run("mx1", make);
    site.follow(CERTIFICATES, 0..1);
    assert!(!site.name("mx-a.relay.example")["certificate_ends"].is_null());
    // This ACME server is unreachable here; `tests/system/mx/acme.rs` has one.
    site.follow(CERTIFICATES, 1..2);
    site.hosts.run("mx1", "mxfleet settings set mx.acme_directory ''");
    site.follow(CERTIFICATES, 2..3);
    eventually("a TLSA record", SOON, || {
        site.ask("192.0.2.4", "_25._tcp.mx-a.relay.example", "TLSA").starts_with("3 1 1")
    });
    site.hosts.run("mx1", "mxfleet settings set mx.tlsa remove");
}

/// The last of the installation's next steps, and the mail server of the operators.
fn publish_the_remaining_records(site: &Site) {
    let block = site.blocks.iter().find(|block| block.place == DKIM).unwrap();
    let mut records = site.hosts.run("mx1", &block.script);
    records.push_str("relay.example. MX 10 mx-b\n MX 10 mx-c\n");
    let mut pointers = String::new();
    for n in 1..=3 {
        writeln!(records, "mx{n}.relay.example. A 192.0.2.{n}\n TXT \"v=spf1 a -all\"").unwrap();
        writeln!(pointers, "{n} PTR mx{n}.relay.example.").unwrap();
    }
    let file = "/var/lib/bind/relay.example.zone";
    let script = format!("rndc freeze\ncat >> {file} <<'END'\n{records}END\nrndc thaw");
    site.hosts.run("ns1", &script);
    set_zone(site, "2.0.192.in-addr.arpa", &pointers);
    set_zone(site, "example.net", "@ A 192.0.43.8"); // it must be public; nothing is sent to it
    // The hosts remember for a while that a record was missing.
    eventually("a clean doctor", 3 * SOON, || {
        let done = site.hosts.try_run("mx2", "mxfleet survey || true\nmxfleet doctor");
        println!("{}", String::from_utf8_lossy(&done.stdout));
        done.status.success()
    });
}

/// One host learns that a recipient does not exist, another rejects it, and the third frees it.
fn free_a_recipient(site: &Site) {
    let mut words = site.hosts.outside();
    let reject = ["smtp-sink", "-u", "nobody", "-f", "RCPT", "-B", "550 5.1.1 User unknown"];
    words.extend(reject.into_iter().chain(["192.0.2.99:26", "100"]).map(str::to_owned));
    let _server = Process::start(&words, &site.mail.path().join("rejections"));
    site.hosts.run("mx1", "mxfleet domain set acme.test --route 192.0.2.99:26");
    let send = |address| site.send(address, "jane@acme.test", "hello");
    for _ in 0..10 {
        assert!(send("192.0.2.1").contains(QUEUED));
    }
    eventually("the blacklist", SOON, || send("192.0.2.2").contains("too many failures"));
    site.follow(RECIPIENTS, 0..1);
    eventually("the end of the entry", SOON, || send("192.0.2.2").contains(QUEUED));
    site.hosts.run("mx1", "mxfleet domain set acme.test --route 192.0.2.99:25");
}

fn follow_moves(site: &Site) {
    let name = "mx-c.relay.example";
    site.follow(MOVE, 0..2);
    site.await_name(name, "mx2");
    assert_eq!(site.ask("192.0.2.4", name, "A"), "192.0.2.2");
    site.follow(MOVE, 2..3);
    site.await_name(name, "mx3");
    site.follow(DRAIN, 0..1);
    let state = || {
        let row = site.hosts.run("mx1", "mxfleet --output json host show mx3");
        serde_json::from_str::<serde_json::Value>(&row).unwrap()["state"].clone()
    };
    eventually("an empty host", SOON, || state() == "retired");
    site.follow(DRAIN, 1..2);
    site.await_name(name, "mx3");
    site.await_voters("mx1", 3);
}

/// Create or replace a zone on the name server that the hosts use.
fn set_zone(site: &Site, zone: &str, records: &str) {
    let script = format!(
        "cat > /var/lib/bind/{zone}.zone <<'END'\n\
         $TTL 1\n@ SOA ns1.relay.example. host.relay.example. 1 1h 10m 30d 1\n\
         @ NS ns1.relay.example.\n{records}\nEND\n\
         grep -q {zone} /etc/bind/named.conf.local || \
         echo 'zone \"{zone}\" {{ type primary; file \"/var/lib/bind/{zone}.zone\"; }};' \
         >> /etc/bind/named.conf.local\n\
         systemctl reset-failed named\nsystemctl restart named"
    );
    site.hosts.run("ns1", &script);
}

fn customer_has(site: &Site, [first, second]: [&str; 2]) {
    let records = format!("@ MX 10 {first}.relay.example.\n@ MX 20 {second}.relay.example.");
    set_zone(site, "acme.test", &records);
}

fn follow_a_migration(site: &Site) {
    customer_has(site, ["mx-a", "mx-b"]);
    site.hosts.run("mx1", "mxfleet settings set mx.survey_interval 1s");
    site.hosts.run("mx1", "mxfleet customer show acme");
    site.follow(MIGRATION, 0..2);
    site.follow(MIGRATION, 0..1);
    site.follow(MIGRATION, 2..3);
    let acme = || {
        let row = site.hosts.run("mx1", "mxfleet --output json migration status");
        let row: serde_json::Value = serde_json::from_str(&row).unwrap();
        row["customers"][0].clone()
    };
    eventually("a notification", SOON, || acme()["notified"] == "sent");
    assert_eq!(acme()["would_break"], true);
    site.follow(MIGRATION, 3..4);
    customer_has(site, ["mx-d", "mx-b"]);
    eventually("the customer is seen to have moved", SOON, || acme()["records"] == "moved");
    site.follow(MIGRATION, 4..5);
    eventually("the old name ends", SOON, || site.name("mx-a.relay.example")["state"] == "removed");
    assert_eq!(site.ask("192.0.2.4", "mx-a.relay.example", "A"), "");
    assert_eq!(site.ask("192.0.2.4", "mx-d.relay.example", "A"), "192.0.2.1");
}
