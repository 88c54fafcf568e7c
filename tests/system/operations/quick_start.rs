//! The quick start, followed literally on a machine that has a route to the Internet.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use crate::support::network::Network;
use crate::support::node::PROGRAM;
use crate::support::process::{Process, attempt, stderr};
use crate::support::{eventually, scratch};

/// Timeout for starting three debug builds on a busy machine, or for a step that follows.
const UP: Duration = Duration::from_secs(120);

/// Gives the machine public addresses and default routes. It records the destination of each packet
/// that would leave it, and drops the packet. The kernel's own multicast does not count.
const SET_UP: &str = "
    ip address add 11.0.0.1/24 dev eth0
    ip address add 2a00::1/64 dev eth0 nodad
    ip route add default via 11.0.0.254
    ip route add default via 2a00::254
    echo 'nameserver 11.0.0.53' > resolv.conf
    nft 'table inet trial {
        set left4 { type ipv4_addr; flags dynamic; }
        set left6 { type ipv6_addr; flags dynamic; }
        chain out {
            type filter hook output priority 0
            oif lo accept
            ip6 daddr ff02::/16 drop
            add @left4 { ip daddr } drop
            add @left6 { ip6 daddr } drop
        }
    }'";

struct Machine {
    network: Network,
    folder: tempfile::TempDir,
}

impl Machine {
    /// The words of a command that runs `script` on the machine, in the folder of the trial.
    fn shell(&self, script: &str) -> Vec<String> {
        let (folder, programs) =
            (self.folder.path().display(), Path::new(PROGRAM).parent().unwrap());
        let script = format!(
            "cd {folder}; PATH={}:$PATH; export MXFLEET_ADMIN={folder}/mxfleet-dev/mx1/data/admin.sock\n{script}",
            programs.display()
        );
        [self.network.on(0), ["bash", "-ec", &script].map(str::to_owned).into()].concat()
    }

    /// Whether `script` succeeds, and all that it prints.
    fn run(&self, script: &str) -> (bool, String) {
        let words = self.shell(script);
        let done = attempt(&words[0], &Vec::from_iter(words[1..].iter().map(String::as_str)));
        (done.status.success(), String::from_utf8_lossy(&done.stdout).into_owned() + &stderr(&done))
    }

    fn output(&self, script: &str) -> String {
        let (has_succeeded, printed) = self.run(script);
        assert!(has_succeeded, "{script}: {printed}");
        printed
    }

    fn packets_that_left(&self) -> String {
        let rules = self.output("nft list table inet trial");
        rules.lines().filter(|line| line.contains("elements")).collect()
    }

    /// Follows all links from `first`, but only one of those that differ just in IDs or in values.
    /// Returns the number of pages.
    fn browse(&self, first: &str) -> usize {
        let origin = first.split('/').take(3).collect::<Vec<_>>().join("/");
        let (mut open, mut kinds) = (vec![first.to_owned()], BTreeSet::new());
        while let Some(url) = open.pop() {
            let (path, query) = url.split_once('?').unwrap_or((&url, ""));
            let segments = path.split('/').filter(|part| !part.contains(char::is_numeric));
            let names = query.split('&').filter_map(|pair| pair.split('=').next());
            if !kinds.insert(segments.chain(names).collect::<String>()) {
                continue;
            }
            let page = self.output(&format!("curl -sSL -b cookies -c cookies '{url}'"));
            let links =
                page.split("href=\"/").skip(1).filter_map(|rest| rest.split(['"', '#']).next());
            open.extend(links.map(|link| format!("{origin}/{}", link.replace("&amp;", "&"))));
        }
        kinds.len()
    }
}

/// The commands in the code blocks of the quick start, after the one that starts the fleet.
fn commands() -> Vec<String> {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("ops/docs/quick-start.md");
    let page = std::fs::read_to_string(page).unwrap();
    let blocks = page.split("```\n").skip(3).step_by(2);
    blocks.flat_map(str::lines).map(str::to_owned).collect()
}

#[test]
fn the_quick_start_shows_no_warning_and_sends_nothing_to_other_machines() {
    let machine = Machine { network: Network::of(1), folder: scratch() };
    machine.output(SET_UP);
    let start = "mount --bind resolv.conf /etc/resolv.conf; exec mxfleet dev --traffic";
    let mut dev = Process::start(&machine.shell(start), &machine.folder.path().join("dev.log"));
    eventually("the fleet", UP, || {
        assert!(dev.is_running(), "{}", dev.output());
        dev.output().contains("Press Ctrl-C")
    });

    let commands = commands();
    assert!(commands.contains(&"mxfleet doctor".to_owned()), "{commands:?}");
    for command in commands {
        // A script is faster than a delivery, or than a host that returns to service.
        if command.starts_with("grep") || command == "mxfleet doctor" {
            eventually(&command, UP, || machine.run(&command).0);
        }
        // The page explains this warning.
        let printed =
            machine.output(&command).replace("warning: only two voters", "").to_lowercase();
        for alarm in ["warning", "incomplete", "there may be more", "wrong", "not reached"] {
            assert!(!printed.contains(alarm), "{command}: {printed}");
        }
    }

    let links = ["operator link dev", "customer link harbor"]
        .map(|link| machine.output(&format!("mxfleet {link} 2>/dev/null")));
    for first in [links[0].trim(), links[1].trim(), "http://127.0.0.1:8025/"] {
        assert!(machine.browse(first) > 5, "{first}");
    }
    for domain in ["example.test", "example.com"] {
        for page in ["help/mx", "tools/mx", "tools/smtp", "tools/ping", "tools/traceroute"] {
            machine.output(&format!("curl -sS 'http://127.0.0.1:8025/{page}?domain={domain}'"));
        }
    }

    let sheet = dev.output();
    machine.output(sheet.lines().find_map(|line| line.strip_prefix("To stop mx3: ")).unwrap());
    eventually("mx3 is lost", UP, || machine.output("mxfleet host list").contains("lost"));
    assert!(machine.run("mxfleet doctor").1.contains("mx3: the node did not answer"));
    dev.signal("TERM");
    assert!(dev.wait().success());

    assert_eq!(machine.packets_that_left(), "");
    machine.run("echo > /dev/udp/198.51.100.1/9");
    assert!(machine.packets_that_left().contains("198.51.100.1"), "the test notices a packet");
}
