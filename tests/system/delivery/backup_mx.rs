//! The fleet as a backup MX: its advice keeps the customer's records, and mail in a loop waits.

use std::net::SocketAddr;

use crate::support::browser::{Browser, SCREENS, inspect, picture};
use crate::support::dns::{NameServer, Software};
use crate::support::fleet::{Fleet, on_loopback};
use crate::support::node::{Node, Setup, http_get};
use crate::support::proxy::Proxy;
use crate::support::sink::{Sink, SinkOptions};
use crate::support::{SOON, eventually, free_address};

const TEXT: &[u8] = b"Subject: hello\r\n\r\nhello\r\n";

fn setup(name: &str, dns: &NameServer, mx_port: u16) -> Setup {
    let limits = vec![
        ("probe_pause_min", "\"200ms\"".to_owned()),
        ("probe_pause_max", "\"500ms\"".to_owned()),
    ];
    Setup { limits, dns: Some(dns.address()), mx_port: Some(mx_port), ..on_loopback(name) }
}

fn sink_at(host: u8, port: u16) -> Sink {
    let listen = Some(SocketAddr::from(([127, 0, 0, host], port)));
    Sink::with(SinkOptions { listen, ..SinkOptions::default() })
}

fn send(node: &Node, to: &str) {
    assert_eq!(node.client().deliver("a@sender.test", &[to], TEXT).code, 250);
}

fn await_incident(node: &Node, domain: &str, problem: &str) -> String {
    let incident = || node.json(&["domain", "show", domain])["incident"].clone();
    eventually(&format!("{domain} to be {problem}"), SOON, || incident()["problem"] == problem);
    incident()["reply"].to_string()
}

#[test]
fn mail_that_would_reach_another_host_through_a_load_balancer_waits() {
    let servers = "mail A 127.0.0.2\nbalancer A 127.0.0.1\nworse A 127.0.0.3\n";
    let acme = format!("{servers}@ MX 10 mail\n@ MX 20 balancer\n@ MX 30 worse");
    let zones = [("acme.test", acme.as_str()), ("loop.test", "@ MX 10 balancer.acme.test.")];
    let mut dns = NameServer::start(Software::Bind, &zones);
    let second = free_address();
    let balancer = Proxy::start(second);
    let port = balancer.address.port();
    let mx2 = Setup { listen: vec![second], ..setup("mx2", &dns, port) };
    let fleet = Fleet::with(&[setup("mx1", &dns, port), mx2]);
    let (node, worse, notifications) = (&fleet.nodes[0], sink_at(3, port), Sink::start());
    eventually("the hostname of mx2", SOON, || {
        http_get(node.http(), "/api/v1/delivery").unwrap().1.contains("mx2.relay.example")
    });
    node.admin(&["settings", "set", "incident.after", "1s"]);
    node.serve("office.test", &notifications.route());
    node.serve("acme.test", "mx");
    node.serve("loop.test", "mx");
    node.serve("fixed.test", &balancer.address.to_string());
    node.admin(&["customer", "set", "loop", "--contact", "loop@office.test"]);
    for to in ["jane@acme.test", "jane@loop.test", "jane@fixed.test"] {
        send(node, to);
    }
    let reply = await_incident(node, "acme.test", "down");
    assert!(reply.contains("mail.acme.test[127.0.0.2]"), "{reply}");
    await_incident(node, "loop.test", "loop");
    await_incident(node, "fixed.test", "loop");
    let notification =
        String::from_utf8(notifications.await_count(1, SOON).remove(0).text).unwrap();
    assert!(
        notification.contains("Subject: Action required: your mail is routed back to us"),
        "{notification}"
    );

    let primary = sink_at(2, port);
    dns.replace("loop.test", "@ MX 5 mail.acme.test.\n@ MX 10 balancer.acme.test.");
    node.admin(&["domain", "set", "fixed.test", "--route", &primary.route()]);
    for mail in primary.await_count(3, SOON) {
        let text = String::from_utf8(mail.text).unwrap();
        assert_eq!(text.matches("Received: ").count(), 1, "{text}");
    }
    assert_eq!(worse.connections(), 0, "a backup MX delivers only to better hosts");
}

#[test]
fn the_pages_in_a_browser_keep_the_records_of_the_customer() {
    let zones = [
        ("right.test", "mail A 127.0.0.2\n@ MX 5 mail\n@ MX 10 mx-a.relay.test."),
        ("ahead.test", "mail A 127.0.0.2\n@ MX 20 mail\n@ MX 10 mx-a.relay.test."),
        ("alone.test", "@ MX 10 mx-a.relay.test."),
    ];
    let dns = NameServer::start(Software::Bind, &zones);
    let node = Node::with(&Setup { dns: Some(dns.address()), ..Setup::default() });
    node.admin(&["settings", "set", "mx.zone", "relay.test"]);
    node.admin(&["host", "set", "mx1", "--address", "127.0.0.11"]);
    node.admin(&["name", "add", "mx-a.relay.test", "--host", "mx1", "--published"]);
    node.admin(&["customer", "add", "acme", "--contact", "ops@else.test"]);
    for (domain, _) in zones {
        node.admin(&["domain", "add", domain, "--customer", "acme", "--route", "mx"]);
    }
    let link = node.admin(&["customer", "link", "acme"]);
    let own = |domain: &str| format!("{}/domains/{domain}", link.trim());
    let no_server = "no MX record that we can deliver to";
    let (right, moved) =
        ("right.test. IN MX 5 mail.right.test.", "ahead.test. IN MX 30 mx-a.relay.test.");
    let pages = [
        ("customer-right", &*own("right.test"), &["records are correct", right][..], "Remove"),
        ("customer-ahead", &own("ahead.test"), &["MX needs a change", moved], "are correct"),
        ("customer-alone", &own("alone.test"), &["MX needs a change", no_server], "IN MX"),
        ("backup-customer", link.trim(), &["MX needs a change", "records to change"], "IN MX 5"),
        ("backup-setup", &format!("{}/setup", link.trim()), &["see each domain"], "IN MX"),
        ("backup-right", "/help/mx?domain=right.test", &[right], "not one of your"),
        ("backup-ahead", "/help/mx?domain=ahead.test", &[moved, "needs a higher"], "Remove all"),
        ("backup-alone", "/help/mx?domain=alone.test", &[no_server], "IN MX"),
    ];
    let browser = Browser::open(SCREENS[1]);
    for (name, path, present, absent) in pages {
        browser.go(&format!("http://{}{path}", node.http()));
        // The lines of a zone file are one click away.
        browser.evaluate("document.querySelectorAll('details').forEach(one => one.open = true)");
        let text = browser.text("main");
        assert!(
            present.iter().all(|words| text.contains(words)) && !text.contains(absent),
            "{text}"
        );
        inspect(&browser);
        picture(&browser, SCREENS[1], name);
    }
}
