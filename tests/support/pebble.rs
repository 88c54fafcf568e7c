//! Pebble, a real ACME server.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use super::ca::Ca;
use super::dns::NameServer;
use super::process::{Process, output};
use super::{SOON, eventually, free_address};

/// How long the server's certificates last; a third before that they are renewed.
pub const LIFE: Duration = Duration::from_secs(90);

/// Pebble, the ACME server for tests. It asks `dns`, and trusts nothing but what it sees there.
pub struct Pebble {
    pub address: SocketAddr,
    management: SocketAddr,
    _process: Process,
}

impl Pebble {
    pub fn start(ca: &Ca, dns: &NameServer, folder: &Path) -> Self {
        Self::start_at(free_address(), ca, dns, folder)
    }

    pub fn start_at(address: SocketAddr, ca: &Ca, dns: &NameServer, folder: &Path) -> Self {
        let (cert, key) = ca.issue(&["127.0.0.1"]);
        let management = free_address();
        let config = serde_json::json!({ "pebble": {
            "listenAddress": address.to_string(),
            "managementListenAddress": management.to_string(),
            "certificate": cert,
            "privateKey": key,
            "httpPort": 1,
            "tlsPort": 1,
            "certificateValidityPeriod": LIFE.as_secs(),
        }});
        let file = folder.join("pebble.json");
        std::fs::write(&file, config.to_string()).unwrap();
        let (file, server) = (file.display().to_string(), dns.address().to_string());
        let words = ["env", "PEBBLE_VA_NOSLEEP=1", "pebble", "-config", &file];
        let mut words = words.map(str::to_owned).to_vec();
        words.extend(["-dnsserver".to_owned(), server]);
        let log = folder.join("pebble.log");
        let mut process = Process::start(&words, &log);
        eventually("an ACME server", SOON, || {
            assert!(process.is_running(), "it ended:\n{}", process.output());
            std::net::TcpStream::connect(address).is_ok()
        });
        Self { address, management, _process: process }
    }

    pub fn directory(&self) -> String {
        format!("https://{}/dir", self.address)
    }

    /// The root of the certificates it gives, in a file.
    pub fn root(&self, folder: &Path) -> String {
        let script = format!(
            "import ssl, urllib.request as u; \
             print(u.urlopen('https://{}/roots/0', \
             context=ssl._create_unverified_context()).read().decode())",
            self.management
        );
        let file = folder.join("pebble-root.pem");
        std::fs::write(&file, output("python3", &["-c", &script])).unwrap();
        file.display().to_string()
    }
}
