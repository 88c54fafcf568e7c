//! Outages appear on the status page by themselves.

use std::time::{Duration, Instant};

use mxfleet_util::duration::millis;

use crate::support::fixtures::availability::{await_status, downtime};
use crate::support::node::Node;

/// The shortest `host.lost_after`.
const LOST_AFTER: Duration = Duration::from_secs(10);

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
        assert!(millis(downtime(availability)) >= millis(stopped), "{availability}");
    }
}
