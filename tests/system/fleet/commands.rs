//! Changes of the replicated state: retries, conflicts and the audit log.

use crate::support::fleet::{Fleet, assert_fails};
use crate::support::node::Node;
use crate::support::{SOON, eventually};

fn add<'a>(id: &'a str, name: &'a str) -> [&'a str; 7] {
    ["customer", "add", id, "--contact", "ops@acme.test", "--name", name]
}

#[test]
fn a_change_based_on_an_old_version_is_rejected() {
    let fleet = Fleet::start(3);
    fleet.nodes[0].admin(&add("acme", "Acme"));
    let version = fleet.nodes[0].json(&["customer", "show", "acme"])["version"].to_string();
    let set = |node: usize, version: &str, name: &str| {
        let words = ["customer", "set", "acme", "--name", name, "--expect-version", version];
        fleet.nodes[node].try_admin(&words)
    };
    assert!(set(1, &version, "First").status.success());
    assert_fails(&set(2, &version, "Second"), "version");
    let row = fleet.nodes[1].json(&["customer", "show", "acme"]);
    assert_eq!(row["name"], "First");
    assert!(set(2, &row["version"].to_string(), "Second").status.success());
    // Version 0 requires that the row does not exist.
    let mut words = vec!["--expect-version", "0"];
    words.extend(add("other", "Other"));
    fleet.nodes[0].admin(&words);
}

#[test]
fn the_audit_log_is_the_same_on_every_node_and_names_the_operator() {
    let fleet = Fleet::start(3);
    let (writer, reader) = (&fleet.nodes[1], &fleet.nodes[2]);
    writer.admin(&add("acme", "Acme"));
    assert_fails(&writer.try_admin(&add("acme", "Acme")), "acme");
    let trail = || reader.json(&["cluster", "audit", "--limit", "2"]);
    eventually("both changes elsewhere", SOON, || trail()[0]["refused"].is_string());
    let rows = trail();
    let rows = rows.as_array().unwrap();
    assert_eq!(rows.len(), 2);
    for row in rows {
        let (actor, what) = (row["actor"].as_str().unwrap(), row["what"].as_str().unwrap());
        assert!(actor.ends_with(&format!(" at {}", writer.name())), "{row:#}");
        assert_eq!(row["host"], writer.name(), "{row:#}");
        assert!(what.contains("customer") && what.contains("acme"), "{row:#}");
        assert!(row["at"].as_str().unwrap().ends_with('Z'), "{row:#}");
    }
    assert!(rows[1]["refused"].is_null(), "the older one was done: {rows:#?}");
    let table = String::from_utf8(reader.try_admin(&["cluster", "audit"]).stdout).unwrap();
    assert!(table.contains("customer") && table.contains("refused: "), "{table}");
}

#[test]
fn a_setting_takes_effect_on_every_node() {
    let fleet = Fleet::start(3);
    let value = |node: &Node| node.admin(&["settings", "get", "queue.lifetime"]).trim().to_owned();
    fleet.nodes[1].admin(&["settings", "set", "queue.lifetime", "3d"]);
    eventually("the setting everywhere", SOON, || fleet.nodes.iter().all(|n| value(n) == "3d"));
    assert_fails(
        &fleet.nodes[2].try_admin(&["settings", "set", "queue.lifetime", "soon"]),
        "queue.lifetime",
    );
    assert_fails(&fleet.nodes[2].try_admin(&["settings", "set", "no.such", "1"]), "no.such");
    fleet.nodes[2].admin(&["settings", "set", "queue.lifetime"]);
    let default = fleet.nodes[2].json(&["settings", "get", "queue.lifetime"])["default"].clone();
    eventually("the default everywhere", SOON, || fleet.nodes.iter().all(|n| value(n) == default));
}

#[test]
fn personal_data_is_erased_on_every_reachable_host() {
    let mut fleet = Fleet::start(2);
    fleet.nodes[0].serve("acme.test", "127.0.0.1:9");
    let finds = |node: &Node, from| node.try_admin(&["trace", "--from", from]).status.success();
    for node in &fleet.nodes {
        eventually("the domain at every node", SOON, || {
            let from = ["ann@sender.test", "joann@sender.test"];
            from.iter().all(|from| {
                let reply = node.client().deliver(from, &["u@acme.test"], b"Subject: x\r\n\r\n");
                reply.code == 250
            })
        });
        eventually("all mail returned", SOON, || {
            node.try_admin(&["queue", "bounce", "--all", "--yes"]);
            node.queued() == 0
        });
        assert!(finds(node, "ann@sender.test"));
    }
    assert_fails(&fleet.nodes[1].try_admin(&["forget", "ann@sender.test"]), "Add --yes");
    let done = fleet.nodes[1].json(&["forget", "Ann@sender.test", "--yes"]);
    for (row, node) in done["nodes"].as_array().unwrap().iter().zip(["mx1", "mx2"]) {
        assert_eq!(row["node"], node, "{done}");
        assert!(row["erased"]["trace"].as_u64().unwrap() > 0, "{done}");
    }
    let trail = fleet.nodes[1].json(&["cluster", "audit"]).to_string();
    assert!(trail.contains("***@sender.test") && !trail.contains("ann@sender.test"), "{trail}");
    for node in &fleet.nodes {
        assert!(!finds(node, "ann@sender.test"));
        assert!(finds(node, "joann@sender.test"), "nobody else is forgotten");
    }
    fleet.nodes[0].kill();
    // Without a quorum the replicated state cannot change, and the command reports that.
    let done = fleet.nodes[1].try_admin(&["forget", "ann@sender.test", "--yes"]);
    assert_eq!(done.status.code(), Some(1), "{done:?}");
}
