//! Answers, weights and keys of DNS lists, with BIND.

use crate::support::dns::{NameServer, Software};
use crate::support::node::{Node, Setup, http_get};
use crate::support::sink::Sink;
use crate::support::{SOON, eventually};

const TO: &str = "info@acme.test";

fn relay(dns: &NameServer, lists: &str) -> (Node, Sink) {
    let node = Node::with(&Setup { dns: Some(dns.address()), ..Setup::default() });
    let server = Sink::start();
    node.serve("acme.test", &server.route());
    node.admin(&["settings", "set", "filter.dns_lists", lists]);
    (node, server)
}

fn is_rejected(node: &Node, client: &str) -> bool {
    node.admin(&["explain", "rcpt", TO, "--client", client]).contains("is listed at")
}

#[test]
fn only_the_named_answers_count_with_their_weights() {
    let karma = "2.0.0.127 A 127.0.0.2\n1.2.0.192 A 127.0.0.1\n2.2.0.192 A 127.0.0.2\n\
                 3.2.0.192 A 127.0.0.3\n4.2.0.192 A 127.0.0.2\n4.2.0.192 A 127.0.0.1";
    let dns = NameServer::start(Software::Bind, &[("karma.test", karma)]);
    let (node, _server) = relay(&dns, "karma.test=127.0.0.[2;5..7]*2, karma.test=127.0.0.1*-2");
    let rejected = [1, 2, 3, 4, 5].map(|last| is_rejected(&node, &format!("192.0.2.{last}")));
    assert_eq!(rejected, [false, true, false, false, false]);
}

#[test]
fn an_answer_for_everybody_is_no_entry_from_the_first_client_on() {
    let test = "2.0.0.127 A 127.0.0.2";
    let block = format!("{test}\n1.2.0.192 A 127.0.0.2\n2.2.0.192 A 127.0.0.2");
    let zones = [("block.test", &*block), ("allow.test", test), ("dead.test", test)];
    let mut dns = NameServer::start(Software::Bind, &zones);
    let (node, _server) = relay(&dns, "block.test,allow.test*-2,dead.test");
    assert!(is_rejected(&node, "192.0.2.1") && !is_rejected(&node, "192.0.2.3"));
    dns.replace("allow.test", "* A 127.0.0.255");
    dns.replace("dead.test", "* A 127.0.0.2");
    eventually("the new zones", SOON, || dns.ask("a.dead.test", "A").contains("127.0.0.2"));
    assert!(is_rejected(&node, "192.0.2.2"), "the allowlist is over its quota");
    assert!(!is_rejected(&node, "192.0.2.4"), "the blocklist is abandoned");
    eventually("alerts", SOON, || {
        let failing = |list| node.metric(&format!("mxfleet_dns_list_failing{{list=\"{list}\"}}"));
        ["block.test", "allow.test", "dead.test"].map(failing) == [0.0, 1.0, 1.0]
    });
}

#[test]
fn an_error_for_one_client_does_not_suspend_the_list_for_others() {
    let block = "2.0.0.127 A 127.0.0.2\n1.2.0.192 A 127.255.255.254\n2.2.0.192 A 127.0.0.2";
    let dns = NameServer::start(Software::Bind, &[("block.test", block)]);
    let (node, _server) = relay(&dns, "block.test");
    assert!(!is_rejected(&node, "192.0.2.1") && is_rejected(&node, "192.0.2.2"));
}

#[test]
fn a_recipient_without_filters_does_not_spare_another_the_mark_of_a_listed_client() {
    let block = "2.0.0.127 A 127.0.0.2\n9.0.0.127 A 127.0.0.2";
    let dns = NameServer::start(Software::Bind, &[("block.test", block)]);
    let (node, server) = relay(&dns, "block.test");
    node.serve("bolt.test", &server.route());
    node.admin(&["domain", "set", "acme.test", "--filter", "off", "--dmarc", "tag"]);
    node.admin(&["domain", "set", "bolt.test", "--filter", "tag"]);
    let second = |client| {
        let mut client = super::filters::client_from(&node, client);
        client.envelope("jane@elsewhere.test", &[TO, "info@bolt.test"])[2].code
    };
    assert_eq!(["127.0.0.8", "127.0.0.9"].map(second), [250, 452]);
}

#[test]
fn the_key_of_a_list_is_shown_nowhere() {
    let key = "k7q2m9x4c1v8b5n3z6w0r2t4y7";
    let zone = format!("{key}.zen.paid.test");
    let records = format!("2.0.0.127 A 127.0.0.2\n9.0.0.127 A 127.0.0.2\n9.0.0.127 TXT \"{key}\"");
    let dns = NameServer::start(Software::Bind, &[(&zone, &records)]);
    let (mut node, server) = relay(&dns, "");
    let lists = format!("{zone},{key}.missing.paid.test");
    let set = node.try_admin(&["settings", "set", "filter.dns_lists", &lists]);
    let mut shown = vec![String::from_utf8([set.stdout, set.stderr].concat()).unwrap()];
    assert!(shown[0].contains("paid.test #2 does not work"), "{shown:?}");
    let send = || {
        let mut client = super::filters::client_from(&node, "127.0.0.9");
        client.deliver("jane@elsewhere.test", &[TO], b"Subject: x\r\n\r\n").line()
    };
    shown.push(send());
    assert!(shown[1].ends_with("is listed at paid.test: ***"), "{shown:?}");
    node.admin(&["domain", "set", "acme.test", "--filter", "tag"]);
    send();
    shown.push(String::from_utf8(server.await_count(1, SOON).remove(0).text).unwrap());
    for command in ["settings list", "cluster audit", "trace --status rejected"] {
        shown.push(node.admin(&command.split(' ').collect::<Vec<_>>()));
    }
    shown.push(http_get(node.metrics(), "/metrics").unwrap().1);
    shown.extend([node.await_log("is listed at"), node.process().output()]);
    for text in shown {
        assert!(!text.contains(key), "{text}");
    }
}
