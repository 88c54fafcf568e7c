//! A real sender gets policies through Caddy, and is never led to a name that they exclude.

use std::time::{Duration, Instant};

use super::proxy::Proxy;
use super::{NAMES, Site};
use crate::support::node::http_get;
use crate::support::{SOON, eventually};

const NEW: &str = "mx-c.relay.test";
const MAX_AGE: Duration = Duration::from_secs(6);

#[test]
fn a_sender_follows_a_migration_through_caddy() {
    let site = Site::start(2, &format!("{}s", MAX_AGE.as_secs()));
    site.admin("domain set acme.test --mta-sts enforce");
    site.update("update add mta-sts.bolt.test 1 CNAME status.relay.test");
    let proxy = Proxy::start(&site);
    eventually("the status page", SOON * 2, || {
        proxy.get("https://status.relay.test/").starts_with("200 ")
    });
    eventually("a policy", SOON * 2, || proxy.allowed("acme.test") == NAMES);
    assert_eq!(proxy.get("https://mta-sts.acme.test/customer"), "404 ", "only the policy is there");
    assert_eq!(proxy.get("https://mta-sts.bolt.test/.well-known/mta-sts.txt"), "000 ");
    let log = std::fs::read_to_string(site.file("pebble.log")).unwrap();
    assert!(log.contains("mta-sts.acme.test") && !log.contains("bolt"), "{log}");

    // This sender renews its policy for as long as DNS has the same ID.
    site.admin(&format!("settings set mx.dns_servers {}", site.dns.address()));
    site.id();
    let by_hand = site.node().try_admin(&["settings", "set", "mx.dns_primary", ""]);
    assert!(by_hand.status.success());
    assert_eq!(proxy.allowed("acme.test"), NAMES);
    site.certify(NEW);
    site.admin("settings set mx.survey_interval 1s");
    site.admin("settings set service.address support@relay.test");
    site.admin(&format!("migration plan --retire {} --introduce {NEW}=mx1 --ends 30d", NAMES[0]));
    site.admin("migration announce");
    site.update(&format!("update add {NEW} 1 A 127.0.0.11"));
    let notification =
        |to: &str| site.sink.received().into_iter().find(|mail| mail.to()[0].contains(to));
    eventually("the notification to the customer without a policy", SOON, || {
        notification("bolt").is_some()
    });
    let status = site.admin("migration status");
    assert!(
        status.contains("waiting for the name servers to publish _mta-sts.test. IN TXT"),
        "{status}"
    );
    assert!(!status.contains("MTA-STS policy: ") && !status.contains("MTA-STS: "), "{status}");
    assert!(site.policy("acme.test").contains(NEW), "the policy is first");
    let advice = || http_get(site.node().http(), "/help/mx?domain=acme.test").unwrap().1;
    assert!(notification("acme").is_none() && !advice().contains(NEW));

    let before_the_id = Instant::now();
    site.admin(&format!("settings set mx.dns_primary {}", site.dns.address()));
    eventually("the notification", SOON * 2, || notification("acme").is_some());
    assert!(before_the_id.elapsed() >= MAX_AGE, "senders that ignore the ID have the old policy");
    assert_eq!(proxy.allowed("acme.test"), [NAMES[0], NAMES[1], NEW]);
    assert!(
        advice().contains(&format!("IN MX 10 {NEW}.")) || advice().contains(&format!("20 {NEW}."))
    );

    site.update(&format!(
        "update delete acme.test MX 10 {}\nupdate add acme.test 1 MX 10 {NEW}",
        NAMES[0]
    ));
    site.admin("migration finish --force");
    eventually("the old name leaves the policy", SOON * 2, || {
        proxy.allowed("acme.test") == [NAMES[1], NEW]
    });
    site.admin("domain set acme.test --mta-sts off");
    eventually("the sender drops the policy", SOON, || proxy.allowed("acme.test").is_empty());
}
