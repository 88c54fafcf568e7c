//! The commands that move names and hosts: their output, and what they reject.

use crate::support::fixtures::mx_names::{fleet, row};
use crate::support::fleet::{Fleet, assert_fails};
use crate::support::node::Node;
use crate::support::smtp::Smtp;
use crate::support::{SOON, eventually, next_year};

#[test]
fn names_move_temporarily_or_permanently() {
    let fleet = fleet();
    let (one, two) = (&fleet.nodes[0], &fleet.nodes[1]);
    assert_eq!(
        two.admin(&["name", "zone"]),
        "$ORIGIN relay.example.\nmx-a 3600 IN A 127.0.0.11\nmx-b 3600 IN A 127.0.0.12\n"
    );
    assert_eq!(two.json(&["customer", "show", "acme"])["names"].as_array().unwrap().len(), 2);
    let set = one.try_admin(&["host", "set", "mx1", "--address", "127.0.0.11"]);
    let printed = String::from_utf8(set.stderr).unwrap();
    assert!(printed.contains("DNS will be updated for mx-a.relay.example"), "{printed}");
    let waits_for = || one.json(&["name", "show", "mx-a.relay.example"])["waits_for"].clone();
    assert!(waits_for().is_null(), "they are the same: {}", waits_for());
    one.admin(&["host", "set", "mx1", "--address", "127.0.0.13"]);
    let waits = waits_for();
    let waits = waits.as_str().unwrap();
    assert!(
        waits.starts_with("the DNS update to the new addresses of mx1: 127.0.0.13: "),
        "{waits}"
    );
    let (_, command) = waits.split_once("then run `mxfleet ").unwrap();
    one.admin(&command.trim_end_matches('`').split(' ').collect::<Vec<_>>());
    assert!(waits_for().is_null(), "somebody made sure: {}", waits_for());
    one.admin(&["host", "set", "mx1", "--address", "127.0.0.11"]);
    one.admin(&["name", "point", "mx-a.relay.example", "mx1", "--published"]);
    let point = ["name", "point", "mx-a.relay.example"];
    let point_name = |rest: &[&str]| {
        let printed = two.try_admin(&[&point[..], rest].concat());
        assert!(printed.status.success(), "{printed:?}");
        String::from_utf8(printed.stderr).unwrap()
    };
    assert_eq!(point_name(&["mx1"]), "mx-a.relay.example already points to mx1\n");
    let day = format!("{}-07-01", next_year());
    let later = point_name(&["mx2", "--at", &day]);
    assert!(later.contains(&format!("will move to mx2 at {day} 00:00 UTC")), "{later}");
    assert!(later.contains("warning: 3 customers will have all MX names on one host"), "{later}");
    let doctor = String::from_utf8(one.try_admin(&["doctor"]).stdout).unwrap();
    assert!(
        doctor.contains("only two voters") && doctor.contains("3 customers will have all"),
        "{doctor}"
    );
    let back = point_name(&["mx1"]);
    assert!(!back.contains("warning"), "{back}");
    one.admin(&["name", "point", "mx-a.relay.example", "mx2"]);
    let names = two.json(&["name", "list"]);
    let name = row(&names, "name", "mx-a.relay.example");
    assert_eq!((&name["points_at"], &name["moves_to"]), (&"mx1".into(), &"mx2".into()));
    let waits = name["waits_for"].as_str().unwrap();
    assert!(waits.contains("mx.dns_servers is not set"), "{waits}");
    assert!(two.admin(&["name", "list"]).contains("mx1 -> mx2"));
    let now = point_name(&["mx2", "--published"]);
    assert!(now.starts_with("mx-a.relay.example points to mx2\n"), "{now}");
    let name = one.json(&["name", "show", "mx-a.relay.example"]);
    assert_eq!((&name["state"], &name["home"]), (&"redirected".into(), &"mx1".into()));
    assert!(name["waits_for"].as_str().unwrap().contains("DNS caches of mx1 to expire"), "{name}");
    let zone = two.admin(&["name", "zone"]);
    assert!(zone.contains("mx-a 60 IN A 127.0.0.12\n"), "the time to live is low: {zone}");
    one.admin(&["name", "point", "mx-a.relay.example", "mx1"]);
    one.admin(&["name", "point", "mx-a.relay.example", "--cancel"]);
    one.admin(&["name", "point", "mx-a.relay.example", "mx2", "--home", "--published"]);
    let name = one.json(&["name", "show", "mx-a.relay.example"]);
    assert_eq!((&name["state"], &name["home"]), (&"active".into(), &"mx2".into()), "{name}");
    let left = one.json(&["host", "show", "mx1"]);
    let names = |key: &str| left[key].as_array().unwrap().contains(&"mx-a.relay.example".into());
    assert!(names("former_names") && !names("names"), "resolvers may not have forgotten: {left}");
    assert!(one.admin(&["host", "list"]).contains("(mx-a.relay.example)"));
    let plan = one.json(&["name", "rebalance", "--dry-run"]);
    assert_eq!(plan["moves"].as_array().unwrap().len(), 1, "{plan}");
    assert_eq!(plan["done"], false);
    let table = one.admin(&["name", "rebalance"]);
    assert!(table.contains("AFTERWARDS") && table.contains("moves that have begun"), "{table}");
}

#[test]
fn a_migration_is_planned_announced_and_cancelled() {
    let fleet = fleet();
    let node = &fleet.nodes[1];
    let names = |customer: &str| node.json(&["customer", "show", customer])["names"].clone();
    let before = names("acme");
    let planned = [
        "migration",
        "plan",
        "--ends",
        "35d",
        "--retire",
        "mx-a.relay.example",
        "--introduce",
        "mx-c.relay.example=mx1",
        "--text",
        "mx1 leaves its data center.",
    ];
    let plan = node.json(&planned);
    assert_eq!(plan["state"], "planned");
    let step = row(&plan["customers"], "customer", "acme");
    assert_eq!(step["before"], before);
    assert!(step["after"].to_string().contains("mx-c.relay.example"), "{step}");
    assert_eq!(names("acme"), before, "nothing changed yet");
    let dropped = node.try_admin(&["migration", "cancel"]);
    let printed = String::from_utf8_lossy(&dropped.stderr).into_owned();
    assert!(printed.contains("nobody had been notified"), "{printed}");
    node.admin(&planned);
    // The emails ask customers to change their DNS: somebody must read the answers.
    node.admin(&["settings", "set", "service.address", ""]);
    assert_fails(&node.try_admin(&["migration", "announce"]), "nobody reads replies to the emails");
    node.admin(&["settings", "set", "service.address", "support@service.example"]);
    node.admin(&["migration", "announce"]);
    assert_eq!(names("acme"), before, "the new name is not in DNS");
    node.admin(&["name", "point", "mx-c.relay.example", "mx1", "--published"]);
    assert_eq!(names("acme"), step["after"]);
    let notices = fleet.nodes[0].json(&["notice", "list"]);
    let notice = &notices.as_array().unwrap()[0];
    assert_eq!(notice["state"], "open");
    assert!(notice["text"].as_str().unwrap().contains("mx1 leaves its data center."), "{notice}");
    assert_fails(&node.try_admin(&["migration", "finish"]), "the announced date has not come");
    let table = node.admin(&["migration", "status"]);
    assert!(
        table.contains("3 customers would lose mail if the old names were removed now"),
        "{table}"
    );
    node.admin(&["migration", "cancel"]);
    assert_eq!(names("acme"), before);
    let notice = &node.json(&["notice", "list"])[0];
    assert_eq!(notice["state"], "resolved");
    assert!(notice["title"].as_str().unwrap().starts_with("Canceled: Old MX names"), "{notice}");
}

#[test]
fn a_drained_host_is_retired_and_can_be_resumed() {
    let fleet = Fleet::start(3);
    let (node, leaving) = (&fleet.nodes[0], &fleet.nodes[2]);
    let name = leaving.name();
    let banner = || Smtp::open(leaving.smtp()).unwrap().reply();
    let state = |node: &Node| row(&node.json(&["host", "list"]), "name", name)["state"].clone();
    assert!(banner().code == 220);
    let mut waiting = Smtp::greeted(leaving.smtp());
    node.admin(&["host", "drain", name]);
    eventually("no new mail", SOON, || banner().code != 220);
    assert_eq!(waiting.command("MAIL FROM:<a@b.test>").code, 421, "nor in an open session");
    assert!(!leaving.is_ready());
    eventually("the end", SOON, || state(node) == "retired");
    let shown = node.admin(&["host", "show", name]);
    assert!(shown.contains("is empty and can be switched off"), "{shown}");
    for again in [["host", "drain", name], ["host", "retire", name]] {
        assert_fails(&node.try_admin(&again), "can be switched off; `mxfleet host resume");
    }
    eventually("a retired host", SOON, || banner().is(521, "5.3.2"));
    node.admin(&["host", "resume", name]);
    eventually("mail again", SOON, || banner().code == 220);
    node.admin(&["host", "drain", name]);
    eventually("the end again", SOON, || state(leaving) == "retired");
}
