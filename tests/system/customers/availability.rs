//! Outages appear on the status page by themselves.

use std::time::{Duration, Instant};

use serde_json::Value;

use crate::support::eventually;
use crate::support::fleet::Fleet;
use crate::support::node::{Node, http_get};

const TIMEOUT: Duration = Duration::from_secs(90);
/// The shortest `host.lost_after`.
const LOST_AFTER: Duration = Duration::from_secs(10);

fn await_status(node: &Node, what: &str, is_right: impl Fn(&Value) -> bool) -> Value {
    let mut status = Value::Null;
    eventually(what, TIMEOUT, || {
        status = serde_json::from_str(&http_get(node.http(), "/api/v1/status").unwrap().1).unwrap();
        is_right(&status)
    });
    status
}

fn down_ms(availability: &Value) -> u64 {
    let days = availability["days"].as_array().unwrap();
    assert_eq!((days.len(), &days[0]["known_ms"]), (90, &0.into()));
    days.iter().map(|day| day["down_ms"].as_u64().unwrap()).sum()
}

#[test]
fn a_lost_host_is_an_outage_of_that_host_only() {
    let mut fleet = Fleet::start(3);
    fleet.nodes[0].admin(&["settings", "set", "host.lost_after", "10s"]);
    let leader = fleet.await_leader();
    let other = (leader + 1) % 3;
    let name = fleet.nodes[leader].name().to_owned();
    // A leader that was frozen must not take its own absence for one of the fleet.
    fleet.nodes[leader].process().signal("STOP");
    let status = await_status(&fleet.nodes[other], "the outage", |s| s["outages"][0].is_object());
    let outage = &status["outages"][0];
    assert_eq!((outage["server"].as_str(), &outage["ends"]), (Some(&*name), &Value::Null));
    let page = |node: &Node, path: &str| http_get(node.http(), path).unwrap().1;
    eventually("the answer", TIMEOUT, || {
        page(&fleet.nodes[other], "/").contains("Your mail is not affected")
    });
    for path in ["/", "/history", "/feed.atom"] {
        assert!(page(&fleet.nodes[other], path).contains(&format!("{name} is down")), "{path}");
    }
    fleet.nodes[leader].process().signal("CONT");
    let status = await_status(&fleet.nodes[leader], "its end", |status| {
        status["outages"][0]["ends"].is_string() && status["status"] == "good"
    });
    assert_eq!(status["outages"].as_array().unwrap().len(), 1, "{}", status["outages"]);
    assert_eq!(down_ms(&status["availability"]), 0);
    for server in status["servers"].as_array().unwrap() {
        assert_eq!(down_ms(&server["availability"]) > 0, server["name"] == *name);
    }
    assert!(page(&fleet.nodes[leader], "/history").contains(&format!("{name} was down")));
}

#[test]
fn a_time_without_any_host_is_not_available_but_a_restart_is_no_outage() {
    let mut node = Node::start();
    node.admin(&["settings", "set", "host.lost_after", "1h"]);
    node.terminate();
    node.restart();
    let status = await_status(&node, "data", |status| status["availability"]["percent"] == "100");
    assert_eq!(status["outages"], serde_json::json!([]));
    node.admin(&["settings", "set", "host.lost_after", "10s"]);
    node.kill();
    let killed = Instant::now();
    std::thread::sleep(LOST_AFTER);
    let stopped = killed.elapsed();
    node.restart();
    let status = await_status(&node, "the outage", |status| status["outages"][0].is_object());
    assert_eq!(status["outages"][0]["title"], "The service was interrupted");
    for availability in [&status["availability"], &status["servers"][0]["availability"]] {
        assert!(u128::from(down_ms(availability)) >= stopped.as_millis(), "{availability}");
    }
}
