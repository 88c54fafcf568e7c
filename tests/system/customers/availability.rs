//! Outages appear on the status page by themselves.

use std::time::Duration;

use serde_json::Value;

use crate::support::eventually;
use crate::support::fixtures::availability::{TIMEOUT, await_status, downtime};
use crate::support::fleet::Fleet;
use crate::support::node::{Node, http_get};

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
    assert_eq!(downtime(&status["availability"]), Duration::ZERO);
    for server in status["servers"].as_array().unwrap() {
        assert_eq!(downtime(&server["availability"]) > Duration::ZERO, server["name"] == *name);
    }
    assert!(page(&fleet.nodes[leader], "/history").contains(&format!("{name} was down")));
}
