//! While a customer's server is down, `--outage-recipients known` accepts the recipients that
//! received mail on any host, and few others.

use std::sync::atomic::Ordering;

use crate::support::fixtures::outage::{OPTION, TEXT, addresses, code, codes, server};
use crate::support::node::{Node, Setup};
use crate::support::{SOON, eventually};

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
