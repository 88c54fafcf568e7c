//! A network of hosts on a bridge, with faults between them.
//!
//! Packets are dropped on arrival: a host whose outgoing packets are dropped would see an error.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use super::node::Setup;
use super::process::{attempt, output};

/// Hosts on a bridge, removed on drop.
#[derive(Debug)]
pub struct Network {
    name: String,
    subnet: [u8; 3],
    hosts: usize,
}

impl Network {
    /// Create a network with this number of hosts. The test itself is on the bridge too.
    pub fn of(hosts: usize) -> Self {
        let network = Self::claim(hosts);
        let bridge = network.bridge();
        ip(&["link", "set", &bridge, "up"]);
        ip(&["addr", "add", &format!("{}/24", network.here()), "dev", &bridge]);
        for host in 0..hosts {
            network.add(host);
        }
        network
    }

    /// Reserve a subnet by creating the bridge with its name. This also avoids subnets of other
    /// test runs.
    fn claim(hosts: usize) -> Self {
        for third in 0..250 {
            let name = format!("mxnet{third}");
            let bridge = ["link", "add", &format!("{name}b"), "type", "bridge"];
            if attempt("ip", &bridge).status.success() {
                return Self { name, subnet: [10, 99, third], hosts };
            }
        }
        panic!("no subnet below 10.99.0.0/16 is free: `ip link` shows who has them");
    }

    fn add(&self, host: usize) {
        let (space, cable) = (self.space(host), format!("{}v{host}", self.name));
        ip(&["netns", "add", &space]);
        let peer = ["peer", "name", "eth0", "netns", &space];
        ip(&[&["link", "add", &cable, "type", "veth"], &peer[..]].concat());
        ip(&["link", "set", &cable, "master", &self.bridge(), "up"]);
        let address = format!("{}/24", self.address(host));
        ip(&["-n", &space, "addr", "add", &address, "dev", "eth0"]);
        ip(&["-n", &space, "link", "set", "eth0", "up"]);
        ip(&["-n", &space, "link", "set", "lo", "up"]);
    }

    /// The address of the test process.
    pub fn here(&self) -> Ipv4Addr {
        let [a, b, c] = self.subnet;
        Ipv4Addr::new(a, b, c, 254)
    }

    /// Add an address to the test process in each of `networks` /64 networks of one /48.
    pub fn ipv6_site(&self, site: u16, networks: u16) -> Vec<Ipv6Addr> {
        let [_, _, third] = self.subnet;
        let address = |n| Ipv6Addr::new(0xfd99, u16::from(third), site, n, 0, 0, 0, 1);
        let addresses: Vec<Ipv6Addr> = (0..networks).map(address).collect();
        for address in &addresses {
            // The address is unique, so duplicate address detection is not needed.
            ip(&["addr", "add", &format!("{address}/64"), "dev", &self.bridge(), "nodad"]);
        }
        addresses
    }

    /// The address of a host, counted from 0.
    pub fn address(&self, host: usize) -> Ipv4Addr {
        let [a, b, c] = self.subnet;
        Ipv4Addr::new(a, b, c, u8::try_from(host + 1).unwrap())
    }

    /// The prefix of a command that runs on a host.
    pub fn on(&self, host: usize) -> Vec<String> {
        ["ip", "netns", "exec", &self.space(host)].map(str::to_owned).to_vec()
    }

    /// The setup of a node on a host, with the standard ports.
    pub fn setup(&self, host: usize) -> Setup {
        let ip = self.address(host);
        Setup {
            name: Some(format!("mx{}", host + 1)),
            ip: Some(ip),
            cluster: Some(SocketAddr::from((ip, 4190))),
            wrapper: self.on(host),
            ..Setup::default()
        }
    }

    /// Drop packets from one host to another, but not the reverse.
    pub fn cut_one_way(&self, from: usize, to: usize) {
        self.rule(to, &format!("ip saddr {} drop", self.address(from)));
    }

    /// Drop all packets between two hosts.
    pub fn cut(&self, one: usize, other: usize) {
        self.cut_one_way(one, other);
        self.cut_one_way(other, one);
    }

    /// Drop this percentage of the packets between all hosts.
    pub fn lose(&self, percent: u32) {
        for host in 0..self.hosts {
            for other in (0..self.hosts).filter(|&other| other != host) {
                let rule = format!(
                    "ip saddr {} numgen random mod 100 < {percent} drop",
                    self.address(other)
                );
                self.rule(host, &rule);
            }
        }
    }

    /// Remove all faults.
    pub fn heal(&self) {
        for host in 0..self.hosts {
            attempt("ip", &["netns", "exec", &self.space(host), "nft", "delete table inet cut"]);
        }
    }

    /// Add a rule of nftables for the packets that arrive at a host.
    pub fn rule(&self, host: usize, rule: &str) {
        let script = format!(
            "add table inet cut; \
             add chain inet cut in {{ type filter hook input priority 0; }}; \
             add rule inet cut in {rule}"
        );
        ip(&["netns", "exec", &self.space(host), "nft", &script]);
    }

    fn bridge(&self) -> String {
        format!("{}b", self.name)
    }

    /// The network namespace of a host.
    pub fn space(&self, host: usize) -> String {
        format!("{}n{host}", self.name)
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for host in 0..self.hosts {
            // A namespace outlives its name while it has a socket, and its link with it.
            attempt("ip", &["link", "delete", &format!("{}v{host}", self.name)]);
            attempt("ip", &["netns", "delete", &self.space(host)]);
        }
        attempt("ip", &["link", "delete", &self.bridge()]);
    }
}

fn ip(arguments: &[&str]) {
    output("ip", arguments);
}
