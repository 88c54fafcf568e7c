//! A customer's Postfix loses its users for a while. The fleet has its default settings.

use crate::support::browser::{Browser, SCREENS, inspect, picture};
use crate::support::fixtures::customer_page::{post, see};
use crate::support::fleet::Fleet;
use crate::support::node::Node;
use crate::support::postfix::Postfix;
use crate::support::process::stderr;
use crate::support::sink::Sink;
use crate::support::{SOON, eventually};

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
    browser.click("div.actions button");
    assert!(browser.text("main").contains("Queued again: "));
    await_empty_queues(&fleet);
    postfix.await_empty_queue();
    let mail = String::from_utf8(postfix.mailbox().mail().concat()).unwrap();
    let counts: Vec<_> =
        (0..GOOD).map(|n| mail.matches(&format!("Subject: good {n}.")).count()).collect();
    assert_eq!((counts, other.count()), (vec![1; GOOD], 0));
    assert!(good()[0].is_null());

    // The junk is kept again, and does not delay a drain.
    let drained = stderr(&node.try_admin(&["host", "drain", "mx3", "--watch"]));
    assert!(
        drained.contains("leaves behind") && drained.contains("empty and retired"),
        "{drained}"
    );
}
