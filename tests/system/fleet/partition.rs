//! Network faults between nodes: mail continues on every node, and the replicated state is the same
//! afterwards.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use crate::support::fleet::Fleet;
use crate::support::load::{Load, Plan};
use crate::support::network::Network;
use crate::support::process::{output, with_clock_shifted_by};
use crate::support::sink::{Sink, SinkOptions};
use crate::support::writer::{Writer, customers};
use crate::support::{SOON, eventually};

/// The shortest duration of each fault: several election timeouts.
const FAULT: Duration = Duration::from_secs(5);

/// Three nodes in network namespaces, and a customer.
pub(super) struct Site {
    pub(super) network: Network,
    pub(super) sink: Sink,
    pub(super) fleet: Fleet,
}

impl Site {
    fn new(clock_ahead: Option<usize>) -> Self {
        Self::with(SinkOptions::default(), clock_ahead)
    }

    pub(super) fn with(customer: SinkOptions, clock_ahead: Option<usize>) -> Self {
        let network = Network::of(3);
        let here = SocketAddr::from((network.here(), 0));
        let sink = Sink::with(SinkOptions { listen: Some(here), ..customer });
        let setup = |host: usize| {
            let mut setup = network.setup(host);
            if clock_ahead == Some(host) {
                setup.wrapper.extend(with_clock_shifted_by("+10d"));
            }
            setup
        };
        let setups: Vec<_> = (0..3).map(setup).collect();
        let fleet = Fleet::with(&setups);
        fleet.nodes[0].serve("acme.test", &sink.route());
        let mut site = Self { network, sink, fleet };
        site.fleet.await_same_state();
        site
    }

    /// Inject a fault while mail and changes arrive at every node. Then remove it and compare the
    /// nodes.
    fn suffers(&mut self, what: &str, prefix: &'static str, fault: impl FnOnce(&Network, usize)) {
        let leader = self.fleet.await_leader();
        let term = self.term(leader);
        let plan = Plan { connections: 1, ..Plan::to("user@acme.test") };
        let loads: Vec<_> = (0..)
            .zip(&self.fleet.nodes)
            .map(|(n, node)| {
                Load::start(node.smtp(), &Plan { first: n * 1_000_000, ..plan.clone() })
            })
            .collect();
        let writer = Writer::start(&self.fleet.nodes, prefix);
        let begun = Instant::now();
        fault(&self.network, leader);
        // The first message may have been accepted just before the fault, and counted after it.
        let enough: Vec<usize> = loads.iter().map(|load| load.count() + 3).collect();
        std::thread::sleep(FAULT);
        eventually(&format!("{what}: mail on every node"), SOON, || {
            loads.iter().zip(&enough).all(|(load, enough)| load.count() >= *enough)
        });
        let seconds = begun.elapsed().as_secs();
        self.network.heal();
        let healed = Instant::now();
        eventually("a write after healing", SOON, || writer.resumed_after(healed).is_some());
        let present = writer.stop();
        for (load, node) in loads.into_iter().zip(&self.fleet.nodes) {
            let refusals = load.refused();
            assert!(refusals.is_empty(), "{what}: {} refused {refusals:?}", node.name());
            println!("{what}: {} took {} messages", node.name(), load.stop().len());
        }
        self.fleet.await_same_state();
        for node in &self.fleet.nodes {
            assert_eq!(customers(node, prefix), present, "{what}: {}", node.name());
        }
        let leader = self.fleet.await_leader();
        let elections = self.term(leader) - term;
        println!("{what}: {elections} terms, {} customers", present.len());
        // An isolated node starts an election about once a second. This must have a bound.
        assert!(elections <= 2 * seconds + 2, "{what}: {elections} elections in {seconds} s");
    }

    fn term(&self, node: usize) -> u64 {
        self.fleet.status(node)["term"].as_u64().unwrap()
    }

    /// All accepted messages arrive.
    fn ends(mut self) {
        for node in &self.fleet.nodes {
            node.await_empty_queue(Duration::from_secs(60));
        }
        assert!(self.sink.count() > 0);
        for node in &mut self.fleet.nodes {
            assert!(node.terminate().success());
        }
    }
}

#[test]
fn network_partitions_neither_stop_mail_nor_split_the_state() {
    let mut site = Site::new(None);
    site.suffers("the leader cut off", "wa", |network, leader| {
        network.cut(leader, (leader + 1) % 3);
        network.cut(leader, (leader + 2) % 3);
    });
    site.suffers("nobody receives from the leader", "wb", |network, leader| {
        network.cut_one_way(leader, (leader + 1) % 3);
        network.cut_one_way(leader, (leader + 2) % 3);
    });
    site.suffers("the leader receives from nobody", "wc", |network, leader| {
        network.cut_one_way((leader + 1) % 3, leader);
        network.cut_one_way((leader + 2) % 3, leader);
    });
    site.suffers("leader and one follower apart", "wd", |network, leader| {
        network.cut(leader, (leader + 1) % 3);
    });
    site.suffers("nobody reaches anybody", "we", |network, _| {
        network.cut(0, 1);
        network.cut(1, 2);
        network.cut(2, 0);
    });
    site.ends();
}

#[test]
fn packet_loss_and_a_clock_ten_days_ahead_do_no_harm() {
    let mut site = Site::new(Some(1));
    let log = std::fs::read_to_string(site.fleet.nodes[1].log()).unwrap();
    let ahead = output("date", &["-u", "-d", "+9 days", "+%F"]);
    assert!(log.as_str() > ahead.trim(), "the clock is not ahead: {log}");
    site.suffers("a clock ten days ahead", "wf", |_, _| ());
    site.suffers("one packet of five lost", "wg", |network, _| network.lose(20));
    site.ends();
}
