//! Hosted MTA-STS policies (RFC 8461), with a real name server, proxy, ACME server and sender.

mod policies;
mod proxy;
mod senders;

use std::net::SocketAddr;
use std::path::PathBuf;

use crate::support::ca::Ca;
use crate::support::dns::{DnsOptions, NameServer, Software, tsig_key};
use crate::support::fleet::{Fleet, assert_succeeds, on_loopback};
use crate::support::node::{Node, Setup};
use crate::support::process::{attempt_with, output};
use crate::support::sink::{Sink, SinkOptions};
use crate::support::{SOON, eventually, scratch};

/// One zone has everything, because the name server follows aliases only within a zone.
const ZONE: &str = "test";
const ID_OWNER: &str = "_mta-sts.test";
const NAMES: [&str; 2] = ["mx-a.relay.test", "mx-b.relay.test"];
/// The fleet is the only MX of acme.test, and the backup MX of bolt.test.
const RECORDS: &str = "\
    acme MX 10 mx-a.relay\nacme MX 20 mx-b.relay\n\
    _mta-sts.acme CNAME _mta-sts\nmta-sts.acme CNAME status.relay\n\
    bolt MX 10 mail.bolt\nbolt MX 20 mx-a.relay\nmail.bolt A 127.0.0.1\n";

/// A fleet with two MX names and the customers acme and bolt, whose policies are off.
struct Site {
    fleet: Fleet,
    dns: NameServer,
    /// The server of all customers. It has a certificate for mail.bolt.test.
    sink: Sink,
    ca: Ca,
    folder: tempfile::TempDir,
}

impl Site {
    fn start(hosts: usize, max_age: &str) -> Self {
        let (key, folder) = (tsig_key("mxfleet"), scratch());
        let options = DnsOptions { key: Some(key.clone()), copies: None };
        let dns = NameServer::with(Software::Bind, &[(ZONE, RECORDS)], &options);
        let ca = Ca::new(folder.path());
        let tls = Some(ca.server(&["mail.bolt.test"]));
        let sink = Sink::with(SinkOptions { tls, ..SinkOptions::default() });
        let setup = |n| Setup {
            tsig_key: Some(key.clone()),
            dns: Some(dns.address()),
            mx_port: Some(sink.address().port()),
            ca_file: Some(ca.file().to_owned()),
            ..on_loopback(&format!("mx{n}"))
        };
        let fleet = Fleet::with(&(1..=hosts).map(setup).collect::<Vec<_>>());
        let site = Self { fleet, dns, sink, ca, folder };
        site.admin(&format!("settings set mx.zone {ZONE}"));
        site.admin(&format!("settings set mx.dns_primary {}", site.dns.address()));
        site.admin(&format!("settings set mta_sts.max_age {max_age}"));
        site.admin("settings set mx.ttl_during_move 1s");
        site.admin("settings set mx.ttl 1s");
        site.admin("settings set site.url https://status.relay.test");
        for (n, name) in (1..).zip(NAMES) {
            site.admin(&format!("host set mx{n} --address 127.0.0.1{n}"));
            site.certify(name);
            site.admin(&format!("name add {name} --host mx{n}"));
            site.await_name(name);
        }
        for (id, route) in [("acme", site.sink.route().as_str()), ("bolt", "mx")] {
            site.admin(&format!("customer add {id} --contact ops@{id}.test"));
            site.admin(&format!("domain add {id}.test --customer {id} --route {route}"));
        }
        site
    }

    fn node(&self) -> &Node {
        &self.fleet.nodes[0]
    }

    /// Run a command; returns its output, followed by its warnings.
    fn admin(&self, line: &str) -> String {
        let done = self.node().try_admin(&line.split(' ').collect::<Vec<_>>());
        assert_succeeds(line, &done);
        String::from_utf8([done.stdout, done.stderr].concat()).unwrap()
    }

    fn certify(&self, name: &str) {
        let (cert, key) = self.ca.issue(&[name]);
        self.admin(&format!("name cert add --cert {} --key {}", cert.display(), key.display()));
    }

    fn await_name(&self, name: &str) {
        eventually(name, SOON, || self.node().json(&["name", "show", name])["state"] == "active");
    }

    fn file(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Change DNS with commands of `nsupdate`.
    fn update(&self, commands: &str) {
        let (server, key) = (self.dns.address(), self.node().tsig_key().display().to_string());
        let input =
            format!("server {} {}\nzone {ZONE}\n{commands}\nsend\n", server.ip(), server.port());
        assert_succeeds(commands, &attempt_with(&["nsupdate".into(), "-k".into(), key], &input));
    }

    /// Wait until DNS has the record of `name zone`, and return its ID.
    fn id(&self) -> u64 {
        let mut text = String::new();
        eventually("the ID in DNS", SOON, || {
            text = self.dns.ask(ID_OWNER, "TXT");
            !text.is_empty() && self.admin("name zone").contains(&format!(" IN TXT {text}\n"))
        });
        text.trim_matches('"').strip_prefix("v=STSv1; id=").unwrap().parse().unwrap()
    }

    /// The policy of a domain; all hosts must have the same.
    fn policy(&self, domain: &str) -> String {
        let ask = |node: &Node| {
            let mut answer = (0, String::new());
            // An overloaded host may be out of contact for a moment.
            eventually("an answer", SOON, || {
                answer = fetch(node.http(), &format!("mta-sts.{domain}"));
                answer.0 != 503
            });
            if answer.0 == 200 { answer.1.replace("\r\n", "; ") } else { answer.0.to_string() }
        };
        let mut all: Vec<String> = Vec::new();
        eventually("the same policy on all hosts", SOON, || {
            all = self.fleet.nodes.iter().map(ask).collect();
            all.iter().all(|one| *one == all[0])
        });
        all.remove(0)
    }
}

/// The status and body of a request for the policy at `host`.
fn fetch(server: SocketAddr, host: &str) -> (u16, String) {
    let (url, host) = (format!("http://{server}/.well-known/mta-sts.txt"), format!("Host: {host}"));
    let answer = output("curl", &["-s", "--noproxy", "*", "-w", "%{http_code}", "-H", &host, &url]);
    let (body, status) = answer.split_at(answer.len() - 3);
    (status.parse().unwrap(), body.to_owned())
}
