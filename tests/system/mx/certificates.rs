//! A certificate is added once and served by every node, also by learners and after a restart.

use crate::support::ca::Ca;
use crate::support::fleet::{Fleet, assert_fails, join, on_loopback, token};
use crate::support::node::Node;
use crate::support::process::attempt;
use crate::support::{SOON, eventually, scratch};

const NAMES: [&str; 2] = ["mx-a.relay.example", "mx-b.relay.example"];

/// Whether the node shows a certificate for `name` that the authority has signed.
fn is_verified(ca: &Ca, node: &Node, asks: &[&str], name: &str) -> bool {
    let (server, file) = (node.smtp().to_string(), ca.file().display().to_string());
    let mut words = vec!["s_client", "-starttls", "smtp", "-connect", &server];
    words.extend(["-CAfile", &file, "-verify_return_error", "-verify_hostname", name]);
    words.extend(asks);
    attempt("openssl", &words).status.success()
}

#[test]
fn every_node_serves_a_new_certificate_also_after_a_restart() {
    let mut fleet = Fleet::start(4);
    let folder = scratch();
    let ca = Ca::new(folder.path());
    for node in &fleet.nodes {
        assert!(!is_verified(&ca, node, &["-servername", NAMES[0]], NAMES[0]));
    }
    for name in NAMES {
        let (cert, key) = ca.issue(&[name]);
        let (cert, key) = (cert.display().to_string(), key.display().to_string());
        eventually("a sealed key", SOON, || {
            let words = ["name", "cert", "add", "--cert", &cert, "--key", &key];
            fleet.nodes[3].try_admin(&words).status.success()
        });
    }
    let serves_it = |node: &Node| {
        NAMES.iter().all(|name| is_verified(&ca, node, &["-servername", name], name))
            && is_verified(&ca, node, &["-noservername"], NAMES[0])
    };
    for node in &fleet.nodes {
        eventually(&format!("both certificates at {}", node.name()), SOON, || serves_it(node));
    }
    let listed = fleet.nodes[1].json(&["name", "cert", "list"]);
    assert_eq!(listed.as_array().unwrap().len(), 2);
    assert!(!listed.to_string().contains("PRIVATE"), "keys are never shown: {listed}");
    // A node that follows keeps the key: it needs nobody to show them again.
    let follower = (0..4)
        .find(|index| fleet.status(0)["members"][*index]["role"] == "learner")
        .expect("three of four vote");
    for node in &mut fleet.nodes {
        node.kill();
    }
    fleet.nodes[follower].restart();
    eventually("certificates without a quorum", SOON, || serves_it(&fleet.nodes[follower]));
}

#[test]
fn invalid_certificates_are_rejected_and_removed_ones_not_served() {
    let fleet = Fleet::start(1);
    let node = &fleet.nodes[0];
    let folder = scratch();
    let ca = Ca::new(folder.path());
    let (cert, key) = ca.issue(&[NAMES[0]]);
    let (_, other_key) = ca.issue(&[NAMES[1]]);
    let words = |cert: &std::path::Path, key: &std::path::Path| {
        let (cert, key) = (cert.display().to_string(), key.display().to_string());
        ["name", "cert", "add", "--cert", &cert, "--key", &key].map(str::to_owned)
    };
    let add = |words: [String; 7]| {
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        node.try_admin(&words)
    };
    assert_fails(&add(words(&cert, &other_key)), &format!("{}: ", other_key.display()));
    assert_fails(&add(words(&key, &key)), &format!("{}: ", key.display()));
    let added = add(words(&cert, &key));
    assert!(added.status.success());
    let printed = String::from_utf8_lossy(&added.stderr).into_owned();
    assert!(printed.contains("warning: the fleet has no MX name mx-a.relay.example"), "{printed}");
    let (old_cert, old_key) = (folder.path().join("cn.pem"), folder.path().join("cn.key"));
    let (out, keyout) = (old_cert.display().to_string(), old_key.display().to_string());
    let make = ["req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"];
    let rest = ["-subj", "/CN=mx-a.relay.example", "-out", &out, "-keyout", &keyout];
    assert!(attempt("openssl", &[&make[..], &rest].concat()).status.success());
    assert_fails(&add(words(&old_cert, &old_key)), "ignore the common name");
    eventually("the certificate", SOON, || is_verified(&ca, node, &[], NAMES[0]));
    assert!(node.metric("mxfleet_certificate_expiry_timestamp_seconds{kind=\"smtp\"}") > 1e9);
    node.admin(&["name", "cert", "remove", NAMES[0]]);
    eventually("no certificate", SOON, || !is_verified(&ca, node, &[], NAMES[0]));
    assert_fails(
        &node.try_admin(&["name", "cert", "remove", NAMES[0]]),
        "there is no certificate for",
    );
}

/// The certificate of the fleet's CA that a host uses.
fn ca_of(node: &Node) -> String {
    std::fs::read_to_string(node.folder().join("data/cluster/ca.pem")).unwrap()
}

#[test]
fn a_new_ca_reaches_every_host_despite_crashes() {
    let mut fleet = Fleet::start(3);
    let folder = scratch();
    let ca = Ca::new(folder.path());
    let (cert, key) = ca.issue(&[NAMES[0]]);
    let (cert, key) = (cert.display().to_string(), key.display().to_string());
    fleet.nodes[0].admin(&["name", "cert", "add", "--cert", &cert, "--key", &key]);
    let serves_it = |node: &Node| is_verified(&ca, node, &["-servername", NAMES[0]], NAMES[0]);
    let first = ca_of(&fleet.nodes[0]);
    let unused = token(&fleet.nodes[0], "mx4");

    // Too few hosts could store the new key: nothing changes.
    fleet.nodes[1].kill();
    fleet.nodes[2].kill();
    let alone = fleet.nodes[0].try_admin(&["cluster", "rotate-ca"]);
    assert_fails(&alone, "nothing was changed");
    assert_eq!(ca_of(&fleet.nodes[0]), first);

    // One host is down all the time, and the one that did it is killed at once.
    fleet.nodes[1].restart();
    eventually("a new CA", SOON, || {
        fleet.nodes[0].try_admin(&["cluster", "rotate-ca"]).status.success()
    });
    fleet.nodes[0].kill();
    fleet.nodes[0].restart();
    fleet.nodes[2].restart();
    eventually("the same new CA everywhere", SOON, || {
        let all: Vec<String> = fleet.nodes.iter().map(ca_of).collect();
        all[0] != first && all.iter().all(|ca| *ca == all[0])
    });

    // Keys that were sealed before are opened with the new key alone.
    eventually("secrets that are sealed again", SOON, || {
        let sealed = "encrypted secrets with the key of the fleet's new CA";
        fleet.nodes.iter().any(|node| std::fs::read_to_string(node.log()).unwrap().contains(sealed))
    });
    fleet.await_same_state();
    for node in &mut fleet.nodes {
        let keys = node.folder().join("data/cluster/ca.key");
        let text = std::fs::read_to_string(&keys).unwrap();
        let newest = text.split_inclusive("-----END PRIVATE KEY-----\n").next().unwrap();
        node.kill();
        std::fs::write(&keys, newest).unwrap();
        node.restart();
    }
    for node in &fleet.nodes {
        eventually(&format!("the certificate at {}", node.name()), SOON, || serves_it(node));
    }

    // A token from before is of no use; new ones are.
    let stranger = Node::stopped(&on_loopback("mx4"));
    assert!(!join(&stranger, fleet.nodes[2].cluster(), &unused).status.success());
    fleet.join(&on_loopback("mx4"));
    eventually("the certificate at mx4", SOON, || serves_it(&fleet.nodes[3]));
}
