//! Hostile input: the node replies to each command, survives, and relays nothing that it should
//! not.

mod attacks;
mod chunking;
mod dialog;
mod flood;
mod limits;
mod recipients;
mod returns;
mod smuggling;
mod timeouts;

use std::time::Duration;

use crate::support::node::{Node, Setup};
use crate::support::sink::{Received, Sink};
use crate::support::smtp::{Reply, Smtp};
use crate::support::{SOON, message};

/// A node that serves `customer.test` from a sink.
struct Relay {
    node: Node,
    sink: Sink,
}

/// The only valid recipient.
const USER: &str = "user@customer.test";
/// A message that shows that the node still relays mail.
const CONTROL: &str = "Subject: control\r\n\r\nstill here\r\n";

impl Relay {
    fn start() -> Self {
        Self::with(&Setup::default(), Sink::start())
    }

    fn limited(limits: &[(&'static str, &str)]) -> Self {
        let limits = limits.iter().map(|&(name, value)| (name, value.to_owned())).collect();
        Self::with(&Setup { limits, ..Setup::default() }, Sink::start())
    }

    fn with(setup: &Setup, sink: Sink) -> Self {
        let node = Node::with(setup);
        node.serve("customer.test", &sink.route());
        Self { node, sink }
    }

    fn client(&self) -> Smtp {
        self.node.client()
    }

    /// A client with an accepted recipient, after the 354 reply.
    fn client_in_data(&self) -> Smtp {
        let mut client = self.client();
        for reply in client.envelope("sender@client.test", &[USER]) {
            assert_eq!(reply.code, 250, "{reply:?}");
        }
        assert_eq!(client.command("DATA").code, 354);
        client
    }

    /// Messages at the sink once the queue is empty, without the control message, which is sent
    /// here to show that the node still works.
    fn settled(&self) -> Vec<Received> {
        let reply = self.client().deliver("control@client.test", &[USER], CONTROL.as_bytes());
        assert_eq!(reply.code, 250, "the node serves the next client: {reply:?}");
        self.node.await_empty_queue(SOON);
        let mut received = self.sink.received();
        let all = received.len();
        received.retain(|received| received.from() != "control@client.test");
        assert_eq!(received.len() + 1, all, "exactly one control message arrives");
        received
    }

    /// Only the control message arrives.
    fn assert_nothing_arrives(&self) {
        let received = self.settled();
        let texts: Vec<String> = received.iter().map(|r| message::start(&r.text)).collect();
        assert!(texts.is_empty(), "{texts:#?}");
    }
}

/// There is no unexpected reply, and the next command works.
fn assert_in_step(client: &mut Smtp) {
    assert!(client.is_silent(Duration::from_millis(30)), "an answer nobody asked for");
    let reply = client.command("NOOP");
    assert_eq!(reply.code, 250, "in step: {reply:?}");
}

/// A permanent rejection with an enhanced status code of class 5.
fn assert_refused(what: &str, reply: &Reply) {
    assert!(
        (500..560).contains(&reply.code) && reply.text.starts_with("5."),
        "{what:?} is refused for good: {reply:?}"
    );
}
