//! A certificate with a new key is served only after its TLSA records have replaced the old ones in
//! all DNS caches (RFC 7671 section 8.1).

use std::path::Path;
use std::time::{Duration, Instant};

use crate::support::ca::Ca;
use crate::support::dane::{key_hash, served_certificate, tlsa};
use crate::support::dns::{DnsOptions, NameServer, Software, tsig_key};
use crate::support::fleet::{Fleet, assert_fails, on_loopback};
use crate::support::node::{Node, Setup};
use crate::support::process::stderr;
use crate::support::{SOON, eventually, scratch};
use serde_json::Value;

const ZONE: &str = "relay.test";
const NAME: &str = "mx-a.relay.test";
const TTL: Duration = Duration::from_secs(2);

/// Two nodes that publish keys to these servers.
fn fleet(key: &str, servers: &[&NameServer]) -> Fleet {
    let setup = |name| Setup { tsig_key: Some(key.to_owned()), ..on_loopback(name) };
    let fleet = Fleet::with(&[setup("mx1"), setup("mx2")]);
    let listed: Vec<String> = servers.iter().map(|server| server.address().to_string()).collect();
    let node = &fleet.nodes[0];
    if let Some(primary) = listed.first() {
        node.admin(&["settings", "set", "mx.dns_primary", primary]);
        node.admin(&["settings", "set", "mx.dns_servers", &listed.join(",")]);
    }
    for (setting, value) in
        [("mx.zone", ZONE), ("mx.ttl_during_move", "2s"), ("mx.ttl", "2s"), ("mx.tlsa", "publish")]
    {
        node.admin(&["settings", "set", setting, value]);
    }
    node.admin(&["host", "set", "mx1", "--address", "127.0.0.11"]);
    fleet
}

/// Add a new certificate for the name. Returns the output, and the hash of its key.
fn bring(node: &Node, ca: &Ca, more: &[&str]) -> (String, String) {
    let (cert, key) = ca.issue(&[NAME]);
    let hash = key_hash(&cert.display().to_string());
    (bring_again(node, &cert, &key, more), hash)
}

fn bring_again(node: &Node, cert: &Path, key: &Path, more: &[&str]) -> String {
    let (cert, key) = (cert.display().to_string(), key.display().to_string());
    let mut words = vec!["name", "cert", "add", "--cert", &cert, "--key", &key];
    words.extend(more);
    let mut printed = String::new();
    // A node that just joined is given the key to seal with in a moment.
    eventually("the certificate is taken", SOON, || {
        let done = node.try_admin(&words);
        printed = stderr(&done);
        done.status.success()
    });
    printed
}

fn is_active(node: &Node) -> bool {
    node.json(&["name", "show", NAME])["state"] == "active"
}

/// What the certificate that is not shown yet waits for.
fn waits_for(node: &Node) -> Option<String> {
    let listed = node.json(&["name", "cert", "list"]);
    let row = listed.as_array().unwrap().iter().find(|row| !row["waits_for"].is_null())?;
    let words = row["waits_for"].as_str().unwrap().to_owned();
    let row: Value = node.json(&["name", "show", NAME]);
    assert!(row["certificate_waits_for"].is_string(), "{row}");
    Some(words)
}

fn await_shown(fleet: &Fleet, root: &str, hash: &str) {
    for node in &fleet.nodes {
        eventually(&format!("the key at {}", node.name()), SOON, || {
            served_certificate(node, root, NAME).is_some_and(|(_, key)| key == hash)
        });
    }
}

#[test]
fn a_new_key_is_published_before_it_is_served() {
    let key = tsig_key("mxfleet");
    let options = DnsOptions { key: Some(key.clone()), copies: None };
    let server = NameServer::with(Software::Bind, &[(ZONE, "")], &options);
    let copies = DnsOptions { key: None, copies: Some(server.address()) };
    let mut secondary = NameServer::with(Software::Bind, &[(ZONE, "")], &copies);
    let (folder, fleet) = (scratch(), fleet(&key, &[&server, &secondary]));
    let (node, ca) = (&fleet.nodes[1], Ca::new(folder.path()));
    let root = ca.file().display().to_string();
    let (printed, old) = bring(node, &ca, &[]);
    assert!(printed.contains("every host serves it now"), "{printed}");
    node.admin(&["name", "add", NAME, "--host", "mx1"]);
    eventually("its key in DNS", SOON, || tlsa(&server, NAME) == [old.as_str()]);
    secondary.restart();
    eventually("the name is in DNS", SOON, || is_active(node));
    await_shown(&fleet, &root, &old);
    assert_fails(&node.try_admin(&["name", "cert", "remove", NAME]), "would have no certificate");

    let (printed, new) = bring(node, &ca, &[]);
    assert!(printed.contains("waits for its TLSA records to be published"), "{printed}");
    let mut both = [old.clone(), new.clone()];
    both.sort_unstable();
    eventually("both keys at the primary", SOON, || tlsa(&server, NAME) == both);
    std::thread::sleep(TTL * 4);
    assert_eq!(tlsa(&secondary, NAME), [old.as_str()], "it lags");
    let waits = waits_for(node).unwrap();
    assert!(waits.contains(&secondary.address().to_string()), "{waits}");
    await_shown(&fleet, &root, &old);

    let from = Instant::now();
    secondary.restart();
    eventually("both keys at the other", SOON, || tlsa(&secondary, NAME) == both);
    await_shown(&fleet, &root, &new);
    assert!(from.elapsed() >= TTL * 2, "a resolver may have had the old records until then");
    eventually("the old key is gone", SOON, || tlsa(&server, NAME) == [new.as_str()]);
    assert_eq!(waits_for(node), None);
}

#[test]
fn the_old_key_is_kept_until_its_records_are_deleted() {
    let key = tsig_key("mxfleet");
    let options = DnsOptions { key: Some(key.clone()), copies: None };
    let mut server = NameServer::with(Software::Bind, &[(ZONE, "")], &options);
    let (folder, fleet) = (scratch(), fleet(&key, &[&server]));
    let (node, ca) = (&fleet.nodes[0], Ca::new(folder.path()));
    let root = ca.file().display().to_string();
    let (_, old) = bring(node, &ca, &[]);
    node.admin(&["name", "add", NAME, "--host", "mx1"]);
    eventually("its key in DNS", SOON, || tlsa(&server, NAME) == [old.as_str()]);
    eventually("the name is in DNS", SOON, || is_active(node));
    server.stop();
    node.admin(&["settings", "set", "mx.tlsa", "remove"]);
    let (printed, new) = bring(node, &ca, &[]);
    assert!(printed.contains("waits for the TLSA records of"), "{printed}");
    std::thread::sleep(TTL * 4);
    await_shown(&fleet, &root, &old);
    server.restart();
    await_shown(&fleet, &root, &new);
    assert!(tlsa(&server, NAME).is_empty());
    node.admin(&["name", "cert", "remove", NAME]);
}

#[test]
fn keys_can_be_confirmed_by_hand() {
    let (folder, fleet) = (scratch(), fleet(&tsig_key("mxfleet"), &[]));
    let (node, ca) = (&fleet.nodes[0], Ca::new(folder.path()));
    let root = ca.file().display().to_string();
    let (_, old) = bring(node, &ca, &[]);
    node.admin(&["name", "add", NAME, "--host", "mx1", "--published"]);
    assert!(node.admin(&["name", "zone"]).contains(&format!("TLSA 3 1 1 {old}")));
    let (cert, key) = ca.issue(&[NAME]);
    let new = key_hash(&cert.display().to_string());
    let printed = bring_again(node, &cert, &key, &[]);
    assert!(printed.contains("publish the records of `mxfleet name zone` yourself"), "{printed}");
    assert_eq!(node.metric("mxfleet_certificates_stuck"), 1.0);
    let zone = node.admin(&["name", "zone"]);
    for hash in [&old, &new] {
        assert!(zone.contains(&format!("TLSA 3 1 1 {hash}")), "{zone}");
    }
    await_shown(&fleet, &root, &old);
    let printed = bring_again(node, &cert, &key, &["--published"]);
    assert!(
        printed.contains("waits for DNS caches of the old TLSA records to expire at 2"),
        "{printed}"
    );
    assert_eq!(node.metric("mxfleet_certificates_stuck"), 0.0, "time alone is in its way");
    await_shown(&fleet, &root, &new);
    let (printed, _) = bring(node, &ca, &[]);
    assert!(printed.contains("waits for"), "{printed}");
    node.admin(&["name", "cert", "remove", NAME]);
    assert_eq!(waits_for(node), None, "it is taken back");
    node.admin(&["settings", "set", "mx.tlsa", "remove"]);
    let remove = ["name", "cert", "remove", NAME];
    assert_fails(&node.try_admin(&remove), "wait until they are out of DNS");
    eventually("they are out of DNS, and forgotten", SOON, || {
        let words = [&remove[..], &["--published"]].concat();
        node.try_admin(&words).status.success()
    });
}
