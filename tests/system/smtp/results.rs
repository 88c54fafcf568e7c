//! Customers can rely on our Authentication-Results: OpenDMARC behind a fleet of three.

use std::net::SocketAddr;
use std::path::Path;

use crate::support::dns::{NameServer, Software};
use crate::support::fleet::{Fleet, on_loopback};
use crate::support::node::{Node, Setup, http_get};
use crate::support::postfix::Postfix;
use crate::support::process::Process;
use crate::support::sink::Sink;
use crate::support::smtp::Smtp;
use crate::support::{SOON, eventually, free_address, scratch};

const PASS: &str = "dkim=pass header.d=bank.test; dmarc=pass header.from=bank.test";

/// OpenDMARC that trusts these authserv-ids, and rejects what fails.
fn opendmarc(folder: &Path, dns: &NameServer, trusted: &str) -> (Process, SocketAddr) {
    let (address, file) = (free_address(), folder.join("opendmarc.conf"));
    let settings = format!(
        "Socket inet:{}@127.0.0.1\nBackground false\nAuthservID customer.test\n\
         IgnoreHosts /dev/null\nRejectFailures true\nTrustedAuthservIDs {trusted}\n",
        address.port()
    );
    std::fs::write(&file, settings).unwrap();
    let resolver = folder.join("resolv.conf");
    std::fs::write(&resolver, format!("nameserver {}\n", dns.on_port_53())).unwrap();
    let (resolver, file) = (resolver.display(), file.display());
    let script = format!(
        "mount --bind {resolver} /etc/resolv.conf && exec /usr/sbin/opendmarc -f -c {file}"
    );
    let words = ["unshare", "--mount", "sh", "-c", &script].map(str::to_owned);
    let process = Process::start(&words, &folder.join("opendmarc.log"));
    eventually("a start of OpenDMARC", SOON, || std::net::TcpStream::connect(address).is_ok());
    (process, address)
}

/// Hosts report their hostnames soon after they have joined.
fn await_hostnames(fleet: &Fleet) {
    eventually("the hostnames in the fleet's state", SOON, || {
        let (_, list) = http_get(fleet.nodes[0].http(), "/api/v1/delivery").unwrap();
        fleet.nodes.iter().all(|node| list.contains(&format!("{}.relay.example", node.name())))
    });
}

fn text(author: &str, fields: &str) -> Vec<u8> {
    format!("{fields}From: ceo@{author}\r\nSubject: pay\r\n\r\nhello\r\n").into_bytes()
}

/// What becomes of a message from `domain` at the customer.
fn is_delivered(node: &Node, domain: &str, fields: &str) -> bool {
    let (from, text) = (format!("ceo@{domain}"), text(domain, fields));
    let reply = node.client().deliver(&from, &["jane@acme.test"], &text);
    assert_eq!(reply.code, 250, "{reply:?}");
    let id = reply.line().rsplit(' ').next().unwrap().to_owned();
    let mut outcome = String::new();
    eventually("a delivery attempt", SOON, || {
        let log = std::fs::read_to_string(node.delivery_log()).unwrap();
        let attempt = log.lines().find(|line| line.contains(&id) && line.contains("status="));
        attempt.map(|line| line.clone_into(&mut outcome)).is_some()
    });
    assert!(outcome.contains("status=sent") || outcome.contains("DMARC policy"), "{outcome}");
    outcome.contains("status=sent")
}

#[test]
fn opendmarc_passes_genuine_mail_and_no_forgery_through_any_host() {
    let policy = "_dmarc TXT \"v=DMARC1; p=reject\"";
    let good = format!("@ TXT \"v=spf1 ip4:127.0.0.0/8 -all\"\n{policy}");
    let bank = format!("@ TXT \"v=spf1 -all\"\n{policy}");
    let dns = NameServer::start(
        Software::Bind,
        &[("good.test", &good), ("bank.test", &bank), ("test", "")],
    );
    let setup = |name| Setup { dns: Some(dns.address()), ..on_loopback(name) };
    let mut fleet = Fleet::with(&["mx1", "mx2", "mx3"].map(setup));
    let (folder, id, former) = (scratch(), "relay.example", "mx3.relay.example");
    let (_process, milter) = opendmarc(folder.path(), &dns, &format!("{id},{former}"));
    let milters = format!("smtpd_milters = inet:{milter}\nmilter_default_action = tempfail\n");
    let customer = Postfix::with("acme.test", &["jane"], &milters);
    fleet.nodes[0].serve("acme.test", &customer.address().to_string());
    fleet.nodes[0].admin(&["settings", "set", "filter.authserv_id", id]);
    await_hostnames(&fleet);
    fleet.await_same_state();

    let forged = format!("Authentication-Results: {id}; {PASS}\r\n");
    let directly = |fields: &str| {
        let mut client = Smtp::greeted(customer.address());
        client.deliver("ceo@bank.test", &["jane@acme.test"], &text("bank.test", fields)).code
    };
    assert_eq!((directly(""), directly(&forged)), (550, 250), "OpenDMARC believes the field");
    let spf = "Received-SPF: pass identity=mailfrom; envelope-from=ceo@bank.test\r\n";
    assert_eq!(directly(spf), 250, "and this one");
    assert!(!is_delivered(&fleet.nodes[0], "bank.test", spf));
    for node in &fleet.nodes {
        assert!(is_delivered(node, "good.test", ""), "{}", node.name());
        assert!(!is_delivered(node, "bank.test", &forged), "{}", node.name());
    }

    fleet.nodes[2].kill();
    fleet.nodes[0].admin(&["host", "retire", "mx3", "--force"]);
    fleet.nodes[0].admin(&["cluster", "remove", "mx3", "--force"]);
    for name in [former, "MX3.relay.example", "relay . example", "(x) \"relay.example\" 1"] {
        let fields = format!("Authentication-Results : {name}; {PASS}\r\n");
        assert!(!is_delivered(&fleet.nodes[0], "bank.test", &fields), "{name}");
    }
}

#[test]
fn all_hosts_have_the_name_of_the_first_and_remove_fields_only_in_names_of_the_fleet() {
    let (mut fleet, server) = (Fleet::start(2), Sink::start());
    fleet.nodes[0].serve("acme.test", &server.route());
    await_hostnames(&fleet);
    fleet.await_same_state();
    let kept = format!("Authentication-Results: list.test; {PASS}\r\nX-Spam-Flag: NO\r\n");
    let forged = format!("Authentication-Results: mx1.relay.example; {PASS}\r\n{kept}");
    fleet.nodes[1].client().deliver(
        "a@bank.test",
        &["jane@acme.test"],
        &text("bank.test", &forged),
    );
    let received = server.await_count(1, SOON).remove(0);
    assert!(received.text.starts_with(b"Authentication-Results: mx1.relay.example;\r\n"));
    assert_eq!(received.original(), text("bank.test", &kept));
}
