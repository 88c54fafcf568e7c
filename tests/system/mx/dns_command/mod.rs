//! `[dns] command`, with a PowerDNS that can be changed only through its API.

mod faults;
mod providers;

use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::support::ca::Ca;
use crate::support::dns::{NameServer, Software};
use crate::support::fleet::{Fleet, on_loopback};
use crate::support::node::{Node, Setup};
use crate::support::pebble::Pebble;
use crate::support::{SOON, await_listening, eventually, powerdns, scratch};

const ZONE: &str = "relay.test";
const NAME: &str = "mx-a.relay.test";
const ADAPTERS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/ops/dns");
/// Records of others, also where the fleet needs to publish.
const FOREIGN: &str = "@ MX 10 www\n@ TXT \"v=spf1 -all\"\nwww 77 A 127.0.0.80\n* A 127.0.0.80\n\
                       www HINFO \"a\" \"b\"\n_acme-challenge.mx-a 77 TXT \"another; client\"\n\
                       _25._tcp.www TLSA 3 1 1 abcd";

/// The provider, and the files of the operator.
struct Provider {
    server: NameServer,
    ca: Ca,
    folder: tempfile::TempDir,
}

impl Provider {
    fn start() -> Self {
        let (server, folder) =
            (NameServer::start(Software::PowerDns, &[(ZONE, FOREIGN)]), scratch());
        await_listening(powerdns::api(server.address()));
        let provider = Self { server, ca: Ca::new(folder.path()), folder };
        std::fs::write(provider.file("key"), format!("{}\n", powerdns::API_KEY)).unwrap();
        provider
    }

    fn file(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// The adapter for PowerDNS with its arguments.
    fn adapter(&self) -> Vec<String> {
        let url = format!("http://{}", powerdns::api(self.server.address()));
        vec![format!("{ADAPTERS}/powerdns"), url, self.file("key").display().to_string()]
    }

    /// A command that runs this script, until the next call replaces it. The script runs in the
    /// folder, with the adapter as `publish`. Its input is kept in the file `runs`.
    fn script(&self, script: &str) -> Vec<String> {
        let (folder, adapter) = (self.folder.path().display(), self.adapter().join(" "));
        let text =
            format!("cd {folder}\npublish() {{ {adapter}; }}\ntee -a runs | {{ {script}\n}}\n");
        std::fs::write(self.file("new"), text).unwrap();
        std::fs::rename(self.file("new"), self.file("script")).unwrap();
        vec!["sh".to_owned(), self.file("script").display().to_string()]
    }

    /// The input of each run of the script.
    fn runs(&self) -> Vec<Value> {
        let text = std::fs::read_to_string(self.file("runs")).unwrap_or_default();
        text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
    }

    fn setup(&self, dns_command: Vec<String>) -> Setup {
        Setup { dns_command, acme_ca: Some(self.ca.file().to_owned()), ..Setup::default() }
    }

    /// A fleet of `count` hosts with this setup that has its zone here.
    fn fleet(&self, count: usize, setup: &Setup) -> Fleet {
        let host = |number| {
            let Setup { name, cluster, .. } = on_loopback(&format!("mx{number}"));
            Setup { name, cluster, ..setup.clone() }
        };
        let fleet = Fleet::with(&(1..=count).map(host).collect::<Vec<_>>());
        let (node, server) = (&fleet.nodes[0], self.server.address().to_string());
        for (setting, value) in [
            ("mx.zone", ZONE),
            ("mx.dns_servers", &server),
            ("mx.ttl_during_move", "1s"),
            ("mx.ttl", "2s"),
        ] {
            node.admin(&["settings", "set", setting, value]);
        }
        node.admin(&["host", "set", "mx1", "--address", "127.0.0.11", "--address", "::1"]);
        if count > 1 {
            node.admin(&["host", "set", "mx2", "--address", "127.0.0.12"]);
        }
        fleet
    }

    /// Start an ACME server, and let the fleet use it and publish TLSA records.
    fn certify(&self, node: &Node) -> Pebble {
        let pebble = Pebble::start(&self.ca, &self.server, self.folder.path());
        node.admin(&["settings", "set", "mx.tlsa", "publish"]);
        node.admin(&["settings", "set", "mx.acme_directory", &pebble.directory()]);
        pebble
    }
}

fn show(node: &Node, name: &str) -> Value {
    node.json(&["name", "show", name])
}

fn await_host(node: &Node, name: &str, host: &str) {
    eventually(&format!("{name} at {host}"), SOON * 3, || {
        let row = show(node, name);
        row["points_at"] == host && row["moves_to"].is_null()
    });
}

/// Wait until the output of a command has these words, and return it.
fn await_words(node: &Node, command: &[&str], words: &str) -> String {
    let mut printed = String::new();
    eventually(&format!("{words:?} from {command:?}"), SOON * 2, || {
        printed = node.admin(command);
        printed.contains(words)
    });
    printed
}

fn reload(fleet: &mut Fleet) {
    fleet.nodes.iter_mut().for_each(|node| node.process().signal("HUP"));
}

fn text(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}
