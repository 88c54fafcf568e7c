//! Three hosts with default timers on the worst supported paths: 400 ms, 2% loss and 5 Mbit/s.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use mxfleet_cluster::timers;

use crate::support::fixtures::copies::{Queue, await_line, deferring};
use crate::support::fleet::Fleet;
use crate::support::network::Network;
use crate::support::node::{Node, Setup};
use crate::support::process::Process;
use crate::support::sink::{Sink, SinkOptions};
use crate::support::{SOON, eventually, message, scratch};

const DELAY_LINE: &str = include_str!("../../support/delay_line.py");
/// Its copy takes longer than any timeout between hosts.
const LARGE_BYTES: usize = 8_000_000;
const TIMEOUT: Duration = Duration::from_mins(2);

fn with_default_timers(mut setup: Setup) -> Setup {
    setup.wrapper.extend(["env", "-u", timers::TEST_VARIABLE].map(str::to_owned));
    setup
}

fn doctor(node: &Node) -> serde_json::Value {
    serde_json::from_slice(&node.try_admin(&["doctor", "--output", "json"]).stdout).unwrap()
}

#[test]
fn distant_hosts_join_copy_large_mail_survive_a_loss_and_drain() {
    let (network, logs) = (Network::of(3), scratch());
    let _lines = [0, 1, 2].map(|host| {
        let mut words = network.on(host);
        words.extend(["python3", "-c", DELAY_LINE, "200", "2", "5"].map(str::to_owned));
        words.extend([1, 2].map(|next| network.address((host + next) % 3).to_string()));
        let line = Process::start(&words, &logs.path().join(host.to_string()));
        eventually("the delay line", SOON, || line.output().starts_with("ready"));
        line
    });
    let is_down = Arc::new(AtomicBool::new(true));
    let listen = Some((network.here(), 0).into());
    let server = Sink::with(SinkOptions { listen, ..deferring(&is_down) });
    let mut fleet = Fleet::with(&[0, 1, 2].map(|host| with_default_timers(network.setup(host))));
    fleet.nodes[2].serve("acme.test", &server.route());
    fleet.await_same_state();
    let mut queue = Queue { fleet, server, is_down };
    let (one, two) = (&queue.fleet.nodes[0], &queue.fleet.nodes[1]);

    let (text, mut client) = (message::text(1, LARGE_BYTES), one.client());
    client.set_timeout(TIMEOUT);
    std::thread::scope(|scope| {
        let large = scope.spawn(|| client.deliver(&message::sender(1), &["late@acme.test"], &text));
        queue.send(0, 2..=10);
        assert_eq!(large.join().unwrap().code, 250);
    });
    assert_eq!(one.metric("mxfleet_messages_accepted_without_copy_total"), 0.0);
    let paths = doctor(two)["paths"].as_array().unwrap().clone();
    assert_eq!(paths.iter().filter(|it| it["round_trip_seconds"].as_f64() > Some(0.35)).count(), 6);

    queue.fleet.nodes[0].kill();
    let (two, three) = (&queue.fleet.nodes[1], &queue.fleet.nodes[2]);
    eventually("the takeover", TIMEOUT, || two.queued() + three.queued() == 10);
    let (leaving, staying) = if two.queued() > three.queued() { (two, 2) } else { (three, 1) };
    leaving.admin(&["host", "retire", "mx1", "--force"]);
    leaving.admin(&["host", "drain", leaving.name()]);
    eventually("the drain", TIMEOUT, || {
        leaving.json(&["host", "show", leaving.name()])["state"] == "retired"
    });
    queue.deliver_once(&[staying], 10);
    let large = queue.server.received().into_iter().find(|one| one.number() == Some(1)).unwrap();
    message::assert_same("the large message", large.original(), &text);
}

#[test]
fn a_broken_path_is_named_on_every_host() {
    let network = Network::of(3);
    let mut fleet = Fleet::with(&[0, 1, 2].map(|host| network.setup(host)));
    let leader = fleet.await_leader();
    let other = (leader + 1) % 3;
    network.cut(leader, other);
    await_line(&fleet.nodes[other], "this host receives no changes");
    let pair =
        format!("between mx{} and mx{} is broken", leader.min(other) + 1, leader.max(other) + 1);
    for node in &fleet.nodes {
        eventually("the finding", SOON, || doctor(node).to_string().contains(&pair));
    }
}
