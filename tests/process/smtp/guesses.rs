//! Guessed recipients are deferred while their server rejects most of them.

use crate::support::node::{Node, Setup};
use crate::support::sink::{Action, Sink, Step};
use crate::support::{SOON, eventually};

const TEXT: &[u8] = b"Subject: hello\r\n\r\nhello\r\n";

fn codes(node: &Node, to: &[String]) -> Vec<u16> {
    let to: Vec<&str> = to.iter().map(String::as_str).collect();
    let replies = node.client().envelope("a@sender.test", &to);
    replies[1..].iter().map(|reply| reply.code).collect()
}

/// More than the allowance of a network.
fn addresses(name: &str, domain: &str) -> Vec<String> {
    (0..300).map(|number| format!("{name}{number}@{domain}")).collect()
}

fn send(node: &Node, to: &[String]) {
    let to: Vec<&str> = to.iter().map(String::as_str).collect();
    assert_eq!(node.client().deliver("a@sender.test", &to, TEXT).code, 250);
}

/// A node with this limit, whose server rejects `guess`, defers `later`, and ignores `tarpit`.
fn start(queued_max: &str) -> (Node, Sink) {
    let server = Sink::scripted(|step| match step {
        Step::Rcpt(to) if to.contains("guess") => Action::Reply("550 5.1.1 no such user".into()),
        Step::Rcpt(to) if to.contains("later") => Action::Reply("450 4.1.1 unverified".into()),
        Step::Rcpt(to) if to.contains("tarpit") => Action::Raw(Vec::new()),
        _ => Action::Default,
    });
    let limits = vec![("guesses_queued_max", queued_max.to_owned())];
    let node = Node::with(&Setup { limits, ..Setup::default() });
    node.serve("acme.test", &server.route());
    (node, server)
}

#[test]
fn only_unknown_recipients_of_the_attacked_domain_are_deferred() {
    let (node, server) = start("100");
    node.serve("new.test", &server.route());
    let guesses = addresses("guess", "acme.test");
    send(&node, &["jane@acme.test".into()]);
    send(&node, &guesses[..30]);
    node.await_empty_queue(SOON);
    send(&node, &addresses("tarpit", "acme.test"));

    let replies = codes(&node, &guesses);
    assert!(replies.contains(&450) && replies.iter().all(|code| [250, 450].contains(code)));
    let mixed = [guesses, vec!["jane@acme.test".into(), "postmaster@acme.test".into()]];
    eventually("the working mailbox, behind many deferred recipients", SOON, || {
        codes(&node, &mixed.concat()).ends_with(&[450, 250, 250])
    });
    assert_eq!(codes(&node, &addresses("user", "new.test")), [250; 300]);
    assert_eq!(node.metric("mxfleet_domain_under_attack{domain=\"acme.test\"}"), 1.0);
    let health = &node.json(&["host", "list"])[0]["health"];
    assert_eq!(health["attacked_domains"], serde_json::json!(["acme.test"]));
    assert!(node.admin(&["host", "list"]).contains("mx1 defers guessed recipients of acme.test"));
}

#[test]
fn guesses_are_limited_also_if_their_server_does_not_answer() {
    // A tenth of the 300 recipients counts.
    let (node, _server) = start("10");
    let guesses = addresses("tarpit", "acme.test");
    send(&node, &guesses);
    eventually("deferred guesses", SOON, || codes(&node, &guesses).contains(&450));
}

#[test]
fn guesses_that_wait_for_a_retry_do_not_count() {
    let (node, _server) = start("10");
    send(&node, &addresses("guess", "acme.test")[..30]);
    node.await_empty_queue(SOON);
    send(&node, &addresses("later", "acme.test")[..50]);
    eventually("room for a newsletter", SOON, || {
        codes(&node, &addresses("user", "acme.test")) == [250; 300]
    });
}
