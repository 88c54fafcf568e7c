//! Wildcards: all subdomains are one domain, and nested domains stay with their own customers.

use std::net::SocketAddr;

use serde_json::json;

use crate::support::dns::{NameServer, Software};
use crate::support::free_address;
use crate::support::node::{Node, Setup, http_get};
use crate::support::sink::{Action, Sink, SinkOptions, Step};
use crate::support::{SOON, eventually};

const TEXT: &[u8] = b"Subject: hello\r\n\r\nhello\r\n";

fn add(node: &Node, name: &str, customer: &str, route: &str) {
    node.try_admin(&["customer", "add", customer, "--contact", "it@example.test"]);
    let values = ["--customer", customer, "--route", route, "--allow-overlap"];
    node.admin(&[&["domain", "add", name], &values[..]].concat());
}

fn send(node: &Node, to: &[&str]) {
    let reply = node.client().deliver("a@sender.test", to, TEXT);
    assert_eq!(reply.code, 250, "{to:?}: {reply:?}");
}

fn queues(node: &Node) -> Vec<String> {
    let summary = node.json(&["queue", "summary"]);
    let rows = summary["destinations"].as_array().unwrap().iter();
    let rows = rows.filter(|row| row["messages"] != 0);
    let mut names: Vec<_> = rows.map(|row| row["domain"].as_str().unwrap().to_owned()).collect();
    names.sort();
    names
}

fn recipients(sink: &Sink) -> Vec<String> {
    let all = sink.received();
    let mut all: Vec<_> = all.iter().flat_map(|mail| mail.to()).map(str::to_owned).collect();
    all.sort();
    all
}

#[test]
fn subdomains_share_one_queue_that_stays_with_its_customer() {
    let (mut node, bolt, later) = (Node::start(), Sink::start(), free_address());
    add(&node, "*.acme.test", "acme", &later.to_string());
    for name in ["own.acme.test", "gone.acme.test"] {
        let customer = if name.starts_with("own") { "acme" } else { "bolt" };
        add(&node, name, customer, &free_address().to_string());
        send(&node, &[&format!("jane@{name}")]);
    }
    for n in 0..20 {
        send(&node, &[&format!("jane@s{n}.acme.test"), &format!("jane@a.b{n}.acme.test")]);
    }
    add(&node, "s1.acme.test", "bolt", &bolt.route());
    node.admin(&["domain", "remove", "own.acme.test", "--yes"]);
    node.admin(&["domain", "remove", "gone.acme.test", "--yes"]);
    node.terminate();
    node.restart();
    let [wildcard, gone, own] = &queues(&node)[..] else { panic!("{:?}", queues(&node)) };
    assert_eq!([wildcard, own], ["*.acme.test", "own.acme.test"]);
    assert!(gone.starts_with("gone.acme.test#"), "it is mail of an earlier owner: {gone}");
    let acme = Sink::with(SinkOptions { listen: Some(later), ..SinkOptions::default() });
    send(&node, &["new@s1.acme.test"]);
    eventually("the mail of acme", SOON, || {
        node.retry_all();
        node.queued() == 1
    });
    node.await_log("it was queued for an earlier owner of gone.acme.test");
    assert_eq!((acme.count(), recipients(&acme).len()), (21, 41));
    assert_eq!(recipients(&bolt), ["new@s1.acme.test"]);
    let own = node.client().envelope("a@sender.test", &["jane@acme.test", "jane@xacme.test"]);
    assert_eq!((own[1].code, own[2].code), (550, 550));
}

#[test]
fn a_customer_sees_only_the_mail_that_its_own_rows_matched() {
    let sink = Sink::scripted(|step| match step {
        Step::Rcpt(to) if to.contains("unknown") => Action::Reply("550 5.1.1 No user".to_owned()),
        _ => Action::Default,
    });
    let node = Node::start();
    node.admin(&["settings", "set", "blacklist.threshold", "1"]);
    let traffic = |name: &str| {
        let unknown = format!("unknown-{name}@shop.acme.test");
        send(&node, &[&format!("good-{name}@shop.acme.test"), &unknown]);
        eventually("the listing", SOON, || {
            node.json(&["blacklist", "show", &unknown])["listed"] == true
        });
        let routed = format!("rejected-{name}%x@shop.acme.test");
        assert_eq!(node.client().envelope("a@sender.test", &[&routed])[1].code, 550);
    };
    add(&node, "*.acme.test", "acme", &sink.route());
    traffic("acme");
    send(&node, &["unknown-acme@other.acme.test"]);
    add(&node, "shop.acme.test", "bolt", &sink.route());
    traffic("bolt");
    node.await_empty_queue(SOON);
    for (own, other) in [("acme", "bolt"), ("bolt", "acme")] {
        let link = node.json(&["customer", "link", own])["link"].as_str().unwrap().to_owned();
        let see = |path: &str| http_get(node.http(), &format!("{link}{path}")).unwrap().1;
        let page = see("/mail/failures");
        assert!(page.contains(&format!(">unknown-{own}@shop.acme.test")), "{page}");
        assert!(!page.contains(&format!("unknown-{other}")), "{page}");
        for search in ["/mail?to=shop.acme.test", "/mail?from=sender.test", "/mail?to=e"] {
            let found = see(search);
            for kind in ["good", "rejected"] {
                assert!(found.contains(&format!("{kind}-{own}")), "{search}: {found}");
                assert!(!found.contains(&format!("{kind}-{other}")), "{search}: {found}");
            }
        }
        for (name, is_shown) in [(own, true), (other, false)] {
            let rows = node.json(&["trace", "--to", &format!("good-{name}@shop.acme.test")]);
            let story = see(&format!("/mail/{}", rows["rows"][0]["id"].as_str().unwrap()));
            assert_eq!(story.contains("For good-"), is_shown, "{story}");
        }
    }
}

#[test]
fn routes_follow_the_mx_records_of_each_subdomain_and_of_another_name() {
    let records = "* MX 10 a\nown MX 10 b\na A 127.0.0.2\nb A 127.0.0.3\nbare A 127.0.0.3\n\
        loop MX 10 us\nus A 127.0.0.1";
    let names = NameServer::start(Software::Bind, &[("acme.test", records)]);
    let port = free_address().port();
    let node = Node::with(&Setup {
        dns: Some(names.address()),
        mx_port: Some(port),
        listen: vec![SocketAddr::from(([127, 0, 0, 1], port))],
        ..Setup::default()
    });
    let sink = |last: u8, port| {
        let listen = Some(SocketAddr::from(([127, 0, 0, last], port)));
        Sink::with(SinkOptions { listen, ..SinkOptions::default() })
    };
    add(&node, "*.acme.test", "acme", "mx");
    send(&node, &["u@x.acme.test", "u@y.z.acme.test"]);
    send(&node, &["u@own.acme.test"]);
    assert_eq!(queues(&node), ["*.acme.test", "*.acme.test:own.acme.test"]);
    let listed = node.json(&["queue", "list", "--domain", "*.acme.test"]);
    assert_eq!(listed.as_array().unwrap().len(), 2, "the wildcard stands for both: {listed}");
    let (a, b, other_port) = (sink(2, port), sink(3, port), sink(3, free_address().port()));
    add(&node, "one.test", "acme", "mx:own.acme.test");
    add(&node, "two.test", "acme", &format!("mx:bare.acme.test:{}", other_port.address().port()));
    add(&node, "loop.test", "acme", "mx:loop.acme.test");
    send(&node, &["u@one.test", "u@two.test", "u@loop.test", "u@none.own.acme.test"]);
    eventually("all but the loop", SOON, || {
        node.admin(&["queue", "retry", "--domain", "*.acme.test"]);
        queues(&node) == ["loop.test"]
    });
    assert_eq!(recipients(&a), ["u@x.acme.test", "u@y.z.acme.test"]);
    assert_eq!(recipients(&b), ["u@one.test", "u@own.acme.test"]);
    assert_eq!(recipients(&other_port), ["u@two.test"]);
    assert!(node.await_log("to=<u@loop.test>").contains("dsn=4.4.6"));
    assert!(node.await_log("to=<u@none.own.acme.test>").contains("dsn=5.1.2"));
}

#[test]
fn a_wildcard_does_not_match_the_names_of_the_fleet() {
    let (sink, node) = (Sink::start(), Node::start());
    node.admin(&["settings", "set", "service.domain", "help.relay.example"]);
    add(&node, "*.relay.example", "acme", &sink.route());
    for (address, domain) in [
        ("postmaster@mx1.relay.example", json!(null)),
        ("jane@mx1.relay.example", json!(null)),
        ("support@help.relay.example", json!(null)),
        ("jane@www.relay.example", json!("*.relay.example")),
    ] {
        assert_eq!(node.json(&["explain", "rcpt", address])["domain"], domain, "{address}");
    }
}
