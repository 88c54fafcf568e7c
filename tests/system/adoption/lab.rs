//! A real Postfix as an MX host, with customers' servers and their DNS on loopback addresses.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::Output;

use crate::support::ca::Ca;
use crate::support::dns::{NameServer, Software};
use crate::support::node::{Node, PROGRAM, Setup};
use crate::support::postfix::without_overridden;
use crate::support::process::{attempt, output, stderr};
use crate::support::sink::{Sink, SinkOptions};
use crate::support::smtp::{Smtp, connect_from};
use crate::support::{SOON, await_listening, eventually, free_address, scratch};

/// The servers have the addresses `$NET.1` to this one, each with these ports.
pub const SERVERS: u8 = 40;
const PORTS: [u16; 2] = [25, 2525];

/// Files by name. In them, `$DIR` is their folder, and `$NET` the network of the servers. `zone`
/// has the records below `test.`, and the first line of `postmap` the tables to index.
pub type Files = BTreeMap<String, String>;

/// The files in a text in which a line `== NAME` begins each.
pub fn files(text: &str) -> Files {
    let parts = text.split("\n== ").skip(1).map(|part| part.split_once('\n').unwrap());
    parts.map(|(name, content)| (name.to_owned(), format!("{content}\n"))).collect()
}

/// One message. Its subject identifies it.
#[derive(Debug, Clone)]
pub struct Mail {
    pub client: Ipv4Addr,
    pub from: String,
    pub to: String,
}

impl Mail {
    pub fn new(from: &str, to: &str) -> Self {
        Self { client: Ipv4Addr::LOCALHOST, from: from.to_owned(), to: to.to_owned() }
    }

    /// Returns the code of the last reply.
    pub fn send(&self, server: SocketAddr, subject: &str) -> u16 {
        let mut client = Smtp::over(connect_from(self.client, server));
        assert_eq!((client.reply().code, client.command("EHLO mx.partner.test").code), (220, 250));
        let text = format!("From: a@partner.test\r\nSubject: {subject}\r\n\r\nhello\r\n");
        let reply = client.deliver(&self.from, &[&self.to], text.as_bytes());
        assert!(!reply.is_closed(), "{self:?}: {reply:?}");
        client.command("QUIT");
        reply.code
    }
}

/// Postfix and its surroundings, stopped on drop.
pub struct Lab {
    pub postfix: SocketAddr,
    pub sinks: Vec<Sink>,
    /// The first three numbers of the servers' addresses.
    pub network: String,
    dns: NameServer,
    folder: tempfile::TempDir,
}

impl Lab {
    pub fn start(files: &Files) -> Self {
        let (folder, postfix) = (scratch(), free_address());
        let [high, low] = postfix.port().to_be_bytes();
        // Below 127.128.0.0, other tests have addresses.
        let network = format!("127.{}.{low}", high | 128);
        let path = folder.path().display().to_string();
        let prepare = "chmod 755 . && mkdir etc queue data && chown postfix data";
        output("sh", &["-ec", &format!("cd {path}; {prepare}")]);
        let fill =
            |text: &str| text.replace("$DIR", &format!("{path}/etc")).replace("$NET", &network);
        for (name, text) in files {
            let text = match name.as_str() {
                "main.cf" => without_overridden(&format!("{text}{}", own_parameters(&path))),
                "master.cf" => format!("{postfix} inet n - n - - smtpd\n{text}{SERVICES}"),
                _ => text.clone(),
            };
            std::fs::write(format!("{path}/etc/{name}"), fill(&text)).unwrap();
        }
        // Postfix waits for files that have just been changed.
        output("sh", &["-ec", &format!("touch -d '1 minute ago' {path}/etc/*")]);
        for table in fill(&files["postmap"]).split_whitespace() {
            output("postmap", &["-c", &format!("{path}/etc"), table]);
        }
        let dns = NameServer::start(Software::Bind, &[("test", &fill(&files["zone"]))]);
        let resolver = format!("nameserver {}\n", dns.on_port_53());
        std::fs::write(format!("{path}/resolv.conf"), resolver).unwrap();
        let sinks = sinks(&network, folder.path());
        let lab = Self { postfix, sinks, network, dns, folder };
        let start = format!(
            "mount --bind {path}/resolv.conf /etc/resolv.conf; postfix -c {path}/etc start"
        );
        output("unshare", &["--mount", "sh", "-ec", &start]);
        await_listening(postfix);
        lab
    }

    /// A file or folder of the lab.
    pub fn path(&self, name: &str) -> String {
        self.folder.path().join(name).display().to_string()
    }

    /// Run the import, which must print a file.
    pub fn import(&self, options: &[&str]) -> Output {
        let folder = self.path("etc");
        let done =
            attempt(PROGRAM, &[&["import", "postfix", "--config-dir", &folder], options].concat());
        assert!(matches!(done.status.code(), Some(0 | 3)), "{}", stderr(&done));
        done
    }

    /// A node that has the same DNS as Postfix, and this desired state.
    pub fn node(&self, file: &[u8]) -> Node {
        // Hundreds of handshakes at once make the servers greet so late that mail takes the next one.
        let limits = vec![("outbound_connections_max", "32".to_owned())];
        let node = Node::with(&Setup { dns: Some(self.dns.address()), limits, ..Setup::default() });
        std::fs::write(self.path("fleet.toml"), file).unwrap();
        node.admin(&["apply", &self.path("fleet.toml")]);
        node
    }

    /// Wait until Postfix has made an attempt for each message, and has logged it.
    pub fn await_attempts(&self) {
        // Files move in this order, except for bounces.
        let find =
            ["incoming", "active", "incoming", "active"].map(|q| self.path(&format!("queue/{q}")));
        let find = [&find.each_ref().map(String::as_str)[..], &["-type", "f"]].concat();
        eventually("an idle Postfix", 4 * SOON, || {
            let found = attempt("find", &find);
            found.status.success() && found.stdout.is_empty()
        });
        let mark = format!("end of attempts {}", free_address());
        Mail::new("a@partner.test", &format!("\"{mark}\"@nowhere.invalid")).send(self.postfix, "");
        eventually("the end of the log", SOON, || self.log().contains(&mark));
    }

    pub fn log(&self) -> String {
        std::fs::read_to_string(self.path("mail.log")).unwrap_or_default()
    }

    /// The servers and recipients that each message has arrived at, by subject, without bounces.
    pub fn arrivals(&self) -> BTreeMap<String, Vec<String>> {
        let mut arrivals: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for sink in &self.sinks {
            for message in sink.received().iter().filter(|message| !message.from().is_empty()) {
                let text = String::from_utf8_lossy(&message.text);
                let subject = text.lines().find_map(|line| line.strip_prefix("Subject: ")).unwrap();
                let places = message
                    .to()
                    .into_iter()
                    .map(|to| format!("{} {}", sink.address(), to.to_lowercase()));
                arrivals.entry(subject.to_owned()).or_default().extend(places);
            }
        }
        arrivals
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        attempt("postfix", &["-c", &self.path("etc"), "abort"]);
    }
}

fn sinks(network: &str, folder: &Path) -> Vec<Sink> {
    let tls = Ca::new(folder).server(&["sink.test"]);
    let addresses = (1..=SERVERS).flat_map(|n| PORTS.map(|port| format!("{network}.{n}:{port}")));
    let sink = |address: String| {
        let (listen, tls) = (Some(address.parse().unwrap()), Some(tls.clone()));
        Sink::with(SinkOptions { listen, tls, ..SinkOptions::default() })
    };
    addresses.map(sink).collect()
}

fn own_parameters(folder: &str) -> String {
    format!(
        "queue_directory = {folder}/queue\ndata_directory = {folder}/data\n\
         maillog_file = {folder}/mail.log\nmaillog_file_prefixes = /\n\
         inet_interfaces = 127.0.0.1\ninet_protocols = ipv4\nmynetworks = 127.0.0.9\n\
         smtpd_peername_lookup = no\nin_flow_delay = 0\nalias_maps =\n\
         default_process_limit = 10\nsmtp_connection_cache_on_demand = no\n"
    )
}

const SERVICES: &str = "\
    pickup unix n - n 60 1 pickup\ncleanup unix n - n - 0 cleanup\nqmgr unix n - n 5 1 qmgr\n\
    tlsmgr unix - - n 1000? 1 tlsmgr\nrewrite unix - - n - - trivial-rewrite\n\
    bounce unix - - n - 0 bounce\ndefer unix - - n - 0 bounce\ntrace unix - - n - 0 bounce\n\
    verify unix - - n - 1 verify\nflush unix n - n 1000? 0 flush\n\
    proxymap unix - - n - - proxymap\nsmtp unix - - n - - smtp\n\
    relay unix - - n - - smtp -o syslog_name=postfix/relay\nerror unix - - n - - error\n\
    retry unix - - n - - error\ndiscard unix - - n - - discard\nlmtp unix - - n - - lmtp\n\
    anvil unix - - n - 1 anvil\nscache unix - - n - 1 scache\n\
    postlog unix-dgram n - n - 1 postlogd\n";
