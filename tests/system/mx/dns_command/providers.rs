//! The adapters that are shipped, and providers with limits.

use crate::support::dane::tlsa;
use crate::support::fixtures::dns_command::{
    NAME, Provider, ZONE, await_host, await_words, life_of_names, show,
};
use crate::support::{SOON, eventually};

#[test]
fn names_are_added_certified_moved_and_removed_through_the_api_of_powerdns() {
    let provider = Provider::start();
    life_of_names(&provider, provider.adapter());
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
