//! Tests of the test harness: a fault that is not made proves nothing.

use crate::support::SOON;
use crate::support::message;
use crate::support::node::Node;
use crate::support::sink::{Action, Sink, Step};
use crate::support::smtp::Smtp;

#[test]
fn the_sink_keeps_the_exact_text_and_follows_its_script() {
    let sink = Sink::scripted(|step| match step {
        Step::Rcpt(to) if to.contains("busy") => Action::Reply("450 4.2.1 busy".into()),
        _ => Action::Default,
    });
    let text = message::text(5, 3000);
    let mut client = Smtp::greeted(sink.address());
    let replies = client.envelope("a@b.test", &["busy@acme.test"]);
    assert_eq!(replies[1].line(), "450 4.2.1 busy");
    client.command("RSET");
    assert_eq!(client.deliver("a@b.test", &["user@acme.test"], &text).code, 250);
    let received = sink.await_count(1, SOON);
    message::assert_same("the text", &received[0].text, &text);
}

#[test]
fn asking_for_an_unknown_metric_or_label_fails() {
    let node = std::panic::AssertUnwindSafe(Node::start());
    assert_eq!(node.metric("mxfleet_smtp_replies_total{code=\"599\"}"), 0.0);
    for wrong in ["mxfleet_typo", "mxfleet_typo{a=\"b\"}", "mxfleet_build_info{a=\"b\"}"] {
        assert!(std::panic::catch_unwind(|| node.metric(wrong)).is_err(), "{wrong}");
    }
}
