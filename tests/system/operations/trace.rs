//! `mxfleet trace` finds mail on all hosts and explains what happened to it.

use crate::support::fleet::Fleet;
use crate::support::node::Node;
use crate::support::process::stderr;
use crate::support::sink::{Action, Sink, Step};
use crate::support::smtp::Smtp;
use crate::support::{SOON, eventually};

fn send(client: &mut Smtp, from: &str, to: &str) -> String {
    assert_eq!(client.command(&format!("MAIL FROM:<{from}>")).code, 250);
    let reply = client.command(&format!("RCPT TO:<{to}>"));
    if reply.code != 250 {
        client.command("RSET");
        return String::new();
    }
    assert_eq!(client.command("DATA").code, 354);
    let text = format!("Message-ID: <{to}.1@partner.test>\r\nFrom: {from}\r\n\r\nhello\r\n.");
    let reply = client.command(&text).line();
    // 250 2.0.0 ok: queued as ID
    reply.rsplit(' ').next().unwrap().to_owned()
}

/// What a search finds: host, recipient and status.
fn statuses(node: &Node, words: &[&str]) -> String {
    let found = node.try_admin(&[&["trace", "--output", "json"], words].concat());
    let found: serde_json::Value = serde_json::from_slice(&found.stdout).unwrap();
    let rows = found["rows"].as_array().unwrap().iter();
    let row = |row: &serde_json::Value| format!("{} {} {}", row["host"], row["to"], row["status"]);
    let mut rows: Vec<String> = rows.map(row).collect();
    rows.sort();
    rows.join("\n").replace('"', "")
}

/// A customer's server that knows some users.
fn customer() -> Sink {
    Sink::scripted(|step| match step {
        Step::Rcpt(to) if to.contains("busy") => Action::Reply("450 4.2.1 mailbox busy".into()),
        Step::Rcpt(to) if to.contains("gone") => Action::Reply("550 5.1.1 no such user".into()),
        _ => Action::Default,
    })
}

#[test]
fn the_results_of_a_drained_host_are_known() {
    let (server, fleet) = (customer(), Fleet::start(2));
    fleet.nodes[0].serve("acme.test", &server.route());
    let [one, two] = &fleet.nodes[..] else { panic!("two nodes") };
    eventually("the domain", SOON, || {
        two.try_admin(&["domain", "show", "acme.test"]).status.success()
    });
    let to = ["info@acme.test", "busy@acme.test", "gone@acme.test"];
    let reply = two.client().deliver("carol@partner.test", &to, b"From: carol\r\n\r\nhello\r\n");
    let id = reply.text.rsplit(' ').next().unwrap().to_owned();
    eventually("the results", SOON, || statuses(one, &["--status", "queued"]).is_empty());
    one.admin(&["host", "drain", "mx2"]);
    eventually("the drained host is empty", SOON, || {
        one.json(&["host", "show", "mx2"])["state"] == "retired"
    });
    assert_eq!(statuses(one, &["--status", "queued"]), "");
    assert!(statuses(one, &["--status", "deferred"]).contains("busy@acme.test deferred"));
    assert_eq!(statuses(one, &["--host", "mx1", "--to", "info@"]), "mx1 info@acme.test delivered");
    let history = one.admin(&["trace", &id]);
    assert!(history.contains("mx2 accepted message"), "{history}");
    assert!(!history.contains("was not recorded"), "{history}");
}

#[test]
fn mail_is_found_on_all_hosts_and_its_history_is_explained() {
    let server = customer();
    let mut fleet = Fleet::start(3);
    fleet.nodes[0].serve("acme.test", &server.route());
    for node in &fleet.nodes {
        eventually("the domain", SOON, || {
            node.try_admin(&["domain", "show", "acme.test"]).status.success()
        });
    }
    let mut ids = Vec::new();
    for (node, to) in fleet.nodes.iter().zip(["info", "busy", "gone"]) {
        let mut client = node.client();
        ids.push(send(&mut client, "carol@partner.test", &format!("{to}@acme.test")));
        send(&mut client, "carol@partner.test", "x@elsewhere.test");
    }
    let statuses = |words: &[&str]| statuses(&fleet.nodes[0], words);
    let expected = "mx1 info@acme.test delivered\nmx2 busy@acme.test deferred\n\
                    mx3 gone@acme.test failed";
    eventually("all results", SOON, || {
        statuses(&["--from", "carol@", "--to", "acme.test", "--since", "1h"]) == expected
    });
    assert_eq!(statuses(&["--status", "deferred"]), "mx2 busy@acme.test deferred");
    assert_eq!(
        statuses(&["--message-id", "info@acme.test.1@partner.test"]),
        "mx1 info@acme.test delivered"
    );
    let rejected = statuses(&["--to", "x@elsewhere.test"]);
    assert_eq!(rejected.lines().count(), 3, "{rejected}");

    let history = fleet.nodes[0].admin(&["trace", &ids[1]]);
    for part in ["mx2 accepted message", "450 4.2.1 mailbox busy", "Next, mx2 tries again"] {
        assert!(history.contains(part), "{history}");
    }
    let nothing = fleet.nodes[0].try_admin(&["trace", "--to", "inof@acme.test"]);
    assert_eq!(nothing.status.code(), Some(1));
    let error = stderr(&nothing);
    assert!(error.contains("Similar addresses: info@acme.test"), "{error}");

    // Its domain has rejections, but nothing is known about this address.
    let mistyped = fleet.nodes[0].try_admin(&["trace", "--from", "craol@partner.test"]);
    assert_eq!(mistyped.status.code(), Some(1));
    let error = stderr(&mistyped);
    assert!(error.contains("Similar addresses: carol@partner.test"), "{error}");

    fleet.nodes[2].kill();
    let found = fleet.nodes[0].try_admin(&["trace", "--to", "info@acme.test"]);
    assert!(found.status.success());
    assert!(stderr(&found).contains("mx3 did not answer"), "{}", stderr(&found));
}
