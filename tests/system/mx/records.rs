//! Every interface has the same verdict about a domain's MX records, as a real BIND serves them.

use serde_json::json;

use crate::support::dns::{NameServer, Software};
use crate::support::fleet::{Fleet, on_loopback};
use crate::support::node::{Node, Setup, http_get};
use crate::support::process::output;
use crate::support::sink::Sink;
use crate::support::{SOON, eventually};

const RELAY: &str = "mx-a A 127.0.0.11\nmx-b A 127.0.0.12\nmx-c A 127.0.0.13";
const ADVISED: &str = "10 mx-b.relay.test., 20 mx-c.relay.test.";
/// Each domain, its records, and those that it needs.
const WRONG: [(&str, &str, &str); 4] = [
    ("dot", "10 mx-b.relay.test, 20 mx-c.relay.test.", ADVISED),
    ("single", "10 mx-c.relay.test.", "10 mx-c.relay.test., 20 mx-b.relay.test."),
    ("before", "5 old, 10 mx-b.relay.test., 20 mx-c.relay.test.", ADVISED),
    ("beside", "10 old, 10 mx-b.relay.test., 20 mx-c.relay.test.", ADVISED),
];

fn zone(wrong: &[(&str, &str, &str)]) -> String {
    let domains = wrong.iter().map(|(domain, now, _)| (*domain, *now));
    let domains = domains.chain([("right", ADVISED), ("backup", "5 old, 10 mx-b.relay.test.")]);
    let lines = domains.flat_map(|(domain, records)| {
        records.split(", ").map(move |record| format!("{domain} MX {record}\n"))
    });
    lines.chain(["old A 192.0.2.25\n".to_owned()]).collect()
}

/// Starts three hosts with a name each, and a customer that has the last two names.
fn start(sink: &Sink) -> (Fleet, NameServer) {
    let zones = [("acme.test", &*zone(&WRONG)), ("relay.test", RELAY)];
    let dns = NameServer::start(Software::Bind, &zones);
    let setup = |name| Setup { dns: Some(dns.address()), ..on_loopback(name) };
    let fleet = Fleet::with(&["mx1", "mx2", "mx3"].map(setup));
    let node = &fleet.nodes[0];
    node.admin(&["settings", "set", "mx.zone", "relay.test"]);
    for (number, letter) in [(1, 'a'), (2, 'b'), (3, 'c')] {
        let (host, name) = (format!("mx{number}"), format!("mx-{letter}.relay.test"));
        node.admin(&["host", "set", &host, "--address", &format!("127.0.0.1{number}")]);
        node.admin(&["name", "add", &name, "--host", &host, "--published"]);
    }
    node.admin(&["customer", "add", "acme", "--contact", "ops@office.test"]);
    for name in WRONG.map(|row| row.0).into_iter().chain(["right", "backup"]) {
        let route = if name == "backup" { "mx".to_owned() } else { sink.route() };
        let domain = format!("{name}.acme.test");
        node.admin(&["domain", "add", &domain, "--customer", "acme", "--route", &route]);
    }
    node.admin(&["survey"]);
    (fleet, dns)
}

/// Returns the grade and the text of what `probe mx` finds in a domain's records.
fn probe(node: &Node, domain: &str) -> (String, String) {
    let rows = node.call(&json!({ "call": "probe", "tool": "mx", "domain": domain }));
    ["grade", "text"].map(|field| rows[0][field].as_str().unwrap_or("").to_owned()).into()
}

/// Returns these pages of the console.
fn console(node: &Node, paths: [&str; 2]) -> [String; 2] {
    let added = node.json(&["operator", "add", "desk", "--role", "support"]);
    let jar = node.folder().join("cookies").display().to_string();
    let get = |path: &str| {
        let url = format!("http://{}{path}", node.console());
        output("curl", &["-sS", "--noproxy", "*", "-b", &jar, "-c", &jar, &url])
    };
    get(added["link"].as_str().unwrap());
    paths.map(get)
}

#[test]
fn records_are_correct_only_if_they_are_the_advised_set() {
    let sink = Sink::start();
    let (fleet, _dns) = start(&sink);
    let node = &fleet.nodes[0];
    let link = node.admin(&["customer", "link", "acme"]);
    let page = |name| http_get(node.http(), &format!("{}/domains/{name}.acme.test", link.trim()));
    for (name, _, wanted) in WRONG {
        let (grade, text) = probe(node, &format!("{name}.acme.test"));
        assert!(text.ends_with(&format!("It needs: {}", wanted.replace(',', ""))), "{text}");
        assert_eq!(grade, "fair", "{text}");
        let page = page(name).unwrap().1;
        let (verdict, advice) = page.split_once("Records to publish").unwrap();
        assert!(verdict.contains("need a change") && !page.contains("are correct"), "{page}");
        assert!(wanted.split(", ").all(|record| advice.contains(record)), "{advice}");
    }
    for name in ["right", "backup"] {
        assert_eq!(probe(node, &format!("{name}.acme.test")).0, "good");
        assert!(page(name).unwrap().1.contains("Its MX records are correct"));
    }
    let [overview, list] = console(node, ["/", "/domains?status=wrong-mx"]);
    assert!(overview.contains("4 domains whose MX records need a change"), "{overview}");
    assert!(WRONG.iter().all(|(name, ..)| list.contains(&format!("{name}.acme.test"))), "{list}");
    assert!(!list.contains("right.acme.test") && !list.contains("backup.acme.test"), "{list}");
}

#[test]
fn a_failed_lookup_gives_no_verdict() {
    let sink = Sink::start();
    let (fleet, _dns) = start(&sink);
    let node = &fleet.nodes[0];
    // The name server refuses to answer about this domain.
    node.admin(&["domain", "add", "lame.test", "--customer", "acme", "--route", &sink.route()]);
    let (grade, text) = probe(node, "lame.test");
    assert!(grade.is_empty() && text.contains("not known") && !text.contains("needs"), "{text}");
}

#[test]
fn a_lost_host_affects_mail_until_each_domain_has_a_record_for_another() {
    let sink = Sink::start();
    let (mut fleet, mut dns) = start(&sink);
    fleet.nodes[2].kill();
    let node = &fleet.nodes[0];
    let says = |words| http_get(node.http(), "/").unwrap().1.contains(words);
    eventually("a warning", SOON, || says("Your mail may be delayed"));
    dns.replace("acme.test", &zone(&WRONG.map(|(domain, _, wanted)| (domain, wanted, wanted))));
    eventually("the reassurance", SOON, || {
        node.admin(&["survey"]);
        says("Your mail is not affected")
    });
}
