//! Customers' servers learn our addresses, and a test message shows whether they accept our mail.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use parking_lot::Mutex;

use crate::support::dns::{NameServer, Software};
use crate::support::fleet::{Fleet, on_loopback};
use crate::support::node::{Node, Setup, http_get};
use crate::support::process::stderr;
use crate::support::sink::{Action, Sink, Step};
use crate::support::{SOON, eventually};
use serde_json::{Value, json};

/// The response to a request with these header lines.
fn request(node: &Node, head: &str, body: &str) -> String {
    let mut stream = TcpStream::connect(node.http()).unwrap();
    stream.set_read_timeout(Some(SOON)).unwrap();
    let bytes = body.len();
    write!(
        stream,
        "{head}\r\nHost: relay.test\r\nConnection: close\r\nContent-Length: {bytes}\r\n\
         Content-Type: application/x-www-form-urlencoded\r\n\r\n{body}"
    )
    .unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

#[test]
fn customers_find_our_addresses_and_steps_for_their_server() {
    let zones = [
        ("relay.example", "mx1 A 192.0.2.1\nmx1 AAAA 2001:db8::1\n"),
        ("2.0.192.in-addr.arpa", "1 PTR mx1.relay.example.\n"),
        ("8.b.d.0.1.0.0.2.ip6.arpa", ""),
    ];
    let names = NameServer::start(Software::Bind, &zones);
    let node = Node::with(&Setup { dns: Some(names.address()), ..Setup::default() });
    node.serve("acme.test", "mail.acme.test:25");
    node.admin(&["host", "set", "mx1", "--outbound", "192.0.2.1", "--outbound", "2001:db8::1"]);
    let row = node.json(&["domain", "onboarding", "acme.test"]);
    // Loopback is the address that this node has found itself.
    assert_eq!(row["addresses"], json!(["127.0.0.1", "192.0.2.1", "2001:db8::1"]), "{row:#}");
    assert_eq!(row["guides"].as_array().unwrap().len(), 10, "{row:#}");
    let warnings = row["warnings"].as_array().unwrap();
    assert_eq!(warnings.len(), 1, "{warnings:?}");
    let no_name = "2001:db8::1 has no name in reverse DNS (PTR)";
    assert!(warnings[0].as_str().unwrap().starts_with(no_name), "{warnings:?}");
    let text = node.admin(&["domain", "onboarding", "acme.test", "--server", "postfix"]);
    assert!(text.contains("\n       192.0.2.1/32 permit\n"), "{text}");
    assert!(text.contains("POSTFIX") && !text.contains("MAILCOW"), "{text}");
    let hosted = "acme-test.mail.protection.outlook.com";
    node.admin(&["domain", "set", "acme.test", "--route", hosted]);
    let text = node.admin(&["domain", "onboarding", "acme.test"]);
    assert!(text.contains("MICROSOFT 365") && !text.contains("POSTFIX"), "{text}");

    eventually("the steps on the website", SOON, || {
        let page = http_get(node.http(), "/help/delivery").unwrap().1;
        page.contains("192.0.2.1/32 permit") && page.contains("Google Workspace")
    });
    let list = http_get(node.http(), "/api/v1/delivery.txt").unwrap().1;
    assert_eq!(list, "127.0.0.1\n192.0.2.1\n2001:db8::1\n");
    let (status, list) = http_get(node.http(), "/api/v1/delivery").unwrap();
    let list: Value = serde_json::from_str(&list).unwrap();
    assert_eq!((status, &list["addresses"]), (200, &row["addresses"]), "{list:#}");
    assert_eq!(list["changed"], row["changed"]);
    let get = "GET /api/v1/delivery HTTP/1.1";
    let response = request(&node, get, "").to_lowercase();
    let tag = response.lines().find_map(|line| line.strip_prefix("etag: ")).unwrap();
    let again = request(&node, &format!("{get}\r\nIf-None-Match: {tag}"), "");
    assert!(again.starts_with("HTTP/1.1 304"), "{again}");
}

#[test]
fn customers_can_allow_a_new_host_before_mx_names_point_to_it() {
    let mut fleet = Fleet::start(1);
    fleet.nodes[0].serve("acme.test", "mail.acme.test:25");
    fleet.nodes[0].admin(&["settings", "set", "mx.zone", "relay.test"]);
    fleet.nodes[0].admin(&["host", "set", "mx1", "--address", "127.0.0.11"]);
    fleet.nodes[0].admin(&["name", "add", "mx-a.relay.test", "--host", "mx1"]);
    // Without routes to loopback, it does not claim that its address is 127.0.0.1, as mx1 does.
    fleet.join(&Setup { production_routes: true, ..on_loopback("mx2") });
    let node = &fleet.nodes[0];
    node.admin(&["host", "set", "mx2", "--address", "127.0.0.12"]);
    let add = ["name", "add", "mx-b.relay.test", "--host", "mx2"];
    let refused = node.try_admin(&add);
    assert!(stderr(&refused).contains("mx2 is new, and customers have 168 more hours"));
    let hosts = node.json(&["domain", "onboarding", "acme.test"])["hosts"].clone();
    let planned: Vec<bool> =
        hosts.as_array().unwrap().iter().map(|host| host["planned_for"].is_string()).collect();
    assert_eq!(planned, [false, true], "{hosts:#}");
    node.admin(&["settings", "set", "delivery.address_notice", "0s"]);
    node.admin(&add);
}

#[test]
fn a_test_message_shows_how_a_server_treats_senders_with_strict_spf() {
    let acme = "mail A 127.0.0.1\n@ MX 10 mail\n";
    let strict = "@ TXT \"v=spf1 -all\"\n@ MX 10 mail\nmail A 127.0.0.1\n";
    let soft = "@ TXT \"v=spf1 ~all\"\n@ MX 10 mail\nmail A 127.0.0.1\n";
    let zones = [("acme.test", acme), ("strict.test", strict), ("soft.test", soft)];
    let names = NameServer::start(Software::Bind, &zones);
    let node = Node::with(&Setup { dns: Some(names.address()), ..Setup::default() });
    // Like Postfix with policyd-spf: it knows the sender at RCPT.
    let sender = Mutex::new(String::new());
    let sink = Sink::scripted(move |step| match step {
        Step::Mail(from) => {
            *sender.lock() = (*from).to_owned();
            Action::Default
        }
        Step::Rcpt("<trusting@acme.test>") => Action::Default,
        Step::Rcpt(_) if sender.lock().contains("@strict.test") => {
            let text = "550 5.7.23 Message rejected due to: SPF fail - not authorized";
            Action::Reply(text.into())
        }
        _ => Action::Default,
    });
    node.serve("acme.test", &format!("mail.acme.test:{}", sink.address().port()));
    let test = |recipient: &str| {
        let done = node.try_admin(&["domain", "onboarding", "acme.test", "--test", recipient]);
        (done.status.success(), String::from_utf8(done.stdout.clone()).unwrap() + &stderr(&done))
    };
    let (_, text) = test("jane");
    assert!(text.contains("mxfleet settings set service.test_domain"), "{text}");
    node.admin(&["settings", "set", "service.test_domain", "soft.test"]);
    let (_, text) = test("jane");
    assert!(text.contains("soft.test. IN TXT \"v=spf1 -all\""), "{text}");
    node.admin(&["settings", "set", "service.test_domain", "strict.test"]);
    let (is_accepted, text) = test("jane");
    assert!(!is_accepted && text.contains("it checks SPF or DMARC for our address"), "{text}");
    assert!(text.contains("550 5.7.23") && text.contains("policyd-spf.conf"), "{text}");
    assert_eq!(sink.count(), 0);
    let (is_accepted, text) = test("trusting");
    assert!(is_accepted && text.contains("accepted the test message"), "{text}");
    assert_eq!(sink.received()[0].from(), "postmaster@strict.test");
    let (_, text) = test("jane@elsewhere.test");
    assert!(text.contains("is not a recipient of acme.test"), "{text}");

    let link = node.json(&["customer", "link", "acme"])["link"].as_str().unwrap().to_owned();
    let path = &link[link.find("/customer/").unwrap()..];
    let (_, page) = http_get(node.http(), &format!("{path}/options?domain=acme.test")).unwrap();
    assert!(page.contains("Send one test message"), "{page}");
    let post = format!("POST {path}/test-message HTTP/1.1");
    let page = request(&node, &post, "recipient=jane%40acme.test");
    assert!(page.contains("it checks SPF or DMARC") && page.contains("550 5.7.23"), "{page}");
    let page = request(&node, &post, "recipient=jane%40elsewhere.test");
    assert!(page.contains("not in one of your domains"), "{page}");
    assert_eq!(sink.count(), 1);
}
