//! Real name servers, BIND, Knot and PowerDNS, that answer for a test's zones on a loopback port.

use std::collections::HashMap;
use std::fmt::Write as _;
use std::net::{SocketAddr, UdpSocket};
use std::path::Path;
use std::sync::{LazyLock, mpsc};

use test_servers::dns::serve;

use super::process::Process;
use super::{SOON, eventually, free_address, scratch};

/// The name server software.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Software {
    /// ISC BIND.
    Bind,
    /// Knot DNS.
    Knot,
    /// PowerDNS, see [`super::powerdns`].
    PowerDns,
}

/// A running name server, stopped on drop.
#[derive(Debug)]
pub struct NameServer {
    address: SocketAddr,
    words: Vec<String>,
    origin: String,
    copies: bool,
    process: Process,
    folder: tempfile::TempDir,
}

/// Options of a name server.
#[derive(Debug, Default, Clone)]
pub struct DnsOptions {
    /// The key for updates (output of `tsig-keygen`).
    pub key: Option<String>,
    /// The primary of its zones. They are transferred only at the start.
    pub copies: Option<SocketAddr>,
}

/// A name server inside this process that answers NXDOMAIN to every question. Nodes use it instead
/// of the machine's resolver, whose answers and delays differ from one machine to the next.
pub fn empty_name_server() -> SocketAddr {
    static SERVER: LazyLock<SocketAddr> = LazyLock::new(|| {
        let (sender, address) = mpsc::channel();
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.unwrap().block_on(async {
                sender.send(serve(HashMap::new()).await.0).unwrap();
                std::future::pending::<()>().await;
            });
        });
        address.recv().unwrap()
    });
    *SERVER
}

/// A new TSIG key, as written by `tsig-keygen`.
pub fn tsig_key(name: &str) -> String {
    super::process::output("tsig-keygen", &["-a", "hmac-sha256", name])
}

impl NameServer {
    /// Serve these zones, given as origin and records. SOA and NS are added.
    pub fn start(software: Software, zones: &[(&str, &str)]) -> Self {
        Self::with(software, zones, &DnsOptions::default())
    }

    /// A server with which all mail from `sender.test` passes SPF, and so is credible.
    pub fn for_credible_senders() -> Self {
        Self::start(Software::Bind, &[("sender.test", "@ TXT \"v=spf1 +all\"")])
    }

    /// Serve these zones with these options.
    pub fn with(software: Software, zones: &[(&str, &str)], options: &DnsOptions) -> Self {
        let folder = scratch();
        let address = free_address();
        for (origin, records) in zones {
            if options.copies.is_some() {
                continue;
            }
            write_zone(folder.path(), origin, records, 1);
        }
        let origins = zones.iter().map(|&(origin, _)| origin);
        let words = match software {
            Software::Bind => bind(folder.path(), address, origins, options),
            Software::Knot => knot(folder.path(), address, origins, options),
            Software::PowerDns => {
                let key = options.key.as_deref().map(|key| (key_name(key), key_secret(key)));
                super::powerdns::command(folder.path(), address, origins, key)
            }
        };
        let process = Process::start(&words, &folder.path().join("log"));
        let origin = zones[0].0.to_owned();
        let copies = options.copies.is_some();
        let mut server = Self { address, words, origin, copies, process, folder };
        server.await_answers();
        server
    }

    /// Send it a signal: after `STOP` it does not answer until `CONT`.
    pub fn signal(&self, name: &str) {
        self.process.signal(name);
    }

    /// Replace the server by one that answers each question with bytes that are no DNS message.
    pub fn corrupt(&mut self) {
        self.process.kill();
        let socket = UdpSocket::bind(self.address).unwrap();
        std::thread::spawn(move || {
            let mut question = [0; 512];
            while let Ok((_, client)) = socket.recv_from(&mut question) {
                let _ = socket.send_to(&[0xff; 40], client);
            }
        });
    }

    /// Start the server again, with `prefix` before its command.
    pub fn restart_with(&mut self, prefix: &[String]) {
        self.words = [prefix, &self.words].concat();
        self.restart();
    }

    /// Stop the server.
    pub fn stop(&mut self) {
        self.process.kill();
    }

    /// Start the server again; a secondary transfers its zones first.
    pub fn restart(&mut self) {
        self.process.kill();
        if self.copies {
            std::fs::remove_file(zone_file(self.folder.path(), &self.origin)).unwrap();
        }
        self.process = Process::start(&self.words, &self.folder.path().join("log"));
        self.await_answers();
    }

    /// Replace the records of a zone.
    pub fn replace(&mut self, origin: &str, records: &str) {
        write_zone(self.folder.path(), origin, records, 2);
        self.process.kill();
        self.process = Process::start(&self.words, &self.folder.path().join("log"));
        self.await_answers();
    }

    /// The data of the records that it returns, one per line.
    pub fn ask(&self, name: &str, kind: &str) -> String {
        let port = self.address.port().to_string();
        let server = format!("@{}", self.address.ip());
        super::process::output("dig", &[&server, "-p", &port, "+short", "+norec", name, kind])
            .trim()
            .to_owned()
    }

    /// The TTL that it returns, in seconds.
    pub fn ttl(&self, name: &str) -> Option<u32> {
        let port = self.address.port().to_string();
        let server = format!("@{}", self.address.ip());
        let words = [&server, "-p", &port, "+noall", "+answer", "+norec", name, "A"];
        let answer = super::process::output("dig", &words);
        answer.split_whitespace().nth(1).map(|ttl| ttl.parse().unwrap())
    }

    /// All records of its first zone but the SOA, sorted.
    pub fn records(&self) -> Vec<String> {
        let (server, port) = (format!("@{}", self.address.ip()), self.address.port().to_string());
        let words = [&server, "-p", &port, "+noall", "+answer", &self.origin, "AXFR"];
        let zone = super::process::output("dig", &words);
        let records = zone.lines().filter(|line| line.split_whitespace().nth(3) != Some("SOA"));
        let mut records: Vec<String> = records.map(str::to_owned).collect();
        records.sort_unstable();
        records
    }

    /// Its address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// An address for `resolv.conf`, which has no ports. Questions to it reach this server.
    pub fn on_port_53(&self) -> std::net::IpAddr {
        let [high, low] = self.address.port().to_be_bytes();
        let front = UdpSocket::bind((std::net::Ipv4Addr::new(127, 53, high, low), 53)).unwrap();
        let (address, server) = (front.local_addr().unwrap().ip(), self.address);
        std::thread::spawn(move || {
            let (back, mut packet) = (UdpSocket::bind("127.0.0.1:0").unwrap(), [0; 4096]);
            while let Ok((size, client)) = front.recv_from(&mut packet) {
                back.send_to(&packet[..size], server).unwrap();
                let size = back.recv(&mut packet).unwrap();
                front.send_to(&packet[..size], client).unwrap();
            }
        });
        address
    }

    fn await_answers(&mut self) {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        socket.set_read_timeout(Some(std::time::Duration::from_millis(50))).unwrap();
        let question = soa_question(&self.origin);
        eventually("a name server that answers", SOON, || {
            assert!(self.process.is_running(), "it ended:\n{}", self.process.output());
            let _ = socket.send_to(&question, self.address);
            let mut answer = [0; 512];
            let got = socket.recv(&mut answer).unwrap_or(0);
            got > 12 && answer[3] & 0x0f == 0
        });
    }
}

fn write_zone(folder: &Path, origin: &str, records: &str, serial: u32) {
    let head = format!(
        "$ORIGIN {origin}.\n$TTL 1\n@ SOA ns host {serial} 3600 600 86400 1\n@ NS ns\n\
         ns A 127.0.0.1\n"
    );
    std::fs::write(zone_file(folder, origin), head + records + "\n").unwrap();
}

fn zone_file(folder: &Path, origin: &str) -> std::path::PathBuf {
    folder.join(format!("{origin}.zone"))
}

fn bind<'a>(
    folder: &Path,
    address: SocketAddr,
    origins: impl Iterator<Item = &'a str>,
    options: &DnsOptions,
) -> Vec<String> {
    let mut text = format!(
        "options {{ directory \"{folder}\"; pid-file none; session-keyfile \"{folder}/key\";\n\
         listen-on port {port} {{ 127.0.0.1; }}; listen-on-v6 {{ none; }};\n\
         recursion no; dnssec-validation no; minimal-responses yes; notify no; }};\n\
         controls {{ }};\n",
        folder = folder.display(),
        port = address.port(),
    );
    let mut role = "type primary; allow-transfer { any; };".to_owned();
    if let Some(key) = &options.key {
        text.push_str(key);
        write!(role, " allow-update {{ key {}; }};", key_name(key)).unwrap();
    }
    if let Some(from) = options.copies {
        role = format!("type secondary; primaries {{ {} port {}; }};", from.ip(), from.port());
    }
    for origin in origins {
        let file = zone_file(folder, origin);
        writeln!(text, "zone \"{origin}\" {{ {role} file \"{}\"; }};", file.display()).unwrap();
    }
    let config = folder.join("named.conf");
    std::fs::write(&config, text).unwrap();
    words(&["/usr/sbin/named", "-g", "-n", "1", "-c"], &config)
}

fn knot<'a>(
    folder: &Path,
    address: SocketAddr,
    origins: impl Iterator<Item = &'a str>,
    options: &DnsOptions,
) -> Vec<String> {
    let mut text = format!(
        "server:\n  rundir: \"{folder}\"\n  listen: {ip}@{port}\n\
         database:\n  storage: \"{folder}\"\n\
         log:\n  - target: stderr\n    any: info\n",
        folder = folder.display(),
        ip = address.ip(),
        port = address.port(),
    );
    assert!(options.copies.is_none(), "BIND is the one that copies");
    let mut role = "";
    if let Some(key) = &options.key {
        let secret = key_secret(key);
        write!(
            text,
            "key:\n  - id: {name}\n    algorithm: hmac-sha256\n    secret: {secret}\n\
             acl:\n  - id: update\n    key: {name}\n    action: update\n",
            name = key_name(key),
        )
        .unwrap();
        role = "    acl: update\n";
    }
    text.push_str("zone:\n");
    for origin in origins {
        let file = zone_file(folder, origin);
        write!(text, "  - domain: {origin}\n    file: \"{}\"\n{role}", file.display()).unwrap();
    }
    let config = folder.join("knot.conf");
    std::fs::write(&config, text).unwrap();
    words(&["/usr/sbin/knotd", "-c"], &config)
}

/// `key "NAME" { ... };`
fn key_name(key: &str) -> &str {
    key.split('"').nth(1).unwrap()
}

fn key_secret(key: &str) -> &str {
    key.split('"').nth(3).unwrap()
}

fn words(program: &[&str], config: &Path) -> Vec<String> {
    let mut words: Vec<String> = program.iter().map(|&word| word.to_owned()).collect();
    words.push(config.display().to_string());
    words
}

/// An SOA query without a resolver, since the test's own resolver would prove nothing.
fn soa_question(origin: &str) -> Vec<u8> {
    let mut question = vec![0, 7, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in origin.split('.') {
        question.push(u8::try_from(label.len()).unwrap());
        question.extend_from_slice(label.as_bytes());
    }
    question.extend_from_slice(&[0, 0, 6, 0, 1]);
    question
}
