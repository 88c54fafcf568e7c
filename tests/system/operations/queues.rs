//! `mxfleet queue` works on the queues of all hosts.

use serde_json::Value;

use crate::support::fleet::Fleet;
use crate::support::process::stderr;
use crate::support::{SOON, eventually};

#[test]
fn one_host_lists_and_changes_the_mail_of_all() {
    let mut fleet = Fleet::start(3);
    fleet.nodes[0].serve("acme.test", "127.0.0.1:9");
    for (number, node) in fleet.nodes.iter().enumerate() {
        eventually("the domain", SOON, || {
            let to = format!("u{number}@acme.test");
            node.client().deliver("a@sender.test", &[&to], b"Subject: x\r\n\r\n").code == 250
        });
    }
    let [one, two, three] = &fleet.nodes[..] else { panic!("three nodes") };
    let list = |options: &[&str]| -> Vec<(String, String)> {
        let rows = one.json(&[&["queue", "list"], options].concat());
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        let rows = rows.as_array().unwrap().iter();
        rows.map(|row| (text(&row["host"]), text(&row["id"]))).collect()
    };
    let all = list(&[]);
    let hosts: Vec<&str> = all.iter().map(|(host, _)| host.as_str()).collect();
    assert_eq!(hosts, ["mx1", "mx2", "mx3"], "oldest first");
    assert_eq!(list(&["--host", "mx2"]), all[1..2]);
    assert_eq!(list(&["--limit", "1", "--after", &all[0].1]), all[1..2]);

    let shown = one.admin(&["queue", "show", &all[2].1]);
    assert!(shown.contains(&format!("{} on mx3: from <a@sender.test>", all[2].1)), "{shown}");
    let held = one.json(&["queue", "hold", &all[1].1, &all[2].1]);
    assert_eq!(held["changed"], 2, "{held}");
    eventually("the record", SOON, || {
        let record = format!("queue hold {} {}", all[1].1, all[2].1);
        two.admin(&["cluster", "audit"]).contains(&record)
    });
    let summary = two.json(&["queue", "summary"]);
    assert_eq!((&summary["messages"], &summary["held"]), (&3.into(), &2.into()), "{summary}");
    assert_eq!(three.json(&["queue", "release", "--all"])["changed"], 2);

    let unsure = one.try_admin(&["queue", "delete", "--domain", "ACME.test"]);
    let question = "this deletes 3 messages to ACME.test on all hosts without notifying anyone";
    assert!(stderr(&unsure).contains(question), "{}", stderr(&unsure));
    let unknown = one.try_admin(&["queue", "release", "--all", "--host", "mx9"]);
    assert!(stderr(&unknown).contains("there is no host mx9"), "{}", stderr(&unknown));
    eventually("the deletion", SOON, || {
        // A message with an attempt in progress is skipped.
        one.try_admin(&["queue", "delete", &all[1].1]);
        two.queued() == 0
    });
    let gone = one.try_admin(&["queue", "show", &all[1].1]);
    let hint = format!("`mxfleet trace {}` shows what happened to it", all[1].1);
    assert!(!gone.status.success() && stderr(&gone).contains(&hint), "{}", stderr(&gone));

    fleet.nodes[2].kill();
    let [one, ..] = &fleet.nodes[..] else { panic!("three nodes") };
    let partial = one.try_admin(&["queue", "list"]);
    assert!(partial.status.success() && stderr(&partial).contains("mx3 did not answer"));
    let partial = one.try_admin(&["queue", "retry", "--all"]);
    assert_eq!(partial.status.code(), Some(1), "not all messages are retried");
    for command in [&["queue", "show", &all[2].1], &["trace", "0dcS3dZg2R001"][..]] {
        let missing = one.try_admin(command);
        let why = stderr(&missing);
        assert!(!missing.status.success() && why.contains("mx3 did not answer"), "{why}");
        assert!(!why.contains("any host") && !why.contains("no host has"), "{why}");
    }
}
