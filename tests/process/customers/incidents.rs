//! Customers' servers that fail: the fleet names them, notifies their customers, and keeps their
//! mail.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::Value;

use crate::support::fleet::{Fleet, on_loopback};
use crate::support::node::{Node, Setup, http_get, http_post};
use crate::support::process::stderr;
use crate::support::sink::{Action, Sink, SinkOptions, Step};
use crate::support::{SOON, eventually, free_address};

const TEXT: &[u8] = b"Subject: hello\r\n\r\nhello\r\n";

/// Times are short: an incident lasts for a second before it counts.
fn setup(name: &str) -> Setup {
    let limits = vec![
        ("probe_pause_min", "\"200ms\"".to_owned()),
        ("probe_pause_max", "\"500ms\"".to_owned()),
    ];
    Setup { limits, ..on_loopback(name) }
}

fn hurry(node: &Node) {
    for (name, value) in
        [("incident.after", "1s"), ("queue.retry_min", "500ms"), ("queue.retry_max", "1s")]
    {
        node.admin(&["settings", "set", name, value]);
    }
}

fn send(node: &Node, to: &str) {
    assert_eq!(node.client().deliver("a@sender.test", &[to], TEXT).code, 250);
}

fn see(node: &Node, path: &str) -> String {
    http_get(node.http(), path).unwrap().1
}

/// The incident of a domain, as `problem cause`.
fn incident(node: &Node, domain: &str) -> Option<String> {
    let rows = node.json(&["domain", "list"]);
    let row = rows.as_array()?.iter().find(|row| row["name"] == domain)?;
    let text = |field: &str| row["incident"][field].as_str().map(str::to_owned);
    Some(format!("{} {}", text("problem")?, text("cause")?))
}

fn subjects(notifications: &Sink) -> Vec<String> {
    let text = |notification| String::from_utf8(notification).unwrap();
    let subject = |text: String| {
        let line = text.lines().find_map(|line| line.strip_prefix("Subject: ")).unwrap();
        let to = text.lines().find_map(|line| line.strip_prefix("To: ")).unwrap();
        format!("{to} {line}")
    };
    let received = notifications.received().into_iter();
    let mut subjects: Vec<String> =
        received.map(|notification| subject(text(notification.text))).collect();
    subjects.sort();
    subjects
}

#[test]
fn failing_servers_are_named_everywhere_and_their_customers_notified() {
    let fleet = Fleet::with(&["mx1", "mx2"].map(setup));
    let node = &fleet.nodes[0];
    hurry(node);
    let (notifications, well, down) = (Sink::start(), Sink::start(), free_address());
    let blocks = Arc::new(AtomicBool::new(true));
    let is_blocking = Arc::clone(&blocks);
    let blocking = Sink::scripted(move |step| match step {
        Step::Rcpt(_) if is_blocking.load(Ordering::SeqCst) => {
            Action::Reply("550 5.7.1 Client host blocked, call us".into())
        }
        _ => Action::Default,
    });
    node.serve("office.test", &notifications.route());
    node.serve("well.test", &well.route());
    for (name, route) in [("down", down.to_string()), ("blocking", blocking.route())] {
        let (inside, outside) = (format!("it@{name}.test"), format!("{name}@office.test"));
        node.admin(&["customer", "add", name, "--contact", &inside, "--contact", &outside]);
        let domain = format!("{name}.test");
        node.admin(&["domain", "add", &domain, "--customer", name, "--route", &route]);
    }
    let known = |node: &Node| node.try_admin(&["domain", "show", "blocking.test"]).status.success();
    eventually("the domains at every node", SOON, || fleet.nodes.iter().all(known));
    for node in &fleet.nodes {
        for to in ["jane@well.test", "jane@down.test", "jane@blocking.test"] {
            send(node, to);
        }
    }
    for node in &fleet.nodes {
        eventually("both incidents", SOON, || {
            incident(node, "down.test").as_deref() == Some("down server")
                && incident(node, "blocking.test").as_deref() == Some("rejects_relay server")
        });
        assert_eq!(incident(node, "well.test"), None);
        let (_, metrics) = http_get(node.metrics(), "/metrics").unwrap();
        let series = "{cause=\"server\",customer=\"down\",domain=\"down.test\",problem=\"down\"}";
        assert!(metrics.contains(series), "{metrics}");
    }
    let link = node.admin(&["customer", "link", "blocking"]);
    let (_, page) = http_get(node.http(), link.trim()).unwrap();
    assert!(page.contains("550 5.7.1 Client host blocked, call us"), "{page}");
    notifications.await_count(2, SOON);
    let expected = [
        "<blocking@office.test> Action required: your mail server rejects your mail",
        "<down@office.test> Action required: we cannot reach your mail server",
    ];
    assert_eq!(subjects(&notifications), expected);
    blocks.store(false, Ordering::SeqCst);
    let back = Sink::with(SinkOptions { listen: Some(down), ..SinkOptions::default() });
    back.await_count(2, SOON);
    blocking.await_count(2, SOON);
    notifications.await_count(4, SOON);
    let ended = "<down@office.test> Your mail server is working again";
    assert!(
        subjects(&notifications).iter().any(|subject| subject == ended),
        "{:?}",
        subjects(&notifications)
    );
    assert_eq!(incident(node, "down.test"), None);
}

#[test]
fn an_outage_is_remembered_with_the_mail_of_all_hosts_counted_once() {
    let mut fleet = Fleet::with(&["mx1", "mx2", "mx3"].map(setup));
    let down = free_address();
    hurry(&fleet.nodes[0]);
    fleet.nodes[0].serve("acme.test", &down.to_string());
    fleet.nodes[0].serve("bolt.test", &down.to_string());
    let [acme, bolt] = ["acme", "bolt"].map(|id| fleet.nodes[0].admin(&["customer", "link", id]));
    fleet.await_same_state();
    let outages = |node: &Node, link: &str| {
        let page = see(node, &format!("{}/domains/acme.test", link.trim()));
        let card = page.split_once("Outages of your server").map_or("", |(_, rest)| rest);
        card.split("</section>").next().unwrap().to_owned()
    };
    let shows = |node: &Node, messages: &str, is_ongoing: bool| {
        // Pages are limited in rate.
        std::thread::sleep(std::time::Duration::from_millis(200));
        let table = outages(node, &acme);
        table.contains(&format!(">{messages}<")) && table.contains("ongoing") == is_ongoing
    };
    for (node, messages) in fleet.nodes.iter().zip([3, 4, 5]) {
        (0..messages).for_each(|_| send(node, "jane@acme.test"));
    }
    let (first, second) = (&fleet.nodes[0], &fleet.nodes[1]);
    eventually("the outage", SOON, || shows(first, "12 messages", true));
    first.admin(&["host", "drain", "mx3"]);
    eventually("the transfer", SOON, || first.queued() + second.queued() == 12);
    (0..2).for_each(|_| send(second, "jane@acme.test"));
    eventually("the later mail", SOON, || shows(first, "14 messages", true));
    let back = Sink::with(SinkOptions { listen: Some(down), ..SinkOptions::default() });
    back.await_count(14, SOON);
    eventually("its end", SOON, || shows(second, "14 messages", false));
    let table = outages(second, &acme);
    assert_eq!(table.matches("server down").count(), 1, "{table}");
    assert!(table.contains(&down.port().to_string()), "the reply is kept: {table}");
    assert_eq!(outages(first, &bolt), "", "it is not bolt's domain");
    first.admin(&["domain", "set", "acme.test", "--customer", "bolt"]);
    assert!(outages(first, &bolt).contains("No outage was recorded"));
}

#[test]
fn during_a_pilot_no_notification_is_sent_and_afterwards_only_those_that_still_matter() {
    let fleet = Fleet::with(&[setup("mx1")]);
    let (node, notifications) = (&fleet.nodes[0], Sink::start());
    hurry(node);
    node.admin(&["settings", "set", "service.notifications", "off"]);
    node.serve("office.test", &notifications.route());
    let servers = [("short", free_address()), ("long", free_address())];
    for (name, server) in servers {
        let (domain, route) = (format!("{name}.test"), server.to_string());
        node.admin(&["customer", "add", name, "--contact", &format!("{name}@office.test")]);
        node.admin(&["domain", "add", &domain, "--customer", name, "--route", &route]);
        send(node, &format!("jane@{domain}"));
        eventually("an incident", SOON, || incident(node, &domain).is_some());
    }
    // Both notifications are due after two seconds.
    std::thread::sleep(std::time::Duration::from_secs(3));
    let back = Sink::with(SinkOptions { listen: Some(servers[0].1), ..SinkOptions::default() });
    back.await_count(1, SOON);
    eventually("the end of an incident", SOON, || incident(node, "short.test").is_none());
    assert_eq!(notifications.count(), 0);
    node.admin(&["settings", "set", "service.notifications", "on"]);
    notifications.await_count(1, SOON);
    let expected = "<long@office.test> Action required: we cannot reach your mail server";
    assert_eq!(subjects(&notifications), [expected]);
}

#[test]
fn mail_waits_during_announced_maintenance_and_is_delivered_when_it_is_over() {
    let (fleet, server) = (Fleet::with(&[setup("mx1")]), Sink::start());
    let node = &fleet.nodes[0];
    hurry(node);
    node.serve("acme.test", &server.route());
    node.admin(&["domain", "maintenance", "acme.test", "--ends", "4h"]);
    send(node, "jane@acme.test");
    node.await_log("the customer announced maintenance until");
    assert_eq!((server.connections(), incident(node, "acme.test")), (0, None));
    let shown: Value = node.json(&["domain", "show", "acme.test"]);
    assert!(shown["maintenance"]["ends"].is_string(), "{shown}");
    let link = node.admin(&["customer", "link", "acme"]);
    let page = see(node, &format!("{}/domains/acme.test", link.trim()));
    assert!(page.contains("Maintenance from") && page.contains("No outage was"), "{page}");
    let path = format!("{}/maintenance", link.trim());
    let (status, page) = http_post(node.http(), &path, "domain=&starts=&hours=0").unwrap();
    assert_eq!(status, 200, "{page}");
    server.await_count(1, SOON);
    let path = format!("{}/lifetime", link.trim());
    let (status, page) = http_post(node.http(), &path, "domain=acme.test&days=14").unwrap();
    assert_eq!(status, 200, "{page}");
    assert_eq!(node.json(&["domain", "show", "acme.test"])["queue_lifetime"], "14d");
}

#[test]
fn mail_outlasts_its_lifetime_during_a_maintenance() {
    let (fleet, server) = (Fleet::with(&[setup("mx1")]), Sink::start());
    let node = &fleet.nodes[0];
    hurry(node);
    node.admin(&["settings", "set", "queue.lifetime", "2s"]);
    node.serve("acme.test", &server.route());
    node.serve("down.test", &free_address().to_string());
    node.admin(&["domain", "maintenance", "acme.test", "--ends", "4h"]);
    send(node, "jane@acme.test");
    send(node, "younger@down.test");
    assert!(node.await_log("status=bounced").contains("younger@down.test"));
    node.admin(&["domain", "maintenance", "acme.test", "--over"]);
    server.await_count(1, SOON);
}

#[test]
fn an_operator_is_warned_if_no_contact_can_be_reached_during_an_outage() {
    let node = Node::start();
    let run = |arguments: &[&str]| stderr(&node.try_admin(arguments));
    let added = run(&["customer", "add", "acme", "--contact", "ops@acme.test"]);
    assert!(added.contains("warning: ") && added.contains("no contact can be notified"), "{added}");
    let route = ["--route", "192.0.2.1:25"];
    let added = run(&[&["domain", "add", "acme.test", "--customer", "acme"], &route[..]].concat());
    assert!(added.contains("all are in its own domains"), "{added}");
    let both = ["--contact", "ops@acme.test", "--contact", "boss@else.test"];
    let set = run(&[&["customer", "set", "acme"], &both[..]].concat());
    assert!(!set.contains("warning"), "{set}");
}
