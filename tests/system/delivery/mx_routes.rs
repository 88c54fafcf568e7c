//! Routes that follow MX records of real name servers and never lead back to the relay.

use std::net::SocketAddr;

use Expected::{At, Fails};

use crate::support::dns::{NameServer, Software};
use crate::support::free_address;
use crate::support::node::{Node, Setup};
use crate::support::sink::{Sink, SinkOptions};

const TEXT: &[u8] = b"Subject: route\r\n\r\nroute\r\n";

/// Names of the relay itself. They resolve to 127.0.0.1, where it listens on the MX port.
const RELAY: &str = "\
    mx1     A 127.0.0.1\n\
    alias   A 127.0.0.1\n\
    cname   CNAME mx1";

/// A customer's domain, its records, and the expected result.
const DOMAINS: &[(&str, &str, Expected)] = &[
    ("best.test", "@ MX 10 a\n@ MX 20 b\na A 127.0.0.2\nb A 127.0.0.3", At(2)),
    ("second.test", "@ MX 10 dead\n@ MX 20 b\ndead A 127.0.0.9\nb A 127.0.0.3", At(3)),
    ("gone.test", "@ MX 10 gone\n@ MX 20 b\nb A 127.0.0.3", At(3)),
    (
        "better.test",
        "@ MX 10 a\n@ MX 20 mx1.relay.example.\n@ MX 30 b\na A 127.0.0.2\nb A 127.0.0.3",
        At(2),
    ),
    ("worse.test", "@ MX 10 mx1.relay.example.\n@ MX 30 b\nb A 127.0.0.3", Fails("4.4.6")),
    ("equal.test", "@ MX 10 mx1.relay.example.\n@ MX 10 b\nb A 127.0.0.3", Fails("4.4.6")),
    (
        "byaddress.test",
        "@ MX 10 other\n@ MX 20 b\nother A 127.0.0.1\nb A 127.0.0.3",
        Fails("4.4.6"),
    ),
    ("alias.test", "@ MX 10 alias.relay.example.", Fails("4.4.6")),
    ("cnameself.test", "@ MX 10 cname.relay.example.", Fails("4.4.6")),
    ("cname.test", "@ MX 10 a\na CNAME b\nb CNAME c\nc A 127.0.0.2", At(2)),
    ("cnameloop.test", "@ MX 10 a\na CNAME b\nb CNAME a", Fails("4.4")),
    ("null.test", "@ MX 0 .", Fails("5.1.10")),
    ("implicit.test", "@ A 127.0.0.2", At(2)),
    ("six.test", "@ MX 10 a\na AAAA ::1", At(6)),
    ("dual.test", "@ MX 10 a\na A 127.0.0.9\na AAAA ::1", At(6)),
];

/// The mail server that must get the message, or the start of the logged status.
enum Expected {
    At(u8),
    Fails(&'static str),
}

#[test]
fn mail_follows_the_mx_records_in_bind() {
    mail_follows_mx_records(Software::Bind);
}

#[test]
fn mail_follows_the_mx_records_in_knot() {
    mail_follows_mx_records(Software::Knot);
}

fn mail_follows_mx_records(software: Software) {
    let mut zones = vec![("relay.example", RELAY)];
    zones.extend(DOMAINS.iter().map(|&(domain, records, _)| (domain, records)));
    let names = NameServer::start(software, &zones);
    let port = free_address().port();
    let exchangers: Vec<(u8, Sink)> = [(2, "127.0.0.2"), (3, "127.0.0.3"), (6, "::1")]
        .map(|(number, ip)| {
            let listen = Some(SocketAddr::new(ip.parse().unwrap(), port));
            (number, Sink::with(SinkOptions { listen, ..SinkOptions::default() }))
        })
        .into();
    let node = Node::with(&Setup {
        dns: Some(names.address()),
        mx_port: Some(port),
        listen: vec![SocketAddr::from(([127, 0, 0, 1], port))],
        ..Setup::default()
    });
    for (domain, _, _) in DOMAINS {
        node.serve(domain, "mx");
        let reply = node.client().deliver("s@client.test", &[&format!("u@{domain}")], TEXT);
        assert_eq!(reply.code, 250, "{domain}: {reply:?}");
    }
    for (domain, _, expected) in DOMAINS {
        let recipient = format!("to=<u@{domain}>");
        let line = node.await_log(&recipient);
        match expected {
            At(number) => assert!(line.contains("status=sent"), "{domain} to {number}: {line}"),
            Fails(status) => {
                assert!(line.contains(&format!("dsn={status}")), "{domain}: {line}");
            }
        }
        assert_eq!(arrived_at(&exchangers, domain), wanted(expected), "{software:?} {domain}");
    }
    for (_, sink) in &exchangers {
        sink.each(|received| {
            let hops = received.text.windows(10).filter(|w| w.starts_with(b"Received: ")).count();
            assert_eq!(hops, 1, "it went through us once");
        });
    }
}

fn wanted(expected: &Expected) -> Vec<u8> {
    match expected {
        At(number) => vec![*number],
        Fails(_) => Vec::new(),
    }
}

fn arrived_at(exchangers: &[(u8, Sink)], domain: &str) -> Vec<u8> {
    let mut places = Vec::new();
    for (number, sink) in exchangers {
        sink.each(|received| {
            places.extend(
                received
                    .to()
                    .iter()
                    .filter(|to| to.ends_with(&format!("@{domain}")))
                    .map(|_| *number),
            );
        });
    }
    places
}
