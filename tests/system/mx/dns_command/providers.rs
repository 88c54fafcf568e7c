//! The adapters that are shipped, and providers with limits.

use super::{ADAPTERS, NAME, Provider, ZONE, await_host, await_words, show, text};
use crate::support::dane::{served_certificate, tlsa};
use crate::support::powerdns::{API_KEY, api};
use crate::support::{SOON, eventually, unpacked};

fn life_of_names(provider: &Provider, command: Vec<String>) {
    let (server, before) = (&provider.server, provider.server.records());
    assert!(before.iter().any(|record| record.contains("another; client")), "{before:?}");
    let mut fleet = provider.fleet(3, &provider.setup(command));
    let node = &fleet.nodes[1];
    let (under_wildcard, taken) = ("mx-b.relay.test", "www.relay.test");
    node.admin(&["settings", "set", "mx.tlsa", "publish"]);
    node.admin(&["name", "add", taken, "--host", "mx1"]);
    await_words(node, &["name", "list"], "records of www.relay.test that are not the fleet's");
    node.admin(&["name", "remove", taken]);
    eventually("it is forgotten", SOON, || !node.admin(&["name", "list"]).contains(taken));

    let pebble = provider.certify(node);
    let root = pebble.root(provider.folder.path());
    for name in [NAME, under_wildcard] {
        node.admin(&["name", "add", name, "--host", "mx1"]);
    }
    for name in [NAME, under_wildcard] {
        await_host(node, name, "mx1");
        assert_eq!([server.ask(name, "A"), server.ask(name, "AAAA")], ["127.0.0.11", "::1"]);
        eventually("its certificate", SOON, || served_certificate(node, &root, name).is_some());
        let (_, hash) = served_certificate(node, &root, name).unwrap();
        assert_eq!(tlsa(server, name), [hash]);
    }
    // A new leader knows nothing of the earlier runs.
    let leader = fleet.await_leader();
    fleet.nodes[leader].terminate();
    fleet.await_leader();
    // The challenge of a renewal that the stop has interrupted stays.
    let mut left = server.records();
    left.retain(|record| record.starts_with("_acme-challenge.") && !before.contains(record));
    fleet.nodes[leader].restart();
    let node = &fleet.nodes[1];
    eventually("a move", SOON, || node.try_admin(&["name", "point", NAME, "mx2"]).status.success());
    await_host(node, NAME, "mx2");
    assert_eq!([server.ask(NAME, "A"), server.ask(NAME, "AAAA")], ["127.0.0.12", ""]);
    eventually("the usual TTL", SOON * 2, || server.ttl(NAME) == Some(2));
    for name in [NAME, under_wildcard] {
        node.admin(&["name", "remove", name, "--force"]);
        eventually("it is gone", SOON * 2, || show(node, name)["state"] == "removed");
    }
    eventually("only the records of others are left", SOON, || {
        server.records().iter().filter(|record| !left.contains(record)).eq(&before)
    });
    assert!(fleet.nodes.iter().all(|node| !text(&node.log()).contains(API_KEY)));
}

#[test]
fn names_are_added_certified_moved_and_removed_through_the_api_of_powerdns() {
    let provider = Provider::start();
    life_of_names(&provider, provider.adapter());
}

#[test]
fn names_are_added_certified_moved_and_removed_through_octodns() {
    let provider = Provider::start();
    let (api, config) = (api(provider.server.address()), provider.file("octodns.yaml"));
    let yaml = format!(
        "providers:\n  provider:\n    class: octodns_powerdns.PowerDnsProvider\n    host: {}\n    \
         port: {}\n    api_key: {API_KEY}\nzones:\n  {ZONE}.:\n    targets: [provider]\n",
        api.ip(),
        api.port()
    );
    std::fs::write(&config, yaml).unwrap();
    let words =
        [unpacked("octodns").join("bin/python"), [ADAPTERS, "octodns"].iter().collect(), config];
    life_of_names(&provider, words.map(|path| path.display().to_string()).to_vec());
}

/// The seconds until the date at the end of a text.
fn seconds_left(words: &str) -> i64 {
    let until: jiff::Timestamp =
        words.rsplit(" at ").next().unwrap().replace(" UTC", "Z").parse().expect(words);
    until.as_second() - jiff::Timestamp::now().as_second()
}

#[test]
fn all_waits_use_the_ttl_that_the_provider_answers() {
    let provider = Provider::start();
    let raise =
        "jq '.changes[] |= (.ttl = if .type == \"TLSA\" then 36000 else 3600 end)' | publish";
    let fleet = provider.fleet(2, &provider.setup(provider.script(raise)));
    let node = &fleet.nodes[1];
    node.admin(&["name", "add", NAME, "--host", "mx1"]);
    await_host(node, NAME, "mx1");
    node.admin(&["name", "point", NAME, "mx2"]);
    await_host(node, NAME, "mx2");
    let row = show(node, NAME);
    assert!(seconds_left(row["waits_for"].as_str().unwrap()) > 3000, "{row}");
    assert!(row["dns_fault"].is_null(), "{row}");
    let expected = serde_json::json!({ "zone": ZONE, "changes": [
        { "name": NAME, "type": "A", "ttl": 1, "values": ["127.0.0.12"] },
        { "name": NAME, "type": "AAAA", "ttl": 0, "values": [] },
    ]});
    assert_eq!(provider.runs().last(), Some(&expected));

    let _pebble = provider.certify(node);
    eventually("a certificate", SOON * 3, || !tlsa(&provider.server, NAME).is_empty());
    let (cert, key) = provider.ca.issue(&[NAME]);
    let (cert, key) = (cert.display().to_string(), key.display().to_string());
    node.admin(&["name", "cert", "add", "--cert", &cert, "--key", &key]);
    await_words(node, &["name", "cert", "list"], "DNS caches of the old TLSA records");
    let row = show(node, NAME);
    assert!(seconds_left(row["certificate_waits_for"].as_str().unwrap()) > 70_000, "{row}");
    let runs = provider.runs();
    assert!(runs.windows(2).all(|pair| pair[0] != pair[1]), "nothing is sent twice: {runs:?}");
}
