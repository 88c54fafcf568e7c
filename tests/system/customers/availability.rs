//! The downtime of a host appears on the status page by itself.

use std::time::Duration;

use serde_json::{Value, json};

use crate::support::eventually;
use crate::support::fixtures::availability::{TIMEOUT, await_status, downtime};
use crate::support::fleet::Fleet;
use crate::support::node::{Node, http_get};

#[test]
fn a_lost_host_has_a_downtime_but_the_service_has_no_outage() {
    let mut fleet = Fleet::start(3);
    fleet.nodes[0].admin(&["settings", "set", "host.lost_after", "10s"]);
    let leader = fleet.await_leader();
    let other = (leader + 1) % 3;
    let name = fleet.nodes[leader].name().to_owned();
    // A leader that was frozen must not take its own absence for one of the fleet.
    fleet.nodes[leader].process().signal("STOP");
    await_status(&fleet.nodes[other], "the downtime", |status| {
        let mut servers = status["servers"].as_array().unwrap().iter();
        servers.any(|server| downtime(&server["availability"]) > Duration::ZERO)
    });
    let page = |node: &Node, path: &str| http_get(node.http(), path).unwrap().1;
    eventually("the answer", TIMEOUT, || {
        page(&fleet.nodes[other], "/").contains("Your mail is not affected")
    });
    fleet.nodes[leader].process().signal("CONT");
    let status = await_status(&fleet.nodes[leader], "its end", |status| {
        let was_down = |server: &Value| downtime(&server["availability"]) > Duration::ZERO;
        status["status"] == "good" && status["servers"].as_array().unwrap().iter().any(was_down)
    });
    assert_eq!(status["outages"], json!([]));
    assert_eq!(downtime(&status["availability"]), Duration::ZERO);
    for server in status["servers"].as_array().unwrap() {
        assert_eq!(downtime(&server["availability"]) > Duration::ZERO, server["name"] == *name);
    }
    assert!(page(&fleet.nodes[leader], "/history").contains("There have been no outages"));
    assert!(!page(&fleet.nodes[leader], "/feed.atom").contains("outage"));
}
