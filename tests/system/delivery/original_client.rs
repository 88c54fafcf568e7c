//! With XCLIENT and the PROXY protocol, Postfix sees the client of each message.

use std::net::{SocketAddr, TcpStream};

use rustix::net::{AddressFamily, SocketType, bind, connect, socket};

use crate::support::dns::{NameServer, Software};
use crate::support::node::{Node, Setup};
use crate::support::postfix::Postfix;
use crate::support::smtp::Smtp;
use crate::support::{SOON, eventually};

const TRUST: &str = "smtpd_authorized_xclient_hosts = 127.0.0.1\n";
/// Clients that are rejected, deferred and disconnected.
const RESTRICTIONS: &str = "smtpd_client_restrictions = check_client_access \
    inline:{ 127.0.0.66=REJECT, 127.0.0.67=DEFER, { 127.0.0.68 = 421 4.7.0 go away } }\n";

/// Send a message from this address to a recipient. Returns the line of its first attempt.
fn send(node: &Node, client: &str, to: &str) -> String {
    queue(node, client, to);
    node.await_log(&format!("to=<{to}>"))
}

fn queue(node: &Node, client: &str, to: &str) {
    let socket = socket(AddressFamily::INET, SocketType::STREAM, None).unwrap();
    bind(&socket, &SocketAddr::new(client.parse().unwrap(), 0)).unwrap();
    connect(&socket, &node.smtp()).unwrap();
    let mut smtp = Smtp::over(TcpStream::from(socket));
    assert_eq!(smtp.reply().code, 220);
    assert_eq!(smtp.command("EHLO client.test").code, 250);
    let sender = format!("{}@sender.test", to.replace('@', "="));
    assert_eq!(smtp.deliver(&sender, &[to], b"Subject: x\r\n\r\nx\r\n").code, 250);
}

/// The client in the Received field that Postfix wrote for a recipient.
fn seen(postfix: &Postfix, to: &str) -> String {
    let find = || {
        let mail =
            postfix.mailbox().mail().into_iter().map(|text| String::from_utf8(text).unwrap());
        mail.into_iter().find(|text| text.contains(&format!("Delivered-To: {to}")))
    };
    eventually(to, SOON, || find().is_some());
    find().unwrap().lines().find_map(|line| line.strip_prefix("Received: from ")).unwrap().into()
}

/// A relay with one connection for `acme.test`, which has this option.
fn relay(postfix: &Postfix, option: &str, setup: &Setup) -> Node {
    let node = Node::with(setup);
    node.serve("acme.test", &postfix.address().to_string());
    node.admin(&["domain", "set", "acme.test", option, "on", "--connections-max", "1"]);
    node.admin(&["settings", "set", "incident.after", "1s"]);
    node
}

/// Each rejected client sends more messages than it takes to suspend a domain.
fn rejected_clients_delay_nobody(option: &str, settings: &str, after_rejection: &str) {
    let postfix = Postfix::with("acme.test", &[""], &format!("{settings}{RESTRICTIONS}"));
    let dns = NameServer::start(Software::Bind, &[("sender.test", "")]);
    let node = relay(&postfix, option, &Setup { dns: Some(dns.address()), ..Setup::default() });
    assert!(send(&node, "127.0.0.10", "first@acme.test").contains("status=sent"));
    for (client, status) in [(66, after_rejection), (67, "deferred"), (68, "deferred")] {
        for number in 0..6 {
            let to = format!("u{client}-{number}@acme.test");
            let line = send(&node, &format!("127.0.0.{client}"), &to);
            assert!(line.contains(&format!("status={status}")), "{line}");
            assert!(line.contains("Client host rejected"), "{line}");
        }
    }
    assert!(node.json(&["domain", "show", "acme.test"])["incident"].is_null());
    assert!(send(&node, "127.0.0.11", "last@acme.test").contains("status=sent"));
    assert!(seen(&postfix, "first@acme.test").contains("[127.0.0.10]"));
    assert!(seen(&postfix, "last@acme.test").contains("[127.0.0.11]"));
    assert_eq!(postfix.mailbox().count(), 2);
}

#[test]
fn clients_that_postfix_rejects_at_rcpt_delay_nobody() {
    rejected_clients_delay_nobody("--xclient", TRUST, "bounced");
}

#[test]
fn clients_that_postfix_rejects_at_xclient_delay_nobody() {
    let settings = format!("{TRUST}smtpd_delay_reject = no\n");
    rejected_clients_delay_nobody("--xclient", &settings, "deferred");
}

#[test]
fn clients_that_postfix_rejects_after_a_proxy_header_delay_nobody() {
    let settings = "smtpd_upstream_proxy_protocol = haproxy\nsmtpd_delay_reject = no\n";
    rejected_clients_delay_nobody("--proxy-protocol", settings, "deferred");
}

#[test]
fn other_mail_to_the_same_server_does_not_inherit_a_client() {
    let settings = format!(
        "{TRUST}virtual_mailbox_domains = acme.test, bolt.test\n\
         virtual_mailbox_maps = static:box/\n"
    );
    let postfix = Postfix::with("acme.test", &[""], &settings);
    let node = Node::start();
    node.admin(&["settings", "set", "service.domain", "relay.example"]);
    node.admin(&["settings", "set", "service.operators", "oncall@acme.test"]);
    for domain in ["acme.test", "bolt.test"] {
        node.serve(domain, &postfix.address().to_string());
    }
    node.admin(&["domain", "set", "acme.test", "--xclient", "on"]);
    for to in ["a@acme.test", "b@bolt.test", "c@acme.test", "security@relay.example"] {
        queue(&node, "127.0.0.10", to);
    }
    for to in ["a@acme.test", "c@acme.test"] {
        assert_eq!(seen(&postfix, to), "client.test (unknown [127.0.0.10])");
    }
    for to in ["b@bolt.test", "oncall@acme.test"] {
        assert_eq!(seen(&postfix, to), "mx1.relay.example (unknown [127.0.0.1])");
    }
}

#[test]
fn mail_waits_for_xclient_and_keeps_the_name_of_its_client() {
    let (stranger, trusting) =
        (Postfix::start("acme.test", &[""]), Postfix::with("acme.test", &[""], TRUST));
    // Loopback clients have no name, so the client has the machine's own address.
    let probe = std::net::UdpSocket::bind("0.0.0.0:0").unwrap();
    probe.connect("198.51.100.1:25").unwrap();
    let ip = probe.local_addr().unwrap().ip().to_string();
    let reversed = ip.rsplit('.').collect::<Vec<_>>().join(".");
    let (forward, reverse) = (format!("out A {ip}"), format!("{reversed} PTR out.sender.test."));
    let zones = [("sender.test", forward.as_str()), ("in-addr.arpa", &format!("{reverse}\n"))];
    let mut dns = NameServer::start(Software::Bind, &zones);
    let limits = ["probe_pause_min", "probe_pause_max"].map(|name| (name, "\"200ms\"".to_owned()));
    let setup = Setup { dns: Some(dns.address()), limits: limits.into(), ..Setup::default() };
    let mut node = relay(&stranger, "--xclient", &setup);
    let line = send(&node, &ip, "jane@acme.test");
    assert!(line.contains("status=deferred") && line.contains("XCLIENT is required"), "{line}");
    eventually("an incident", SOON, || {
        !node.json(&["domain", "show", "acme.test"])["incident"].is_null()
    });
    dns.replace("sender.test", "");
    node.terminate();
    node.restart();
    node.admin(&["domain", "set", "acme.test", "--route", &trusting.address().to_string()]);
    node.deliver_all(SOON);
    assert_eq!(seen(&trusting, "jane@acme.test"), format!("client.test (out.sender.test [{ip}])"));
    assert!(!stranger.log().contains("client="), "{}", stranger.log());
}
