//! MX names get certificates from a real ACME server through a real name server, and senders find
//! the keys in DNS.

use crate::support::ca::Ca;
use crate::support::dane::{served_certificate, tlsa};
use crate::support::dns::{DnsOptions, NameServer, Software, tsig_key};
use crate::support::fleet::{Fleet, assert_fails, on_loopback};
use crate::support::node::{Node, Setup};
use crate::support::pebble::{LIFE, Pebble};
use crate::support::{SOON, eventually, free_address, scratch};

const ZONE: &str = "relay.test";
const NAMES: [&str; 2] = ["mx-a.relay.test", "mx-b.relay.test"];

#[test]
fn mx_names_get_acme_certificates_and_tlsa_records() {
    let key = tsig_key("mxfleet");
    let options = DnsOptions { key: Some(key.clone()), copies: None };
    let foreign = "_acme-challenge.mx-a TXT \"another client\"";
    let authority = NameServer::with(Software::Bind, &[(ZONE, foreign)], &options);
    let folder = scratch();
    let ca = Ca::new(folder.path());
    let pebble = Pebble::start(&ca, &authority, folder.path());
    let root = pebble.root(folder.path());
    let setup = |name| Setup {
        tsig_key: Some(key.clone()),
        acme_ca: Some(ca.file().to_owned()),
        ..on_loopback(name)
    };
    let fleet = Fleet::with(&[setup("mx1"), setup("mx2"), setup("mx3")]);
    let (node, server) = (&fleet.nodes[1], authority.address().to_string());
    for (setting, value) in [
        ("mx.zone", ZONE),
        ("mx.dns_primary", &server),
        ("mx.ttl_during_move", "1s"),
        ("mx.ttl", "2s"),
        ("mx.tlsa", "publish"),
        ("mx.acme_directory", &pebble.directory()),
    ] {
        node.admin(&["settings", "set", setting, value]);
    }
    for (name, (host, address)) in
        NAMES.into_iter().zip([("mx1", "127.0.0.11"), ("mx2", "127.0.0.12")])
    {
        node.admin(&["host", "set", host, "--address", address]);
        node.admin(&["name", "add", name, "--host", host]);
    }
    for (name, left) in NAMES.into_iter().zip(["\"another client\"", ""]) {
        for node in &fleet.nodes {
            let what = format!("{name} at {}", node.name());
            eventually(&what, SOON * 2, || served_certificate(node, &root, name).is_some());
        }
        assert_eq!(authority.ask(&format!("_acme-challenge.{name}"), "TXT"), left);
    }
    let (serial, hash) = served_certificate(node, &root, NAMES[0]).unwrap();
    eventually("its key in DNS", SOON, || tlsa(&authority, NAMES[0]) == [hash.as_str()]);
    let zone = node.admin(&["name", "zone"]);
    assert!(zone.contains(&format!("TLSA 3 1 1 {hash}")), "{zone}");
    assert_fails(&node.try_admin(&["name", "cert", "remove", NAMES[0]]), "has TLSA records");
    let address = pebble.address;
    drop(pebble);
    // It keeps everything in memory, so it has forgotten our account.
    let pebble = Pebble::start_at(address, &ca, &authority, folder.path());
    let root = pebble.root(folder.path());
    eventually("a new certificate with the same key", LIFE + SOON, || {
        let now = served_certificate(node, &root, NAMES[0]);
        now.is_some_and(|(now, same)| now != serial && same == hash)
    });
    assert_eq!(tlsa(&authority, NAMES[0]), [hash.as_str()]);
    node.admin(&["settings", "set", "mx.tlsa", "remove"]);
    eventually("no key in DNS", SOON, || tlsa(&authority, NAMES[0]).is_empty());
}

#[test]
fn every_node_shows_why_a_name_has_no_certificate() {
    let key = tsig_key("mxfleet");
    let options = DnsOptions { key: Some(key.clone()), copies: None };
    let authority = NameServer::with(Software::Bind, &[(ZONE, "")], &options);
    let folder = scratch();
    let ca = Ca::new(folder.path());
    let setup = |name| Setup {
        tsig_key: Some(key.clone()),
        acme_ca: Some(ca.file().to_owned()),
        ..on_loopback(name)
    };
    let fleet = Fleet::with(&[setup("mx1"), setup("mx2")]);
    let (node, server) = (&fleet.nodes[1], authority.address().to_string());
    let nobody = format!("https://{}/dir", free_address());
    for (setting, value) in
        [("mx.zone", ZONE), ("mx.dns_primary", &server), ("mx.acme_directory", &nobody)]
    {
        node.admin(&["settings", "set", setting, value]);
    }
    node.admin(&["host", "set", "mx1", "--address", "127.0.0.11"]);
    node.admin(&["name", "add", NAMES[0], "--host", "mx1"]);
    for node in &fleet.nodes {
        eventually("the reason", SOON, || {
            let row = node.json(&["name", "show", NAMES[0]]);
            row["certificate_fault"].as_str().is_some_and(|why| why.contains("the ACME server"))
        });
        assert_eq!(node.metric("mxfleet_mx_names_without_certificate"), 1.0);
    }
    let row = node.json(&["name", "show", NAMES[0]]);
    assert_eq!((&row["state"], &row["points_at"]), (&"planned".into(), &serde_json::Value::Null));
    let waits = row["waits_for"].as_str().unwrap();
    assert!(waits.contains("its certificate, from the ACME server or `mxfleet name"), "{waits}");
    assert!(waits.contains("the ACME server: "), "{waits}");
    assert_eq!(authority.ask(NAMES[0], "A"), "", "nobody is sent to a name without a certificate");
    let table = node.admin(&["name", "list"]);
    assert!(table.contains(&format!("no certificate for {}: ", NAMES[0])), "{table}");
    node.admin(&["name", "add", NAMES[1], "--host", "mx1"]);
    let (cert, key) = ca.issue(&[NAMES[1]]);
    let (cert, key) = (cert.display().to_string(), key.display().to_string());
    node.admin(&["name", "cert", "add", "--cert", &cert, "--key", &key]);
    let is_active = |name: &str| node.json(&["name", "show", name])["state"] == "active";
    eventually("one that was brought by hand will do", SOON, || is_active(NAMES[1]));
    assert!(!is_active(NAMES[0]));
    let pebble = Pebble::start(&ca, &authority, folder.path());
    node.admin(&["settings", "set", "mx.acme_directory", &pebble.directory()]);
    eventually("a certificate, once the directory is right", SOON * 2, || {
        let row = node.json(&["name", "show", NAMES[0]]);
        row["certificate_fault"].is_null() && row["certificate_ends"].is_string()
    });
    assert_eq!(node.metric("mxfleet_mx_names_without_certificate"), 0.0);
    eventually("the name goes into DNS", SOON, || is_active(NAMES[0]));
    node.admin(&["settings", "set", "mx.acme_directory", &nobody]);
    let third = "mx-c.relay.test";
    node.admin(&["name", "add", third, "--host", "mx1"]);
    eventually("it is held back", SOON, || {
        let row = node.json(&["name", "show", third]);
        row["waits_for"].as_str().is_some_and(|waits| waits.contains("its certificate"))
    });
    node.admin(&["settings", "set", "mx.acme_directory", ""]);
    eventually("it goes on without", SOON, || is_active(third));
}

#[test]
fn a_failed_challenge_is_shown_with_the_reason_of_the_acme_server() {
    let key = tsig_key("mxfleet");
    let options = DnsOptions { key: Some(key.clone()), copies: None };
    let authority = NameServer::with(Software::Bind, &[(ZONE, "")], &options);
    let stale = NameServer::start(Software::Bind, &[(ZONE, "_acme-challenge.mx-a TXT old")]);
    let folder = scratch();
    let ca = Ca::new(folder.path());
    let directory = Pebble::start(&ca, &stale, folder.path());
    let acme_ca = Some(ca.file().to_owned());
    let node = Node::with(&Setup { tsig_key: Some(key), acme_ca, ..Setup::default() });
    let (server, url) = (authority.address().to_string(), directory.directory());
    for (setting, value) in
        [("mx.zone", ZONE), ("mx.dns_primary", &server), ("mx.acme_directory", &url)]
    {
        node.admin(&["settings", "set", setting, value]);
    }
    node.admin(&["host", "set", "mx1", "--address", "127.0.0.11"]);
    node.admin(&["name", "add", NAMES[0], "--host", "mx1"]);
    eventually("the reason", SOON * 2, || {
        let table = node.admin(&["name", "list"]);
        table.contains("rejected the challenge") && table.contains("Correct value not found")
    });
}
