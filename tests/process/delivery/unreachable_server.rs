//! Mail waits while a customer's server cannot be reached.

use crate::support::SOON;
use crate::support::load::{Load, Plan};
use crate::support::node::{Node, Setup};
use crate::support::sink::Sink;

#[test]
fn mail_waits_until_an_unreachable_server_returns() {
    let address = crate::support::free_address();
    let node = Node::with(&Setup {
        limits: vec![
            ("probe_pause_min", "\"200ms\"".into()),
            ("probe_pause_max", "\"500ms\"".into()),
        ],
        ..Setup::default()
    });
    node.serve("acme.test", &address.to_string());
    let plan = Plan { end: 200, ..Plan::to("user@acme.test") };
    assert_eq!(Load::start(node.smtp(), &plan).finish().len(), 200);
    node.await_log("status=deferred");
    assert_eq!(node.queued(), 200);
    let options = crate::support::sink::SinkOptions { listen: Some(address), ..Default::default() };
    let sink = Sink::with(options);
    sink.await_count(200, SOON);
    node.await_empty_queue(SOON);
    assert_eq!(sink.count(), 200);
}
