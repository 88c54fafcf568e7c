//! A machine with Caddy and the example of its configuration, an ACME server, and a sender's
//! MTA-STS client. It has a network of its own, because they all need the standard ports.

use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::process::Output;

use super::Site;
use crate::support::network::Network;
use crate::support::process::{Process, attempt};
use crate::support::{SOON, eventually};

pub(super) struct Proxy {
    /// The prefix of a command that runs on the machine.
    inside: Vec<String>,
    /// The table of `postfix-mta-sts-resolver`, as Postfix names it.
    table: String,
    _processes: Vec<Process>,
    _network: Network,
}

impl Proxy {
    pub(super) fn start(site: &Site) -> Self {
        let (network, path) = (Network::of(1), |name: &str| site.file(name).display().to_string());
        let here = network.here();
        site.update(&format!("update add status.relay.test 1 A {}", network.address(0)));
        forward_dns(UdpSocket::bind((here, 53)).unwrap(), site.dns.address());
        let hosts = site.fleet.nodes.iter().map(|node| {
            let front = TcpListener::bind((here, 0)).unwrap();
            let address = front.local_addr().unwrap().to_string();
            forward(front, node.http());
            address
        });
        // The first host is down.
        let hosts: Vec<String> = [format!("{here}:1")].into_iter().chain(hosts).collect();
        write_files(site, &format!("nameserver {here}\n"));
        let setup = format!(
            "mount --bind {} /etc/resolv.conf && exec env -i PATH=\"$PATH\" HOME={} \"$@\"",
            path("resolv.conf"),
            path("home")
        );
        let inside = [network.on(0), words(&["sh", "-c", &setup, "sh"])].concat();
        let start = |log: &str, command: &[&str]| {
            Process::start(&[inside.clone(), words(command)].concat(), &site.file(log))
        };
        let (pebble, quick) = (path("pebble.json"), "PEBBLE_VA_NOSLEEP=1");
        let pebble =
            start("pebble.log", &[quick, "PEBBLE_WFE_NONCEREJECT=0", "pebble", "-config", &pebble]);
        eventually("an ACME server", SOON, || {
            let get = ["curl", "-skf", "-o", &path("root.pem"), "https://127.0.0.1:15000/roots/0"];
            run(&inside, &get).status.success()
        });
        let example = concat!(env!("CARGO_MANIFEST_DIR"), "/ops/caddy/Caddyfile");
        let caddy = [
            &format!("SSL_CERT_FILE={}", site.ca.file().display()),
            &format!("MXFLEET_HOSTS={}", hosts.join(" ")),
            "MXFLEET_SITE=status.relay.test",
            "ACME_DIRECTORY=https://127.0.0.1:14000/dir",
        ];
        let caddy =
            start("caddy.log", &[&caddy[..], &["caddy", "run", "--config", example]].concat());
        let roots = format!("SSL_CERT_FILE={}", path("root.pem"));
        let sender = start("sender.log", &[&roots, "mta-sts-daemon", "-c", &path("sender.yml")]);
        Self {
            table: format!("socketmap:unix:{}:postfix", path("sender.sock")),
            inside: [inside, vec![roots]].concat(),
            _processes: vec![pebble, caddy, sender],
            _network: network,
        }
    }

    /// The status and body of a request; the status is `000` without a valid certificate.
    pub(super) fn get(&self, url: &str) -> String {
        let done = run(&self.inside, &["curl", "-s", "-m", "20", "-w", "%{http_code}", url]);
        let answer = String::from_utf8(done.stdout).unwrap();
        let (body, status) = answer.split_at(answer.len() - 3);
        format!("{status} {body}")
    }

    /// The names that Postfix would accept for a domain, in order; empty without a policy.
    pub(super) fn allowed(&self, domain: &str) -> Vec<String> {
        let answer = String::from_utf8(attempt("postmap", &["-q", domain, &self.table]).stdout);
        let answer = answer.unwrap();
        let names = answer.split(' ').find_map(|word| word.trim().strip_prefix("match="));
        let mut names =
            words(&names.map(|all| all.split(':').collect::<Vec<_>>()).unwrap_or_default());
        names.sort();
        names
    }
}

fn write_files(site: &Site, resolver: &str) {
    let (cert, key) = site.ca.issue(&["127.0.0.1"]);
    let pebble = serde_json::json!({ "pebble": {
        "listenAddress": "127.0.0.1:14000",
        "managementListenAddress": "127.0.0.1:15000",
        "certificate": cert,
        "privateKey": key,
        "httpPort": 80,
        "tlsPort": 443,
    }});
    let sender = serde_json::json!({ "path": site.file("sender.sock"), "cache_grace": 0 });
    std::fs::write(site.file("pebble.json"), pebble.to_string()).unwrap();
    std::fs::write(site.file("sender.yml"), sender.to_string()).unwrap();
    std::fs::write(site.file("resolv.conf"), resolver).unwrap();
}

fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(ToString::to_string).collect()
}

fn run(inside: &[String], command: &[&str]) -> Output {
    let arguments = inside[1..].iter().map(String::as_str).chain(command.iter().copied());
    attempt(&inside[0], &arguments.collect::<Vec<_>>())
}

fn forward(front: TcpListener, server: SocketAddr) {
    let copy = |mut from: TcpStream, mut to: TcpStream| {
        std::thread::spawn(move || {
            let _ = std::io::copy(&mut from, &mut to);
            let _ = to.shutdown(std::net::Shutdown::Write);
        });
    };
    std::thread::spawn(move || {
        for client in front.incoming().flatten() {
            let Ok(back) = TcpStream::connect(server) else { continue };
            copy(client.try_clone().unwrap(), back.try_clone().unwrap());
            copy(back, client);
        }
    });
}

/// Ends when nobody asks any more, because a later network may have the same address.
fn forward_dns(front: UdpSocket, server: SocketAddr) {
    let (back, mut packet) = (UdpSocket::bind("127.0.0.1:0").unwrap(), [0; 4096]);
    front.set_read_timeout(Some(SOON)).unwrap();
    back.set_read_timeout(Some(SOON)).unwrap();
    std::thread::spawn(move || -> std::io::Result<()> {
        loop {
            let (size, client) = front.recv_from(&mut packet)?;
            back.send_to(&packet[..size], server)?;
            let size = back.recv(&mut packet)?;
            front.send_to(&packet[..size], client)?;
        }
    });
}
