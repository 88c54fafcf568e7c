//! Wildcards: all subdomains are one domain, and nested domains stay with their own customers.

use serde_json::json;

use crate::support::fixtures::wildcards::{add, queues, recipients, send};
use crate::support::node::{Node, http_get};
use crate::support::sink::{Action, Sink, SinkOptions, Step};
use crate::support::{SOON, eventually, free_address};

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
