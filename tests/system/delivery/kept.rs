//! Failed and quarantined mail survives its server's mistakes and outages, and the loss of its host.

use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::support::browser::{Browser, SCREENS, inspect, picture};
use crate::support::fixtures::broken_directory::server;
use crate::support::fixtures::customer_page::{post, see};
use crate::support::fixtures::incidents::{hurry, incident, setup};
use crate::support::fixtures::quarantine::spam_filter;
use crate::support::fleet::Fleet;
use crate::support::node::Node;
use crate::support::postfix::Postfix;
use crate::support::process::stderr;
use crate::support::sink::{Sink, SinkOptions};
use crate::support::{SOON, eventually, free_address};

const GOOD: usize = 100;
const JUNK_PER_GOOD: usize = 19;

/// Send the good messages, each among junk for 300 addresses that do not exist.
fn send(fleet: &Fleet, users: &[String]) {
    for n in 0..GOOD {
        let node = &fleet.nodes[n % 3];
        for junk in n * JUNK_PER_GOOD..(n + 1) * JUNK_PER_GOOD {
            let (mut client, to) = (node.client(), format!("guess{}@acme.test", junk % 300));
            if client.envelope(&format!("bot{junk}@junk.test"), &[&to])[1].code == 250 {
                client.command("DATA");
                client.command("Subject: junk\r\n\r\n.");
            }
        }
        let (from, text) = (format!("good{n}@partner.test"), format!("Subject: good {n}.\r\n\r\n"));
        assert_eq!(
            node.client().deliver(&from, &[&users[n % users.len()]], text.as_bytes()).code,
            250
        );
    }
}

fn await_empty_queues(fleet: &Fleet) {
    fleet.nodes.iter().for_each(|node| node.await_empty_queue(6 * SOON));
}

fn failures_page(node: &Node, customer: &str) -> String {
    format!(
        "{}/mail/failures",
        node.json(&["customer", "link", customer])["link"].as_str().unwrap()
    )
}

#[test]
fn one_click_in_a_browser_delivers_the_mail_that_postfix_rejected_by_mistake() {
    let users: Vec<String> = (0..20).map(|n| format!("user{n}@acme.test")).collect();
    let (postfix, other, mut fleet) =
        (Postfix::start("acme.test", &[]), Sink::start(), Fleet::start(3));
    postfix.set_users(&users);
    fleet.nodes[0].serve("acme.test", &postfix.address().to_string());
    fleet.nodes[0].serve("bolt.test", &other.route());
    fleet.await_same_state();
    for user in &users {
        assert_eq!(fleet.nodes[0].client().deliver("a@partner.test", &[user], b"\r\n").code, 250);
    }
    eventually("the first mail", SOON, || postfix.mailbox().count() == users.len());
    postfix.set_users(&[]);
    send(&fleet, &users);
    await_empty_queues(&fleet);
    postfix.set_users(&users);
    fleet.nodes.iter_mut().for_each(Node::kill);
    fleet.nodes.iter_mut().for_each(Node::begin);
    fleet.nodes.iter_mut().for_each(Node::await_ready);
    fleet.await_same_state();

    let node = &fleet.nodes[1];
    let good =
        || node.json(&["queue", "list", "--failed", "--from", "partner.test", "--limit", "999"]);
    let foreign = failures_page(node, "bolt");
    assert!(!see(node, &foreign).contains("acme.test"));
    assert_eq!(post(node, &foreign, &format!("id={}", good()[0]["id"].as_str().unwrap())).0, 404);
    assert_eq!(post(node, &foreign, "to=acme.test").0, 303);
    assert_eq!((good().as_array().unwrap().len(), postfix.mailbox().count()), (GOOD, users.len()));

    let browser = Browser::open(SCREENS[0]);
    browser.go(&format!("http://{}{}", node.http(), failures_page(node, "acme")));
    inspect(&browser);
    picture(&browser, SCREENS[0], "kept");
    browser.click("a[href*='all=true']");
    browser.click("div.actions button");
    assert!(browser.text("main").contains("were queued again"));
    await_empty_queues(&fleet);
    postfix.await_empty_queue();
    let mail = String::from_utf8(postfix.mailbox().mail().concat()).unwrap();
    let counts: Vec<_> =
        (0..GOOD).map(|n| mail.matches(&format!("Subject: good {n}.")).count()).collect();
    assert_eq!((counts, other.count()), (vec![1; GOOD], 0));
    assert!(good()[0].is_null());

    // The junk is kept again, and moves in a drain.
    let junk = kept_ids(node);
    let drained = stderr(&node.try_admin(&["host", "drain", "mx3", "--watch"]));
    assert!(drained.contains("empty and retired"), "{drained}");
    assert!(!junk.is_empty() && kept_ids(node) == junk);
}

/// The IDs that the fleet lists as failed or quarantined, in order.
fn kept_ids(node: &Node) -> Vec<String> {
    let list = |kind| node.json(&["queue", "list", kind, "--limit", "9999"]);
    let lists = ["--failed", "--quarantined"].map(list);
    let rows = lists.iter().flat_map(|rows| rows.as_array().unwrap());
    rows.map(|row| row["id"].as_str().unwrap().to_owned()).collect()
}

fn await_kept_copies(fleet: &Fleet, count: u32) {
    let copies =
        || fleet.nodes.iter().map(|it| it.metric("mxfleet_spool_kept_copies")).sum::<f64>();
    eventually("the copies", SOON, || copies() == f64::from(count));
}

/// Three hosts, of which the last keeps ten failed and ten quarantined messages, from `0@shop.test`
/// to `19@shop.test`. The server works again.
fn fleet_with_kept_mail() -> (Fleet, Sink) {
    let (mut fleet, (sink, broken)) = (Fleet::start(3), server());
    fleet.nodes[0].serve("acme.test", &sink.route());
    fleet.nodes[0].admin(&["settings", "set", "filter.rspamd", &spam_filter()]);
    fleet.nodes[0].admin(&["settings", "set", "host.lost_after", "10s"]);
    fleet.await_same_state();
    broken.store(true, Ordering::SeqCst);
    for (n, (body, code)) in [("hello", 250), ("spam", 550)].repeat(10).into_iter().enumerate() {
        let (from, to) = (format!("{n}@shop.test"), format!("user{n}@acme.test"));
        let text = format!("Subject: {n}\r\n\r\n{body}\r\n");
        assert_eq!(fleet.nodes[2].client().deliver(&from, &[&to], text.as_bytes()).code, code);
    }
    await_kept_copies(&fleet, 20);
    broken.store(false, Ordering::SeqCst);
    (fleet, sink)
}

/// Release all kept mail twice, and return the recipients that the server gets.
fn release_all(nodes: &[Node], sink: &Sink) -> Vec<String> {
    for kind in ["--failed", "--quarantined"].repeat(2) {
        // A host that is down makes the command fail, but the others do their part.
        nodes[0].try_admin(&["queue", "retry", kind, "--all"]);
    }
    nodes.iter().for_each(|node| node.await_empty_queue(SOON));
    let mut all = Vec::from_iter(sink.received().iter().flat_map(|it| it.to()).map(String::from));
    all.sort();
    all
}

fn users(numbers: impl Iterator<Item = u32>) -> Vec<String> {
    let mut all = Vec::from_iter(numbers.map(|n| format!("user{n}@acme.test")));
    all.sort();
    all
}

#[test]
fn kept_mail_survives_the_loss_of_its_host_and_disk() {
    let (mut fleet, sink) = fleet_with_kept_mail();
    let before = kept_ids(&fleet.nodes[0]);
    assert_eq!(before.len(), 20);
    drop(fleet.nodes.pop());

    let node = &fleet.nodes[0];
    assert!(stderr(&node.try_admin(&["queue", "list", "--failed"])).contains("mx3 did not answer"));
    eventually("the takeover", Duration::from_secs(60), || kept_ids(node) == before);
    await_kept_copies(&fleet, 20);
    assert!(node.admin(&["queue", "list", "--failed"]).contains("User unknown"));
    assert_eq!(release_all(&fleet.nodes, &sink), users(0..20));
    await_kept_copies(&fleet, 0);
    // The lost host cannot have what the trace shows to be gone.
    let again = || stderr(&node.try_admin(&["queue", "retry", "--failed", &before[0]]));
    eventually("the reason", SOON, || again().contains("it was queued again as message"));
}

#[test]
fn mail_that_is_forgotten_while_its_host_is_down_does_not_return() {
    let (mut fleet, sink) = fleet_with_kept_mail();
    fleet.nodes[0].admin(&["settings", "set", "host.lost_after", "1h"]);
    fleet.nodes[2].kill();
    for person in ["0@shop.test", "user1@acme.test"] {
        fleet.nodes[0].try_admin(&["forget", person, "--yes"]);
    }
    fleet.nodes[2].begin();
    fleet.nodes[2].await_ready();
    eventually("the erasure", SOON, || kept_ids(&fleet.nodes[0]).len() == 18);
    assert_eq!(release_all(&fleet.nodes, &sink), users(2..20));
}

#[test]
fn mail_that_expires_in_an_outage_outlasts_it_and_arrives_by_itself() {
    let mut fleet = Fleet::with(&["mx1", "mx2", "mx3"].map(setup));
    let (down, office, node) = (free_address(), Sink::start(), &fleet.nodes[0]);
    hurry(node);
    node.serve("office.test", &office.route());
    node.admin(&["customer", "add", "acme", "--contact", "it@office.test"]);
    node.admin(&["domain", "add", "acme.test", "--customer", "acme", "--route", &down.to_string()]);
    node.admin(&["settings", "set", "site.url", "https://status.relay.test"]);
    fleet.await_same_state();
    let (node, send) = (&fleet.nodes[0], |through: &Node, from: &str| {
        assert_eq!(through.client().deliver(from, &["jane@acme.test"], b"\r\nhi\r\n").code, 250);
    });
    // The null sender gets no bounce.
    fleet.nodes.iter().for_each(|through| send(through, ""));
    node.admin(&["settings", "set", "bounce.non_customer", "send"]);
    send(node, "carol@shop.test");
    office.await_count(1, SOON);
    node.admin(&["settings", "set", "queue.keep_failed", "20s"]);
    node.admin(&["settings", "set", "queue.lifetime", "3s"]);
    eventually("the expiry", SOON, || kept_ids(node).len() == 4);

    // Other mail fails later, and its time ends first.
    let (other, _) = server();
    node.serve("bolt.test", &other.route());
    assert_eq!(node.client().deliver("", &["guess@bolt.test"], b"\r\n").code, 250);
    eventually("the other failure", SOON, || kept_ids(node).len() == 5);
    eventually("its end", 3 * SOON, || kept_ids(node).len() == 4);
    assert!(incident(node, "acme.test").is_some());

    let back = Sink::with(SinkOptions { listen: Some(down), ..SinkOptions::default() });
    back.await_count(3, 3 * SOON);
    let all_clear = || {
        let texts = office.received().into_iter().map(|it| String::from_utf8(it.text).unwrap());
        texts.map(|text| text.replace("\r\n", " ")).find(|text| text.contains("working again"))
    };
    eventually("the all-clear", SOON, || all_clear().is_some());
    let text = all_clear().unwrap();
    for words in ["delivered 3 messages", "keep 1 message ", "/customer?kept=true"] {
        assert!(text.contains(words), "{text}");
    }
    assert_eq!((back.count(), kept_ids(node).len()), (3, 1));
}
