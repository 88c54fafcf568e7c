//! The next customer of a domain, or of an ID, gets nothing of the one before.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::{Value, json};

use super::{api, curl, operator, run, text};
use crate::support::fleet::Fleet;
use crate::support::node::{Node, http_get, http_post};
use crate::support::process::stderr;
use crate::support::sink::{Action, Sink, Step};
use crate::support::{SOON, eventually};

/// Each begins with the mark, and stands for a store.
const MARKS: [&str; 9] = [
    "zq-name",
    "zq-contact",
    "zq-listed",
    "zq-rule",
    "zq-sender",
    "zq-delivered",
    "zq-gone",
    "zq-rejected",
    "zq-outage",
];

fn send(node: &Node, from: &str, to: &str) -> u16 {
    node.client().deliver(from, &[to], format!("From: {from}\r\n\r\nhello\r\n").as_bytes()).code
}

/// Give acme the domain shop.test, with marked data in every store. Returns its server.
fn fill(fleet: &mut Fleet) -> Sink {
    let is_down = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&is_down);
    let server = Sink::scripted(move |step| match step {
        _ if flag.load(Ordering::SeqCst) => {
            Action::Reply("554 5.7.1 zq-outage: access denied".into())
        }
        Step::Rcpt(to) if to.contains("gone") => {
            Action::Reply("550 5.1.1 zq-gone: no such user".into())
        }
        _ => Action::Default,
    });
    let (node, list) = (&fleet.nodes[0], fleet.nodes[0].folder().join("list"));
    std::fs::write(&list, "zq-listed\nzq-delivered\nzq-queued\n*gone\n").unwrap();
    run(node, "settings set site.url https://status.relay.test");
    run(node, "settings set incident.after 1s");
    run(node, "customer add acme --name zq-name --contact zq-contact@shop.test");
    run(node, &format!("domain add shop.test --customer acme --route {}", server.route()));
    run(node, &format!("domain set shop.test --recipients {}", list.display()));
    run(node, "domain set shop.test --blacklist-threshold 2 --block-sender zq-rule.test");
    run(node, "blacklist allow jane@shop.test --reason zq-exempt");
    fleet.await_same_state();
    for node in &fleet.nodes {
        for to in ["zq-delivered", "zq-gone", "gone", "zq-rejected"] {
            send(node, "zq-sender@partner.test", &format!("{to}@shop.test"));
        }
        node.await_empty_queue(SOON);
    }
    is_down.store(true, Ordering::SeqCst);
    for node in &fleet.nodes {
        assert_eq!(send(node, "zq-sender@partner.test", "zq-queued@shop.test"), 250);
    }
    let node = &fleet.nodes[0];
    http_post(node.http(), "/customer", "of=shop.test").unwrap();
    eventually("a login link", SOON, || run(node, "queue list").contains("zq-contact@"));
    eventually("an incident", SOON, || run(node, "domain show shop.test").contains("zq-outage"));
    eventually("a listing", SOON, || run(node, "blacklist list").contains("zq-gone"));
    server
}

/// All pages that the customer's link leads to, and all answers that its token gets.
fn everything(node: &Node, customer: &str) -> String {
    let link = text(&node.json(&["customer", "link", customer]), "link");
    let root = &link[link.find("/customer/").unwrap()..];
    let rows = node.json(&["trace", "--to", "zq-queued@shop.test"])["rows"].take();
    let id = text(&rows[0], "id");
    let pages =
        ["", "/mail?since=yesterday", "/mail?to=delivered%40shop.test", &format!("/mail/{id}")];
    let mut open = pages.map(|page| format!("{root}{page}")).to_vec();
    let (mut all, mut seen) = (String::new(), BTreeSet::new());
    while let Some(path) = open.pop() {
        let (status, page) = http_get(node.http(), &path).unwrap();
        assert!(status == 200 || status == 404, "{status} for {path}");
        let links = page.split("href=\"").filter_map(|rest| rest.split(['"', '?', '#']).next());
        let links = links.filter(|to| to.starts_with(root) && !to.contains("/tools/"));
        open.extend(links.map(str::to_owned).filter(|to| seen.insert(to.clone())));
        all += &page;
    }
    let (token, _) = operator(node, "program", &format!("customer:{customer}"));
    for (call, body) in [
        ("customer/show", json!({"id": customer})),
        ("domain/list", json!({})),
        ("domain/show", json!({"name": "shop.test"})),
        ("domain/recipients", json!({"name": "shop.test"})),
        ("blacklist/show", json!({"address": "gone@shop.test"})),
        ("blacklist/show", json!({"address": "jane@shop.test"})),
        ("trace", json!({})),
        ("trace", json!({"id": id})),
        ("trace", json!({"to": "delivered@shop.test"})),
    ] {
        let answer = api(node, &token, call, &body);
        assert!(matches!(answer.status, 200 | 404 | 409), "{answer:?}");
        all += &answer.body;
    }
    run(node, "operator remove program");
    all + &curl(node.http(), "/", &[]).body
}

/// The customer sees and receives one new message from each host, and nothing else.
fn assert_clean(fleet: &mut Fleet, customer: &str, server: &Sink) {
    fleet.await_same_state();
    fleet.nodes[0].retry_all();
    for node in &fleet.nodes {
        assert_eq!(send(node, "carol@partner.test", "gone@shop.test"), 250);
        // During the outage, its message may have moved to a host that had not tried yet.
        eventually("an attempt with the earlier owner's mail", SOON, || {
            let log = std::fs::read_to_string(node.delivery_log()).unwrap();
            log.contains("queued for an earlier owner") || node.queued() == 0
        });
    }
    eventually("all mail of the earlier owner in the queue", SOON, || {
        let queued = fleet.nodes[0].json(&["queue", "list", "--to", "zq-queued@shop.test"]);
        queued.as_array().unwrap().len() == 3
    });
    server.await_count(3, SOON);
    let all = everything(&fleet.nodes[1], customer);
    assert!(all.contains("carol@partner.test"));
    assert_eq!(all.find("zq-").map(|at| &all[at - 200..at + 20]), None);
    let stats = fleet.nodes[2].json(&["stats", "--customer", customer]);
    let rows = stats["rows"].as_array().unwrap().iter();
    assert_eq!(rows.filter_map(|row: &Value| row["accepted"].as_u64()).sum::<u64>(), 3);
    assert!(run(&fleet.nodes[2], "queue summary").contains("shop.test#"));
    assert_eq!(server.count(), 3);
}

#[test]
fn the_next_owner_of_a_domain_or_an_id_finds_no_mark_of_the_former_one() {
    let mut fleet = Fleet::start(3);
    let (_first, second, third) = (fill(&mut fleet), Sink::start(), Sink::start());
    let node = &fleet.nodes[0];
    let all = everything(node, "acme");
    MARKS.iter().for_each(|mark| assert!(all.contains(mark), "its owner must see {mark}"));

    run(node, "customer add bolt --contact ops@bolt.test");
    run(node, &format!("domain set shop.test --customer bolt --route {}", second.route()));
    http_post(node.http(), "/customer", "of=zq-contact%40shop.test").unwrap();
    assert_clean(&mut fleet, "bolt", &second);

    let node = &fleet.nodes[0];
    let removed = node.try_admin(&["domain", "remove", "shop.test", "--yes"]);
    assert!(stderr(&removed).contains("mail is still queued"), "{removed:?}");
    run(node, "customer remove acme");
    run(node, "customer add acme --contact ops@other.test");
    run(node, &format!("domain add shop.test --customer acme --route {}", third.route()));
    fleet.nodes[2].restart();
    assert_clean(&mut fleet, "acme", &third);

    run(&fleet.nodes[0], "domain add *.shop.test --customer acme --route mx");
    let other = fleet.nodes[0].try_admin(&["domain", "hand-over", "*.shop.test"]);
    assert!(stderr(&other).contains("had no earlier owner"), "{other:?}");
    run(&fleet.nodes[0], "domain hand-over shop.test");
    let queued =
        || third.received().iter().filter(|one| one.to() == ["zq-queued@shop.test"]).count();
    eventually("the mail that was handed over", SOON, || queued() == 3);
}
