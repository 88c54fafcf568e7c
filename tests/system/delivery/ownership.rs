//! Generated mail uses a customer's route only while the domain is verified.

use std::net::SocketAddr;

use crate::support::dns::{NameServer, Software};
use crate::support::fleet::assert_fails;
use crate::support::node::{Node, Setup, http_get};
use crate::support::sink::{Action, Sink, SinkOptions, Step};
use crate::support::{SOON, eventually, free_address};

const ELSEWHERE: &str = "mail A 127.0.0.2\n@ MX 10 mail\n";
const RECORD: &str = "_mxfleet.free.example. IN TXT \"customer=free\"";

/// The operators have their mailbox in `free.example`, which the customer `free` has ordered.
struct World {
    dns: NameServer,
    node: Node,
    /// The domain's MX host.
    public: Sink,
    /// The customer's route.
    route: Sink,
}

impl World {
    fn new(operator: &str) -> Self {
        let dns = NameServer::start(Software::Bind, &[("free.example", ELSEWHERE)]);
        let port = free_address().port();
        let script = |step: &Step<'_>| match step {
            Step::Rcpt(to) if to.contains("gone@") => Action::Reply("550 5.1.1 unknown".into()),
            _ => Action::Default,
        };
        let public = Sink::with(SinkOptions {
            listen: Some(SocketAddr::from(([127, 0, 0, 2], port))),
            script: Some(Box::new(script)),
            ..SinkOptions::default()
        });
        let node = Node::with(&Setup {
            dns: Some(dns.address()),
            mx_port: Some(port),
            verify_domains: true,
            limits: vec![("dns_timeout", "\"3s\"".to_owned())],
            ..Setup::default()
        });
        let route = Sink::start();
        node.admin(&["settings", "set", "service.domain", "relay.example"]);
        node.admin(&["settings", "set", "service.operators", operator]);
        node.serve("free.example", &route.route());
        Self { dns, node, public, route }
    }

    fn write_to_operators(&self) {
        let text = b"Subject: secret\r\n\r\nsecret\r\n";
        assert_eq!(self.node.client().deliver("", &["security@relay.example"], text).code, 250);
    }

    fn await_status(&self, words: &str) {
        let show = || self.node.admin(&["domain", "show", "free.example"]);
        eventually(words, SOON, || show().contains(words));
    }
}

#[test]
fn generated_mail_follows_dns_unless_the_domain_is_verified() {
    let mut world = World::new("oncall@free.example");
    let mut expected = (0, 0);
    for (records, status) in [
        ("_mxfleet TXT \"customer=other\"", "not verified"),
        (RECORD, "verified by its TXT record"),
        ("", "not verified"),
        ("@ MX 20 mx1.relay.example.", "as its MX records show"),
        ("", "not verified"),
    ] {
        world.dns.replace("free.example", &format!("{ELSEWHERE}{records}"));
        world.await_status(status);
        world.write_to_operators();
        *(if status == "not verified" { &mut expected.0 } else { &mut expected.1 }) += 1;
        world.node.deliver_all(SOON);
        eventually("the end of the connection", SOON, || {
            world.public.open() + world.route.open() == 0
        });
        assert_eq!((world.public.count(), world.route.count()), expected, "{records}");
    }
}

#[test]
fn generated_mail_waits_while_dns_fails() {
    let mut world = World::new("oncall@free.example");
    world.dns.stop();
    world.write_to_operators();
    let line = world.node.await_log("to=<oncall@free.example>");
    assert!(line.contains("dsn=4.4.3"), "{line}");
    world.await_status("It is unknown whether");
    world.dns.restart();
    world.node.deliver_all(SOON);
    assert_eq!((world.public.count(), world.route.connections()), (1, 0));
}

#[test]
fn a_customer_sees_its_record_but_not_the_generated_mail_to_its_domain() {
    let world = World::new("gone@free.example");
    let node = &world.node;
    node.admin(&["domain", "set", "free.example", "--tls", "require"]);
    world.write_to_operators();
    assert!(node.await_log("to=<gone@free.example>").contains("550 5.1.1"));
    let id = || {
        let found = node.try_admin(&["--output", "json", "trace", "--to", "gone@free.example"]);
        let found: serde_json::Value = serde_json::from_slice(&found.stdout).unwrap();
        let row = &found["rows"][0];
        row["id"].as_str().filter(|_| row["status"] != "queued").map(str::to_owned)
    };
    eventually("the record of the failure", SOON, || id().is_some());
    let link = node.json(&["customer", "link", "free"])["link"].as_str().unwrap().to_owned();
    let see = |path: &str| http_get(node.http(), &format!("{link}{path}")).unwrap().1;
    for path in ["/domains/free.example", ""] {
        assert!(see(path).contains(&RECORD.replace('"', "&quot;")), "{}", see(path));
    }
    assert!(node.admin(&["domain", "show", "free.example"]).contains(RECORD));
    let message = format!("/mail/{}", id().unwrap());
    for path in ["/blacklist", "/mail/failures", "/mail", "/mail?to=free.example", &message] {
        assert!(!see(path).contains("gone@"), "{path}: {}", see(path));
    }
}

#[test]
fn only_a_txt_record_or_an_admin_gives_a_name_below_another_customers_wildcard() {
    let World { mut dns, node, route, .. } = World::new("ops@free.example");
    let records = "* MX 10 mx1.relay.example.\n_mxfleet.it TXT \"customer=bolt\"\n";
    dns.replace("free.example", &format!("{ELSEWHERE}{records}"));
    node.admin(&["customer", "add", "bolt", "--contact", "ops@bolt.test"]);
    let add = |words: &str| {
        let line = format!("domain add {words} --route {}", route.route());
        node.try_admin(&line.split(' ').collect::<Vec<_>>())
    };
    assert!(add("*.free.example --customer free").status.success());
    assert_fails(&add("hr.free.example --customer bolt"), "_mxfleet.hr.free.example. IN TXT");
    assert!(add("it.free.example --customer bolt").status.success());
    assert!(add("hr.free.example --customer bolt --allow-overlap").status.success());

    let (file, next) = (node.folder().join("export.toml"), Node::start());
    std::fs::write(&file, node.admin(&["export"])).unwrap();
    next.admin(&["apply", "--yes", file.to_str().unwrap()]);
    assert_eq!(next.admin(&["export"]), node.admin(&["export"]));
}
