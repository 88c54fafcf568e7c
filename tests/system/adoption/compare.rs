//! `mxfleet compare` with the log of a real Postfix.

use std::net::Ipv4Addr;

use serde_json::Value;

use super::lab::{Lab, Mail, files};
use crate::support::node::{Node, PROGRAM, http_get};
use crate::support::process::{attempt, output, stderr};
use crate::support::{SOON, eventually};

const SITE: &str = "
== main.cf
compatibility_level = 3.6
myhostname = old1.relay.example
mydestination =
enable_long_queue_ids = yes
recipient_delimiter = +
relay_domains = acme.test beta.test
transport_maps = inline:{acme.test=:[$NET.1], .acme.test=:[$NET.1], beta.test=smtp:[$NET.2]}
virtual_alias_maps = inline:{old@beta.test=new@beta.test, gone@beta.test=x@nowhere.test}
== master.cf

== postmap

== zone
partner A $NET.40
";

/// The exit code, and each cause with its number of deliveries and its first example.
fn compare(node: &Node, arguments: &[&str]) -> (Option<i32>, Vec<String>) {
    let done = node.try_admin(&[&["--output", "json", "compare"], arguments].concat());
    let report: Value =
        serde_json::from_slice(&done.stdout).unwrap_or_else(|_| panic!("{}", stderr(&done)));
    let text = |cause: &Value| {
        let [name, example] = [&cause["cause"], &cause["examples"][0]["name"]].map(Value::as_str);
        format!("{} {} {}", name.unwrap(), cause["deliveries"], example.unwrap())
    };
    (done.status.code(), report["causes"].as_array().unwrap().iter().map(text).collect())
}

/// Mail of strangers, outgoing mail, and a message that bounces.
fn send(lab: &Lab) {
    let recipients = ["jane@acme.test", "jane+shop@acme.test", "jane+shop@acme.test"];
    let others = ["bob@shop.acme.test", "bob@beta.test", "old@beta.test", "gone@beta.test"];
    let strangers = recipients.into_iter().chain(others).map(|to| Mail::new("a@partner.test", to));
    let outgoing = Mail::new("jane@acme.test", "friend@partner.test");
    let outgoing = Mail { client: Ipv4Addr::new(127, 0, 0, 9), ..outgoing };
    for mail in strangers.chain([Mail::new("a@spammer.test", "jane@acme.test"), outgoing]) {
        assert_eq!(mail.send(lab.postfix, "hello"), 250, "{mail:?}");
    }
    eventually("all deliveries", SOON, || lab.log().matches("status=sent").count() == 9);
}

#[test]
fn what_postfix_delivered_and_the_fleet_would_not_is_listed_by_cause() {
    let lab = Lab::start(&files(SITE));
    send(&lab);
    let by_hand = format!(
        "settings.\"recipient.delimiter\" = \"\"\nsenders.blocked = [\"spammer.test\"]\n\
         [customers.acme]\n\
         [domains.\"acme.test\"]\ncustomer = \"acme\"\n\
         route = \"{0}.1:25\"\nrecipients = [\"jane\"]\n\
         [domains.\"beta.test\"]\ncustomer = \"acme\"\n\
         route = \"{0}.3:25\"\nverify = \"callout\"\n",
        lab.network
    );
    let (node, log) = (lab.node(by_hand.as_bytes()), lab.path("mail.log"));
    let connections = || lab.sinks.iter().map(|sink| sink.connections()).sum::<usize>();
    let decisions = || {
        let (_, metrics) = http_get(node.metrics(), "/metrics").unwrap();
        let counters = metrics.lines().filter(|line| line.contains("policy_decisions_total{"));
        counters.map(str::to_owned).collect::<Vec<_>>()
    };
    let before = (connections(), decisions());
    let causes = [
        "fleet_blocked_sender 1 jane@acme.test",
        "recipient_list 2 jane+shop@acme.test",
        "served_domain 1 bob@shop.acme.test",
        "outgoing 1 friend@partner.test",
        "recipient 1 old@beta.test",
        "route 1 bob@beta.test",
    ];
    let expected = (Some(3), causes.map(str::to_owned).to_vec());
    assert_eq!(compare(&node, &[&log]), expected);
    assert_eq!(compare(&node, &["--mynetworks", "127.0.0.8/30", &log]), expected);
    let (_, unmasked) = compare(&node, &["--mynetworks", "192.0.2.1", &log]);
    assert!(unmasked[2].starts_with("served_domain 2"), "{unmasked:?}");
    let (packed, socket) = (lab.path("packed"), node.socket().display().to_string());
    for program in ["gzip", "xz", "bzip2", "zstd"] {
        output("sh", &["-ec", &format!("{program} < {log} > {packed}")]);
        assert_eq!(compare(&node, &[&packed]), expected, "{program}");
        let cut = format!("head -c -9 {packed} | {PROGRAM} --admin {socket} compare -");
        assert_eq!(attempt("sh", &["-c", &cut]).status.code(), Some(1), "{program}");
    }
    let piped = attempt("sh", &["-c", &format!("{PROGRAM} --admin {socket} compare - < {packed}")]);
    let text = String::from_utf8(piped.stdout).unwrap();
    assert!(text.contains("the fleet would reject 4, and deliver 2 differently"), "{text}");
    assert!(text.contains("2  jane+shop@acme.test  550 5.1.1"), "{text}");
    assert_eq!((connections(), decisions()), before);
    for useless in [lab.path("etc/zone"), "/dev/null".to_owned(), lab.path("missing")] {
        assert_eq!(node.try_admin(&["compare", &useless]).status.code(), Some(1), "{useless}");
    }

    let imported = lab.node(&lab.import(&[]).stdout);
    let left = ["outgoing 1 friend@partner.test", "recipient 1 old@beta.test"];
    assert_eq!(compare(&imported, &[&log]), (Some(3), left.map(str::to_owned).to_vec()));
}

#[test]
fn the_server_of_a_single_address_is_compared_with_its_route() {
    let lab =
        Lab::start(&files(&SITE.replace("{acme.test=", "{jane@beta.test=:[$NET.3], acme.test=")));
    for to in ["jane@beta.test", "jane+shop@beta.test", "bob@beta.test"] {
        assert_eq!(Mail::new("a@partner.test", to).send(lab.postfix, "hello"), 250);
    }
    eventually("all deliveries", SOON, || lab.log().matches("status=sent").count() == 3);
    let (node, log) = (lab.node(&lab.import(&[]).stdout), lab.path("mail.log"));
    assert_eq!(compare(&node, &[&log]), (Some(0), Vec::new()));
    node.admin(&["domain", "recipients", "beta.test", "--second", "--remove", "jane"]);
    let (code, causes) = compare(&node, &[&log]);
    assert!(code == Some(3) && causes[0].starts_with("route 2 jane"), "{causes:?}");
}
