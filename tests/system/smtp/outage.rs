//! While a customer's server is down, `--outage-recipients known` accepts the recipients that
//! received mail on any host, and few others.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use serde_json::{Value, json};

use crate::support::fixtures::outage::{OPTION, TEXT, addresses, code, codes, server, texts};
use crate::support::fleet::Fleet;
use crate::support::node::Node;
use crate::support::{SOON, eventually};

/// The check that decides about a recipient.
fn check(node: &Node, to: &str) -> Value {
    node.call(&json!({ "call": "explain_rcpt", "address": to }))["check"].clone()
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
