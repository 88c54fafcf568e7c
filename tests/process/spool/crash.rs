//! A node is killed at random moments. Acknowledged messages are delivered, and only a kill around
//! the final dot duplicates one.

use std::time::Duration;

use mxfleet_util::testing::sample_or_full;

use crate::support::Rng;
use crate::support::fixtures::crash::{at_once, relay, settle};
use crate::support::load::{Load, Plan};

#[test]
fn kills_at_random_moments_lose_nothing() {
    let (mut node, sink) = relay();
    let bytes = |number| if number % 50 == 0 { 200_000 } else { 600 };
    let plan = Plan { bytes, ..Plan::to("user@acme.test") };
    let load = Load::start(node.smtp(), &plan);
    let mut rng = Rng::new(0x6d78);
    let mut stops = Vec::new();
    for round in 1..=sample_or_full(7, 30) {
        // Some lives are long enough to show that deliveries are recorded.
        let life_ms = if round % 6 == 0 { 2000 } else { 50 + rng.roll() % 350 };
        std::thread::sleep(Duration::from_millis(life_ms));
        node.kill();
        stops.push(at_once());
        node.restart();
    }
    settle(node, &sink, load, &stops, bytes);
}
