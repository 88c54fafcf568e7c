//! A service comes to the fleet with customers whose MX records exist already. Nobody is asked to
//! change a record that works.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::support::dns::{NameServer, Software};
use crate::support::fleet::{Fleet, on_loopback};
use crate::support::node::{Node, Setup, http_get};
use crate::support::sink::Sink;
use crate::support::{eventually, scratch};

const CUSTOMERS: usize = 700;
/// How long any step may take on a loaded machine.
const LONG: Duration = Duration::from_secs(180);
const ZONE: &str = "customers.test";
/// Our names, in the same name server.
const RELAY: &str = "old1 A 127.0.0.11\nold2 A 127.0.0.12\nold3 A 127.0.0.13";

/// A kind of customer. `@` stands for its ID.
struct Kind {
    /// Its domains, with their options; an empty one is a route to its server.
    domains: &'static [(&'static str, &'static str)],
    records: &'static str,
    /// The names that it uses.
    names: &'static [u8],
    /// The domain that has old1, if any.
    affected: Option<&'static str>,
}

const ONE: &[(&str, &str)] = &[("@", "")];
const BACKUP: &[(&str, &str)] = &[("@", "route = 'mx'")];
#[rustfmt::skip]
const KINDS: [Kind; 10] = [
    Kind {
        domains: ONE, records: "@ MX 10 old1\n@ MX 20 old2", names: &[1, 2], affected: Some("@"),
    },
    Kind { domains: ONE, records: "@ MX 1 OLD3\n@ MX 7 old2", names: &[3, 2], affected: None },
    Kind { domains: ONE, records: "@ MX 5 old2", names: &[2], affected: None },
    Kind {
        domains: ONE, records: "@ MX 10 old1\n@ MX 10 old2\n@ MX 10 old3",
        names: &[1, 2, 3], affected: Some("@"),
    },
    Kind {
        domains: &[("@", ""), ("b.@", "")], records: "@ MX 10 old3\nb.@ MX 10 old1",
        names: &[1, 3], affected: Some("b.@"),
    },
    Kind {
        domains: BACKUP, records: "@ MX 5 mail\n@ MX 6 old1", names: &[1], affected: Some("@"),
    },
    Kind { domains: &[("*.@", "")], records: "*.@ MX 10 old3", names: &[3], affected: None },
    Kind {
        domains: &[("@", "route = 'mx'"), ("b.@", "alias_of = '@.customers.test'")],
        records: "@ MX 5 mail\n@ MX 50 old2\nb.@ MX 10 old3", names: &[2, 3], affected: None,
    },
    Kind {
        domains: ONE, records: "@ MX 10 mx.@\nmx.@ CNAME old1", names: &[1], affected: Some("@"),
    },
    Kind { domains: ONE, records: "@ MX 10 old2\n@ MX 90 mail", names: &[2], affected: None },
];

fn customers() -> impl Iterator<Item = (String, &'static Kind)> {
    (0..CUSTOMERS).map(|n| format!("c{n:03}")).zip(KINDS.iter().cycle())
}

fn domain(pattern: &str, id: &str) -> String {
    format!("{}.{ZONE}", pattern.replace('@', id))
}

fn name(n: u8) -> String {
    format!("old{n}.relay.test")
}

fn name_server() -> NameServer {
    let mut records = "mail A 192.0.2.25\n".to_owned();
    for (id, kind) in customers() {
        for line in kind.records.replace('@', &id).lines() {
            let is_ours = line.to_lowercase().contains(" old");
            writeln!(records, "{line}{}", if is_ours { ".relay.test." } else { "" }).unwrap();
        }
    }
    NameServer::start(Software::Knot, &[(ZONE, &records), ("relay.test", RELAY)])
}

fn fleet(dns: &NameServer, hosts: &[&str]) -> Fleet {
    let setup = |name: &&str| Setup { dns: Some(dns.address()), ..on_loopback(name) };
    let fleet = Fleet::with(&hosts.iter().map(setup).collect::<Vec<_>>());
    fleet.nodes[0].admin(&["settings", "set", "mx.zone", "relay.test"]);
    fleet.nodes[0].admin(&["settings", "set", "service.address", "support@service.test"]);
    fleet
}

fn add_names(node: &Node, count: u8) {
    for n in 1..=count {
        let host = format!("mx{n}");
        node.admin(&["host", "set", &host, "--address", &format!("127.0.0.1{n}")]);
        node.admin(&["name", "add", &name(n), "--host", &host, "--published"]);
    }
}

fn apply(node: &Node, text: &str) {
    let folder = scratch();
    let file = folder.path().join("fleet.toml");
    std::fs::write(&file, text).unwrap();
    node.admin(&["apply", file.to_str().unwrap()]);
}

/// All customers, and `lame`, about whose domain the name server refuses to answer. It has the
/// contacts of all.
fn add_customers(node: &Node, sink: &Sink) {
    let route = format!("route = '{}'", sink.route());
    let mut text = format!(
        "[customers.lame]\ncontacts = ['lame@lame.test']\n\
         [domains.'lame.test']\ncustomer = 'lame'\n{route}\n"
    );
    for (id, kind) in customers() {
        writeln!(text, "[customers.{id}]\ncontacts = ['{id}@lame.test']").unwrap();
        for (pattern, option) in kind.domains {
            let option = if option.is_empty() { route.clone() } else { option.replace('@', &id) };
            let domain = domain(pattern, &id);
            writeln!(text, "[domains.'{domain}']\ncustomer = '{id}'\n{option}").unwrap();
        }
    }
    apply(node, &text);
}

fn by_id<'a>(rows: &'a Value, key: &str) -> BTreeMap<&'a str, &'a Value> {
    rows.as_array().unwrap().iter().map(|row| (row[key].as_str().unwrap(), row)).collect()
}

fn has_its_names(node: &Node) -> bool {
    let list = node.json(&["customer", "list"]);
    let rows = by_id(&list, "id");
    customers().all(|(id, kind)| {
        let names: Vec<String> = kind.names.iter().copied().map(name).collect();
        rows.get(id.as_str()).is_some_and(|row| row["names"] == json!(names))
    })
}

/// The first page of a customer, and the pages of its domains.
fn page(node: &Node, id: &str) -> String {
    let link = node.call(&json!({ "call": "customer_link", "id": id }));
    let get = |path: &str| http_get(node.http(), path).unwrap().1;
    let first = get(link["link"].as_str().unwrap());
    let paths = first.split('"').filter(|text| text.contains("/domains/"));
    let paths: BTreeSet<&str> = paths.filter_map(|path| path.split('#').next()).collect();
    paths.into_iter().map(get).chain([first.clone()]).collect()
}

fn assert_all_is_correct(node: &Node, id: &str, kind: &Kind) {
    let page = page(node, id);
    assert_eq!(page.matches("Its MX records are correct").count(), kind.domains.len(), "{page}");
    assert!(!page.contains("Action required") && !page.contains("your DNS"), "{page}");
}

/// Several kinds have a single record. By default they are asked for a second: see `records.rs`.
fn allow_single_records(node: &Node) {
    node.admin(&["settings", "set", "mx.names_per_customer", "1"]);
}

#[test]
fn customers_that_come_before_the_names_keep_their_records() {
    let (dns, sink) = (name_server(), Sink::start());
    let fleet = fleet(&dns, &["mx1", "mx2", "mx3"]);
    let node = &fleet.nodes[1];
    allow_single_records(node);
    add_customers(node, &sink);
    add_names(node, 3);
    let rebalanced = node.json(&["name", "rebalance"]);
    assert_eq!(rebalanced["customers"], 1, "only lame gets names that it may not have");
    assert!(has_its_names(node));
    customers().take(2 * KINDS.len()).for_each(|(id, kind)| assert_all_is_correct(node, &id, kind));
    assert!(page(node, "lame").contains("could not be checked"));
    // Each host answers only a few such requests in a minute.
    for ((id, kind), node) in customers().take(KINDS.len()).zip(fleet.nodes.iter().cycle()) {
        let path = format!("/help/mx?domain={}", domain(kind.domains[0].0, &id));
        let (_, page) = http_get(node.http(), &path).unwrap();
        assert!(page.contains("records are correct") && !page.contains("is missing"), "{page}");
    }
    let survey = node.json(&["survey"]);
    assert_eq!((&survey["unknown"], &survey["elsewhere"]), (&json!(["lame.test"]), &json!([])));
    assert_eq!(sink.count(), 0);
}

#[test]
fn a_migration_concerns_exactly_the_customers_that_use_the_old_name() {
    let (dns, sink) = (name_server(), Sink::start());
    let fleet = fleet(&dns, &["mx1", "mx2", "mx3"]);
    let node = &fleet.nodes[1];
    allow_single_records(node);
    add_names(node, 3);
    add_customers(node, &sink);
    eventually("the names in DNS, without a command", LONG, || has_its_names(node));
    let new = ["--introduce", "new1.relay.test=mx1", "--ends", "30d"];
    let plan = node.admin(&[&["migration", "plan", "--retire", &name(1)], &new[..]].concat());
    assert!(plan.contains("350 of 701 customers must change their MX records"), "{plan}");
    assert!(
        plan.contains("1 customer could not be checked") && plan.lines().count() < 35,
        "{plan}"
    );
    let status = node.json(&["migration", "status"]);
    let rows = by_id(&status["customers"], "customer");
    for (id, kind) in customers() {
        assert_eq!(rows[id.as_str()]["must_act"], kind.affected.is_some(), "{id}");
    }
    assert!(rows["lame"]["must_act"].is_null() && rows["lame"]["would_break"] == true);
    assert_all_is_correct(node, "c000", &KINDS[0]);
    let preview = node.json(&["notification", "preview", "migration", "--customer", "c005"]);

    node.admin(&["migration", "announce"]);
    node.admin(&["name", "point", "new1.relay.test", "mx1", "--published"]);
    eventually("all notifications", LONG, || {
        let status = node.json(&["migration", "status"]);
        let rows = by_id(&status["customers"], "customer");
        rows.values().all(|row| row["notified"] != "not yet") && sink.count() >= 351
    });
    let notifications = notifications(&sink);
    let affected = customers().filter(|(_, kind)| kind.affected.is_some()).map(|(id, _)| id);
    let expected: BTreeSet<String> = affected.chain(["lame".to_owned()]).collect();
    assert_eq!(notifications.keys().cloned().collect::<BTreeSet<_>>(), expected);
    assert!(notifications["lame"].contains("We could not check"), "{}", notifications["lame"]);
    assert!(notifications["c005"].ends_with(preview["body"].as_str().unwrap()), "{preview}");
    for (id, kind) in customers() {
        let Some(pattern) = kind.affected else { continue };
        let (notification, owner) =
            (&notifications[&id], format!("    {}.  IN MX", domain(pattern, &id)));
        let lines: Vec<&str> = notification.lines().filter(|line| line.contains("IN MX")).collect();
        assert!(lines.iter().all(|line| line.starts_with(&owner)), "{notification}");
        assert_eq!(
            lines.len(),
            kind.records.matches(&format!("{pattern} MX")).count(),
            "{notification}"
        );
        assert!(lines.iter().all(|line| !line.contains("old1")), "{notification}");
    }
    assert!(
        notifications["c000"].contains("IN MX 20 old2.relay.test."),
        "{}",
        notifications["c000"]
    );
    assert!(
        notifications["c005"].contains("IN MX 5 mail.customers.test."),
        "{}",
        notifications["c005"]
    );
    for (id, kind) in customers().take(KINDS.len()) {
        match kind.affected {
            Some(_) => assert!(page(node, &id).contains("Remove from your DNS"), "{id}"),
            None => assert_all_is_correct(node, &id, kind),
        }
    }
}

/// The notification to each customer.
fn notifications(sink: &Sink) -> BTreeMap<String, String> {
    let notifications = sink.received().into_iter().map(|notification| {
        let id = notification.to()[0].split('@').next().unwrap().to_owned();
        (id, String::from_utf8(notification.text).unwrap().replace("\r\n", "\n"))
    });
    notifications.collect()
}

#[test]
fn ten_thousand_domains_are_surveyed() {
    let (mut records, mut text) = ("mail A 192.0.2.25\n".to_owned(), String::new());
    for n in 0..10_000 {
        let ours = name(1 + u8::from(n % 10 == 0));
        writeln!(records, "d{n} MX 5 mail\nd{n} MX 10 {ours}.").unwrap();
        writeln!(
            text,
            "[customers.c{n}]\n[domains.'d{n}.{ZONE}']\ncustomer = 'c{n}'\nroute = 'mx'"
        )
        .unwrap();
    }
    let dns = NameServer::start(Software::Knot, &[(ZONE, &records)]);
    let fleet = fleet(&dns, &["mx1", "mx2"]);
    let node = &fleet.nodes[1];
    apply(node, &text);
    add_names(node, 2);
    let start = Instant::now();
    let plan = node.admin(&["migration", "plan", "--retire", &name(2), "--ends", "30d"]);
    println!("a plan for 10,000 domains took {:?}", start.elapsed());
    assert!(plan.contains("1000 of 10000 customers must change"), "{plan}");
}

#[test]
fn a_slow_survey_shows_its_progress_and_a_silent_name_server_proves_nothing() {
    let dns = NameServer::start(Software::Knot, &[("acme.test", "@ MX 10 old2.relay.test.")]);
    let fleet = fleet(&dns, &["mx1", "mx2"]);
    let node = &fleet.nodes[0];
    add_names(node, 2);
    node.serve("acme.test", "mx");
    node.admin(&["survey"]);
    dns.signal("STOP");
    let done = node.try_admin(&["migration", "plan", "--retire", &name(1), "--ends", "30d"]);
    dns.signal("CONT");
    let [plan, progress] = [done.stdout, done.stderr].map(|text| String::from_utf8(text).unwrap());
    assert!(progress.contains("looking up MX records: 0 of 1 domains"), "{progress}");
    assert!(plan.contains("1 customer could not be checked"), "{plan}");
    assert_eq!(node.json(&["customer", "show", "acme"])["names"], json!([name(2), name(1)]));
}

#[test]
fn a_report_lists_the_domains_whose_records_need_a_change() {
    let records = "mail A 192.0.2.25\naway MX 10 mail\ndead MX 10 gone\n\
                   fine MX 10 old1.relay.test.\nfine MX 10 old2.relay.test.\n\
                   single MX 10 old1.relay.test.";
    let dns = NameServer::start(Software::Knot, &[(ZONE, records), ("relay.test", RELAY)]);
    let fleet = fleet(&dns, &["mx1", "mx2"]);
    let node = &fleet.nodes[0];
    add_names(node, 2);
    let row = |id| format!("[domains.'{id}.{ZONE}']\ncustomer = 'acme'\nroute = 'mail.{ZONE}'\n");
    let domains = ["away", "dead", "fine", "single"].map(row).concat();
    apply(node, &format!("[customers.acme]\ncontacts = ['ops@acme.test']\n{domains}"));
    node.admin(&["survey"]);

    let preview = node.json(&["notification", "preview", "report"]);
    let body = preview["body"].as_str().unwrap();
    let rows = body.split("Domain: ").skip(1).map(|row| Vec::from_iter(row.lines().take(2)));
    // A domain that does not use the fleet comes last, because that may be intended.
    let expected = [
        [
            "dead.customers.test",
            "    Problem: no MX record leads to a server, so senders bounce your mail",
        ],
        ["single.customers.test", "    Problem: its MX records must be changed"],
        ["away.customers.test", "    Problem: its MX records do not lead to us"],
    ];
    assert_eq!(Vec::from_iter(rows), expected, "{body}");
}
