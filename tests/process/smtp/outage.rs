//! While a customer's server is down, `--outage-recipients known` accepts the recipients that
//! received mail on any host, and few others.

use serde_json::{Value, json};

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::support::fleet::Fleet;
use crate::support::node::{Node, Setup};
use crate::support::sink::{Action, Sink, Step};
use crate::support::{SOON, eventually};

const TEXT: &[u8] = b"Subject: hello\r\n\r\nhello\r\n";
const OPTION: [&str; 5] = ["domain", "set", "acme.test", "--outage-recipients", "known"];

fn addresses(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|n| format!("{prefix}{n}@acme.test")).collect()
}

fn texts(addresses: &[String]) -> Vec<&str> {
    addresses.iter().map(String::as_str).collect()
}

/// The replies to these recipients in one transaction.
fn codes(node: &Node, to: &[String]) -> Vec<u16> {
    let replies = node.client().envelope("a@sender.test", &texts(to));
    replies[1..=to.len()].iter().map(|reply| reply.code).collect()
}

fn code(node: &Node, to: &str) -> u16 {
    codes(node, &[to.to_owned()])[0]
}

/// The check that decides about a recipient.
fn check(node: &Node, to: &str) -> Value {
    node.call(&json!({ "call": "explain_rcpt", "address": to }))["check"].clone()
}

/// A server with the recipients `user*`, and the switch that makes it close every connection.
fn server() -> (Sink, Arc<AtomicBool>) {
    let is_down = Arc::new(AtomicBool::new(false));
    let switch = Arc::clone(&is_down);
    let sink = Sink::scripted(move |step| match step {
        _ if is_down.load(Ordering::SeqCst) => Action::Drop,
        Step::Rcpt(to) if !to.contains("user") => Action::Reply("550 5.1.1 User unknown".into()),
        _ => Action::Default,
    });
    (sink, switch)
}

#[test]
fn a_host_that_never_saw_them_accepts_the_known_recipients_and_few_others() {
    let (server, is_down) = server();
    let mut fleet = Fleet::start(3);
    let known = addresses("user", 200);
    fleet.nodes[0].serve("acme.test", &server.route());
    // The blacklist remembers accepted mail too, for some days.
    fleet.nodes[0].admin(&["domain", "set", "acme.test", "--blacklist", "off"]);
    assert_eq!(fleet.nodes[0].client().deliver("a@sender.test", &texts(&known), TEXT).code, 250);
    fleet.nodes[0].await_empty_queue(SOON);
    is_down.store(true, Ordering::SeqCst);
    let invented = addresses("invented", 10_000);
    assert_eq!(codes(&fleet.nodes[0], &invented[..200]), [250; 200], "without the option");

    // Only now is it switched on, and no host has noticed the outage.
    fleet.nodes[0].admin(&OPTION);
    let last = &fleet.nodes[2];
    eventually("the option", SOON, || check(last, &invented[0]) == "outage");
    eventually("the known ones", SOON, || known.iter().all(|to| check(last, to) == "all"));
    let mut others = BTreeMap::<u16, usize>::new();
    for (round, invented) in invented.chunks(500).enumerate() {
        let known = &known[round * 10..][..10];

        let mut replies = codes(last, &[invented, known].concat());
        assert_eq!(replies.split_off(500), [250; 10]);
        replies.into_iter().for_each(|code| *others.entry(code).or_default() += 1);
    }
    assert_eq!(others, BTreeMap::from([(250, 20), (450, 9980)]));
    for to in ["USER7@acme.test", "user7+shop@acme.test", "postmaster@acme.test"] {
        assert_eq!(code(last, to), 250, "{to}");
    }
    let mut pipelining = last.client();
    pipelining.envelope("a@sender.test", &["new@acme.test"]);
    assert_eq!(pipelining.command("DATA").code, 451);

    fleet.nodes[1].admin(&["forget", "user7@acme.test", "--yes"]);
    eventually("it is forgotten", SOON, || code(last, "user7@acme.test") == 450);
    fleet.nodes[2].restart();
    eventually("the table", SOON, || check(&fleet.nodes[2], "user8@acme.test") == "all");
    fleet.await_same_state();
}

#[test]
fn a_server_that_works_gets_mail_for_any_number_of_new_recipients() {
    let (server, is_down) = server();
    let limits = [("callout_pause", "100ms"), ("callout_timeout", "30s")];
    let limits = limits.map(|(name, time)| (name, format!("\"{time}\""))).to_vec();
    let node = Node::with(&Setup { limits, ..Setup::default() });
    node.serve("acme.test", &server.route());
    node.admin(&OPTION);
    assert_eq!(codes(&node, &addresses("new", 210)), [250; 210]);
    assert_eq!(server.connections(), 10, "one test for each 20 that need none");
    is_down.store(true, Ordering::SeqCst);
    let accepted = codes(&node, &addresses("next", 100)).into_iter().filter(|code| *code == 250);
    assert_eq!(accepted.count(), 20);
    is_down.store(false, Ordering::SeqCst);
    eventually("the end of the outage", SOON, || code(&node, "last@acme.test") == 250);
    assert_eq!(codes(&node, &addresses("later", 100)), [250; 100]);
}

#[test]
fn nobody_is_rejected_for_good_while_the_server_is_down() {
    let (server, is_down) = server();
    let limits =
        ["callout_timeout", "callout_pause"].map(|name| (name, "\"5m\"".to_owned())).to_vec();
    let node = Node::with(&Setup { limits, ..Setup::default() });
    node.serve("acme.test", &server.route());
    node.admin(&[&OPTION[..], &["--verify", "callout"]].concat());
    assert_eq!(node.client().deliver("a@sender.test", &["user1@acme.test"], TEXT).code, 250);
    node.await_empty_queue(SOON);
    assert_eq!(code(&node, "gone@acme.test"), 550);
    is_down.store(true, Ordering::SeqCst);
    let replies = codes(&node, &addresses("invented", 100));
    assert_eq!(replies, [[250; 20].as_slice(), &[450; 80]].concat());
    assert_eq!((code(&node, "user1@acme.test"), code(&node, "gone@acme.test")), (250, 450));

    let list = node.folder().join("list");
    std::fs::write(&list, "listed\n").unwrap();
    node.admin(&["domain", "set", "acme.test", "--recipients", list.to_str().unwrap()]);
    eventually("the known recipient", SOON, || code(&node, "user1@acme.test") == 250);
    assert_eq!((code(&node, "listed@acme.test"), code(&node, "gone@acme.test")), (250, 450));
    node.admin(&["domain", "set", "acme.test", "--verify", "off"]);
    assert_eq!((code(&node, "listed@acme.test"), code(&node, "gone@acme.test")), (250, 450));
    node.admin(&["domain", "set", "acme.test", "--outage-recipients", "all"]);
    assert_eq!(code(&node, "gone@acme.test"), 550);
}
