//! Hosts join a fleet, and a fleet is restored from its backup.

use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use crate::support::fleet::{Fleet, assert_fails, assert_succeeds, join, on_loopback, token};
use crate::support::node::{Node, http_get};
use crate::support::process::stderr;
use crate::support::smtp::Smtp;
use crate::support::{SOON, eventually};

#[test]
fn only_a_valid_token_for_its_name_lets_a_host_join() {
    let fleet = Fleet::start(1);
    let member = &fleet.nodes[0];
    let stranger = Node::stopped(&on_loopback("mx2"));
    let try_join = |token: &str| join(&stranger, member.cluster(), token);

    assert_fails(&try_join("mxfleet1.nonsense"), "not a token");
    let for_another = token(member, "mx9");
    assert_fails(&try_join(&for_another), "refused");

    let brief = member.admin(&["cluster", "token", "mx2", "--life", "1s"]);
    // Wait until the token expires.
    std::thread::sleep(Duration::from_millis(1200));
    assert_fails(&try_join(&brief), "used or expired");

    let elsewhere = Fleet::start(1);
    let foreign = token(&elsewhere.nodes[0], "mx2");
    let done = try_join(&foreign);
    assert_eq!(done.status.code(), Some(1), "{}", stderr(&done));

    let good = token(member, "mx2");
    assert_succeeds("a good token", &try_join(&good));
    let other = Node::stopped(&on_loopback("mx2"));
    assert_fails(&join(&other, member.cluster(), &good), "used, expired");
    let done = member.try_admin(&["cluster", "token", "mx3", "--life", "2h"]);
    assert_eq!(done.status.code(), Some(2), "{}", stderr(&done));

    for token in [for_another.trim(), brief.trim(), foreign.trim(), good.trim()] {
        let secret = token.rsplit('.').next().unwrap();
        for node in [member, &elsewhere.nodes[0]] {
            let log = std::fs::read_to_string(node.log()).unwrap();
            assert!(!log.contains(secret), "a token is in a log");
        }
    }
}

#[test]
fn a_backup_is_restored_as_a_new_fleet_that_others_can_join() {
    let fleet = Fleet::start(1);
    let first = &fleet.nodes[0];
    first.serve("acme.test", "mail.acme.test:25");
    let file = first.folder().join("backup");
    let file = file.to_str().unwrap();
    first.admin(&["cluster", "backup", file]);
    let mode = std::fs::metadata(file).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600, "it holds the fleet's secrets");
    let done = first.try_admin(&["cluster", "backup", file]);
    assert_eq!(done.status.code(), Some(1), "a backup is never overwritten");

    let mut restored = Node::stopped(&on_loopback("mx8"));
    assert_succeeds("restore", &restored.offline(&["cluster", "restore", file], ""));
    restored.begin();
    eventually("a fleet on standby", SOON, || {
        let answer = http_get(restored.http(), "/readyz");
        answer.is_some_and(|(status, text)| status == 503 && text.contains("standby"))
    });
    let mut client = Smtp::open(restored.smtp()).unwrap();
    let reply = client.reply();
    assert!(reply.code == 421 && format!("{reply:?}").contains("on standby"), "{reply:?}");
    restored.activate();
    let domain = restored.json(&["domain", "show", "acme.test"]);
    assert_eq!(domain["route"], "mail.acme.test:25");
    let mut fleet = Fleet { nodes: vec![restored] };
    fleet.join(&on_loopback("mx9"));
    fleet.await_voters(2);
    fleet.await_same_state();
    let done = fleet.nodes[0].offline(&["cluster", "restore", file], "");
    assert_fails(&done, "belongs to a fleet already");
}
