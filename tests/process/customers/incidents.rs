//! Customers' servers that fail: the fleet names them, notifies their customers, and keeps their
//! mail.

use serde_json::Value;

use crate::support::ca::Ca;
use crate::support::fixtures::incidents::{hurry, incident, see, send, setup, subjects};
use crate::support::fleet::Fleet;
use crate::support::fleet::assert_fails;
use crate::support::node::{Node, http_post};
use crate::support::process::stderr;
use crate::support::sink::{Sink, SinkOptions};
use crate::support::{SOON, eventually, free_address, scratch};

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
    node.await_log("the server is in maintenance until");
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
fn the_end_of_a_maintenance_invents_no_outage() {
    let (fleet, address) = (Fleet::with(&[setup("mx1")]), free_address());
    let node = &fleet.nodes[0];
    hurry(node);
    node.serve("acme.test", &address.to_string());
    send(node, "jane@acme.test");
    eventually("an incident", SOON, || incident(node, "acme.test").is_some());
    node.admin(&["domain", "maintenance", "acme.test", "--ends", "4h"]);
    // Another incident shows that the host has examined its servers during the maintenance.
    node.serve("bolt.test", &free_address().to_string());
    send(node, "jane@bolt.test");
    eventually("another incident", SOON, || incident(node, "bolt.test").is_some());
    let server = Sink::with(SinkOptions { listen: Some(address), ..SinkOptions::default() });
    node.admin(&["domain", "maintenance", "acme.test", "--over"]);
    eventually("the delivery", SOON, || {
        assert_eq!(incident(node, "acme.test"), None);
        server.count() == 1
    });
}

#[test]
fn a_certificate_that_cannot_be_verified_has_its_own_notification() {
    let (fleet, folder, notifications) = (Fleet::with(&[setup("mx1")]), scratch(), Sink::start());
    let tls = Some(Ca::new(folder.path()).server(&["unknown.test"]));
    let (node, server) = (&fleet.nodes[0], Sink::with(SinkOptions { tls, ..Default::default() }));
    hurry(node);
    node.serve("office.test", &notifications.route());
    node.serve("acme.test", &server.route());
    node.admin(&["customer", "set", "acme", "--contact", "it@office.test"]);
    node.admin(&["domain", "set", "acme.test", "--tls", "require"]);
    send(node, "jane@acme.test");
    let text = String::from_utf8(notifications.await_count(1, SOON).remove(0).text).unwrap();
    assert!(text.contains("Subject: Action required: we cannot verify your mail server's cert"));
    assert!(
        text.contains("certificate is self-signed or") && !text.contains("UnknownIssuer"),
        "{text}"
    );
    assert_eq!(incident(node, "acme.test").as_deref(), Some("certificate server"));
}

#[test]
fn maintenance_of_several_domains_changes_all_or_none() {
    let (node, server) = (Node::start(), Sink::start());
    let domains = ["acme.test", "bolt.test"];
    for (domain, customer) in domains.into_iter().zip(["acme", "bolt"]) {
        node.admin(&["customer", "add", customer, "--contact", "it@example.test"]);
        node.admin(&["domain", "add", domain, "--customer", customer, "--route", &server.route()]);
    }
    let windows =
        || domains.map(|name| node.json(&["domain", "show", name])["maintenance"].is_object());
    let typo = node.try_admin(&["domain", "maintenance", "acme.test", "blot.test", "--ends", "4h"]);
    assert_fails(&typo, "blot.test");
    node.admin(&["domain", "add", "al.test", "--customer", "acme", "--alias-of", "acme.test"]);
    let alias = node.try_admin(&["domain", "maintenance", "bolt.test", "al.test", "--ends", "4h"]);
    assert_fails(&alias, "is an alias of acme.test");
    assert_eq!(windows(), [false; 2]);
    node.admin(&["domain", "maintenance", "acme.test", "bolt.test", "--ends", "4h"]);
    assert_eq!(windows(), [true; 2]);
    let reply = node.client().deliver("a@sender.test", &["x@acme.test", "x@bolt.test"], b"x\r\n");
    assert_eq!(reply.code, 250);
    eventually("both recipients wait", SOON, || {
        let log = std::fs::read_to_string(node.delivery_log()).unwrap_or_default();
        log.matches("is in maintenance").count() == 2
    });
    node.admin(&["domain", "maintenance", "acme.test", "bolt.test", "--over"]);
    node.await_empty_queue(SOON);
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
    assert!(!added.contains("warning"), "{added}");
    let route = ["--route", "127.0.0.1:9"];
    let added = run(&[&["domain", "add", "acme.test", "--customer", "acme"], &route[..]].concat());
    assert!(added.contains("all are in its own domains"), "{added}");
    let both = ["--contact", "ops@acme.test", "--contact", "boss@else.test"];
    let set = run(&[&["customer", "set", "acme"], &both[..]].concat());
    assert!(!set.contains("warning"), "{set}");
    let typo = run(&["domain", "set", "acme.test", "--route", "mial.acme.test:25"]);
    assert!(typo.contains("warning: mail to acme.test cannot be delivered yet"), "{typo}");
}
