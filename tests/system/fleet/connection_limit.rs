//! A customer's server has a limit of connections for all hosts together.

use std::time::{Duration, Instant};

use crate::support::fleet::Fleet;
use crate::support::load::{Load, Plan};
use crate::support::sink::{Action, Sink, Step};
use crate::support::{eventually, is_long_run};

const LIMIT: usize = 5;
/// Messages for the server, and how long it needs for each.
const BACKLOG: (u64, Duration) = (1500, Duration::from_millis(10));
const LONG_BACKLOG: (u64, Duration) = (20_000, Duration::from_millis(20));

#[test]
fn three_hosts_with_a_backlog_never_exceed_the_limit_of_a_server() {
    let time = deliver_with(3);
    if is_long_run() {
        let ratio = time.as_secs_f64() / deliver_with(1).as_secs_f64();
        println!("three hosts take {time:?}, {ratio:.2} times as long as a single one");
    }
}

/// Deliver all messages with this number of hosts. Returns how long it took.
fn deliver_with(hosts: u64) -> Duration {
    let (messages, pause) = if is_long_run() { LONG_BACKLOG } else { BACKLOG };
    let server = Sink::scripted(move |step| {
        if matches!(step, Step::Dot) {
            std::thread::sleep(pause);
        }
        Action::Default
    });
    let fleet = Fleet::start(usize::try_from(hosts).unwrap());
    let first = &fleet.nodes[0];
    let limit = LIMIT.to_string();
    first.admin(&["customer", "add", "acme", "--contact", "ops@acme.test"]);
    let add = ["domain", "add", "acme.test", "--customer", "acme", "--route", &server.route()];
    first.admin(&[&add[..], &["--connections-max", &limit]].concat());
    for node in &fleet.nodes {
        eventually("the domain", crate::support::SOON, || {
            node.try_admin(&["domain", "show", "acme.test"]).status.success()
        });
    }
    let start = Instant::now();
    let loads = (0..).zip(&fleet.nodes).map(|(host, node)| {
        let (first, end) = (host * messages / hosts, (host + 1) * messages / hosts);
        let pause = Duration::ZERO;
        Load::start(node.smtp(), &Plan { first, end, pause, ..Plan::to("user@acme.test") })
    });
    let accepted: usize =
        loads.collect::<Vec<_>>().into_iter().map(|load| load.finish().len()).sum();
    assert_eq!(accepted as u64, messages);
    server.await_count(accepted, Duration::from_secs(300));
    let time = start.elapsed();
    assert!(server.open_max() <= LIMIT, "{} connections", server.open_max());
    let mut numbers = Vec::new();
    server.each(|received| numbers.push(received.number().unwrap()));
    numbers.sort_unstable();
    assert_eq!(numbers, (0..messages).collect::<Vec<_>>());
    time
}
