//! A refusal of the text is final only if no other form of the message passes.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;

use parking_lot::Mutex;

use crate::support::SOON;
use crate::support::node::Node;
use crate::support::sink::{Action, Sink, SinkOptions, Step};

const TO: [&str; 3] = ["jane@acme.test", "ghost@acme.test", "joe@acme.test"];

fn long_text() -> String {
    format!("Subject: invoice\r\n\r\n{}\r\n", "<td>1</td>".repeat(300))
}

/// Relay a text with a long line. `judge` sees the number of each transaction and its recipients.
fn relay(to: &[&str], judge: fn(usize, &[String]) -> Action) -> (Node, Sink) {
    let seen = Mutex::new((0, Vec::new()));
    let sink = Sink::scripted(move |step| {
        let (number, recipients) = &mut *seen.lock();
        match step {
            Step::Mail(_) => (*number, *recipients) = (*number + 1, Vec::new()),
            Step::Rcpt(to) => recipients.push((*to).to_owned()),
            Step::Dot => return judge(*number, recipients),
            Step::Connect | Step::Hello(_) | Step::Data | Step::Other(_) => {}
        }
        Action::Default
    });
    let node = Node::start();
    node.serve("acme.test", &sink.route());
    assert_eq!(node.client().deliver("a@sender.test", to, long_text().as_bytes()).code, 250);
    (node, sink)
}

fn first_gets(number: usize, reply: &str) -> Action {
    if number == 1 { Action::Raw(format!("{reply}\r\n").into()) } else { Action::Default }
}

fn longest_line(sink: &Sink) -> usize {
    let last = sink.received().pop().unwrap();
    last.text.split(|byte| *byte == b'\n').map(<[u8]>::len).max().unwrap() - 1
}

#[test]
fn long_lines_are_folded_in_the_same_attempt_if_they_may_be_the_reason() {
    let judges: [fn(usize, &[String]) -> Action; 3] = [
        |number, _| first_gets(number, "550 maximum allowed line length is 998 octets"),
        |number, _| first_gets(number, "451 4.6.0 line too long"),
        |number, _| first_gets(number, "554 5.6.0 malformed\r\n421 closing the connection"),
    ];
    for judge in judges {
        let (node, sink) = relay(&TO, judge);
        node.await_empty_queue(SOON);
        assert_eq!((sink.received().pop().unwrap().to(), longest_line(&sink)), (TO.into(), 998));
    }
}

#[test]
fn a_later_attempt_folds_after_a_lost_connection_but_not_after_greylisting() {
    let (node, sink) = relay(&TO, |number, _| match number {
        1 => Action::Drop,
        _ => Action::Default,
    });
    node.deliver_all(SOON);
    assert_eq!(longest_line(&sink), 998);
    let (node, sink) = relay(&TO, |number, _| first_gets(number, "451 4.7.1 greylisted"));
    node.deliver_all(SOON);
    assert_eq!(longest_line(&sink), 3000);
}

#[test]
fn one_unknown_recipient_does_not_fail_the_others_or_change_their_text() {
    let (node, sink) = relay(&TO, |_, to| match to.iter().any(|to| to.contains("ghost")) {
        true => Action::Reply("550 5.1.1 User unknown".into()),
        false => Action::Default,
    });
    node.deliver_all(SOON);
    let received = sink.received();
    let mut reached: Vec<&str> = received.iter().flat_map(|mail| mail.to()).collect();
    reached.sort_unstable();
    assert_eq!(reached, ["jane@acme.test", "joe@acme.test"]);
    assert!(received.iter().all(|mail| mail.original() == long_text().as_bytes()));
}

#[test]
fn a_message_that_passes_in_no_form_fails_with_the_reply_of_the_server() {
    let (node, _sink) = relay(&TO, |number, _| {
        Action::Reply(format!("554 5.7.1 identified as spam in transaction {number}"))
    });
    for to in TO {
        let line = node.await_log(&format!("to=<{to}>"));
        assert!(line.contains("status=bounced") && line.contains("in transaction 2"), "{line}");
    }
    node.await_empty_queue(SOON);
}

#[test]
fn eight_bit_text_is_converted_only_after_a_server_without_8bitmime_has_refused_it() {
    for (keyword, refusals, expected) in
        [("DSN", 1, "Gr=C3=BC=C3=9Fe"), ("DSN", 0, "Grüße"), ("8BITMIME", 1, "")]
    {
        let dots = AtomicUsize::new(0);
        let script = move |step: &Step<'_>| match step {
            Step::Dot if dots.fetch_add(1, SeqCst) < refusals => Action::Reply("554 no".into()),
            _ => Action::Default,
        };
        let (keywords, script) = (vec![keyword], Some(Box::new(script) as _));
        let (node, sink) =
            (Node::start(), Sink::with(SinkOptions { keywords, script, ..Default::default() }));
        node.serve("acme.test", &sink.route());
        let text = "Subject: x\r\n\r\nGrüße\r\n".as_bytes();
        assert_eq!(node.client().deliver("a@sender.test", &TO[..1], text).code, 250);
        node.await_empty_queue(SOON);
        let text =
            String::from_utf8(sink.received().pop().map_or(Vec::new(), |it| it.text)).unwrap();
        assert_eq!(text.lines().last().unwrap_or_default(), expected, "{keyword}");
    }
}
