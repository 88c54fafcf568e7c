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

fn addresses(name: &str, domain: &str) -> Vec<String> {
    (0..100).map(|number| format!("{name}{number}@{domain}")).collect()
}

#[test]
fn only_unknown_recipients_of_the_attacked_domain_are_deferred() {
    let server = Sink::scripted(|step| match step {
        Step::Rcpt(to) if to.contains("guess") => Action::Reply("550 5.1.1 no such user".into()),
        _ => Action::Default,
    });
    let limits = vec![("guesses_per_hour_max", "4".to_owned())];
    let node = Node::with(&Setup { limits, ..Setup::default() });
    node.serve("acme.test", &server.route());
    node.serve("new.test", &server.route());
    let guesses = addresses("guess", "acme.test");
    let to: Vec<&str> = guesses.iter().map(String::as_str).chain(["jane@acme.test"]).collect();
    assert_eq!(node.client().deliver("a@sender.test", &to[100..], TEXT).code, 250);
    assert_eq!(node.client().deliver("a@sender.test", &to[..100], TEXT).code, 250);
    node.await_empty_queue(SOON);

    let replies = codes(&node, &guesses);
    assert!(replies.contains(&450) && replies.iter().all(|code| [250, 450].contains(code)));
    let mixed = [guesses.clone(), vec!["jane@acme.test".into(), "postmaster@acme.test".into()]];
    eventually("the working mailbox, behind many deferred recipients", SOON, || {
        codes(&node, &mixed.concat()).ends_with(&[450, 250, 250])
    });
    assert_eq!(codes(&node, &addresses("user", "new.test")), [250; 100]);
    assert_eq!(node.metric("mxfleet_domain_under_attack{domain=\"acme.test\"}"), 1.0);
    let health = &node.json(&["host", "list"])[0]["health"];
    assert_eq!(health["attacked_domains"], serde_json::json!(["acme.test"]));
    assert!(node.admin(&["host", "list"]).contains("mx1 defers guessed recipients of acme.test"));
}

#[test]
fn guesses_are_limited_also_if_their_server_defers_them_or_does_not_answer() {
    let server = Sink::scripted(|step| match step {
        Step::Rcpt(to) if to.contains("greylist") => Action::Reply("450 4.1.1 unverified".into()),
        Step::Rcpt(_) => Action::Raw(Vec::new()),
        _ => Action::Default,
    });
    // A tenth of the 100 recipients counts, and this client is known, so it may have twice the limit.
    let limits = vec![("guesses_queued_max", "5".to_owned())];
    let node = Node::with(&Setup { limits, ..Setup::default() });
    for domain in ["greylist.test", "tarpit.test"] {
        node.serve(domain, &server.route());
        let guesses = addresses("guess", domain);
        let to: Vec<&str> = guesses.iter().map(String::as_str).collect();
        assert_eq!(node.client().deliver("a@sender.test", &to, TEXT).code, 250);
        eventually("deferred guesses", SOON, || codes(&node, &guesses).contains(&450));
    }
}
