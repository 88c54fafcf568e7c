//! Who gets a policy, what it contains, and when its ID changes.

use super::{ID_OWNER, Site, fetch};
use crate::support::browser::{Browser, Screen, inspect, picture};
use crate::support::fleet::assert_fails;
use crate::support::node::http_get;
use crate::support::{SOON, eventually};

const OURS: &str = "mx: mx-a.relay.test; mx: mx-b.relay.test; ";

#[test]
fn only_the_domains_that_want_a_policy_have_one() {
    let site = Site::start(2, "7d");
    assert!(!site.admin("name zone").contains("TXT"));
    site.admin("domain set acme.test --mta-sts enforce");
    let alias = site.admin("domain add bücher.test --alias-of acme.test --mta-sts testing");
    assert!(!alias.contains("no effect"), "{alias}");
    site.admin("domain add plain.test --alias-of acme.test");
    site.admin("domain add *.acme.test --customer acme --route mx");
    let wildcard = site.node().try_admin(&["domain", "set", "*.acme.test", "--mta-sts", "testing"]);
    assert_fails(&wildcard, "exactly one domain");
    let enforced = format!("version: STSv1; mode: enforce; {OURS}max_age: 604800; ");
    for domain in ["acme.test", "ACME.Test", "acme.test.", "acme.test:443", "acme.test.:8443"] {
        assert_eq!(site.policy(domain), enforced, "{domain}");
    }
    for domain in ["xn--bcher-kva.test", "bücher.test"] {
        assert_eq!(site.policy(domain), enforced.replace("enforce", "testing"), "{domain}");
    }
    let http = site.fleet.nodes[1].http();
    let ask = |host: &str| http_get(http, &format!("/mta-sts/ask?domain={host}")).unwrap().0;
    for domain in ["bolt.test", "plain.test", "shop.acme.test", "*.acme.test", "stranger.test", ""]
    {
        assert_eq!((site.policy(domain).as_str(), ask(&format!("mta-sts.{domain}"))), ("404", 404));
    }
    assert_eq!([ask("mta-sts.acme.test"), ask("acme.test"), ask("%ff")], [200, 404, 404]);
    assert_eq!(fetch(http, "acme.test").0, 404);
    assert!(site.admin("export").contains("mta_sts = \"enforce\""));
    site.admin("settings set mta_sts.wildcard on");
    assert!(site.policy("acme.test").contains("mx: *.relay.test; "));
}

#[test]
fn a_policy_follows_the_mx_records_and_survives_a_failure_of_dns() {
    let mut site = Site::start(2, "7d");
    let set = site.admin("domain set bolt.test --mta-sts enforce");
    assert!(!set.contains("may not deliver"), "all hosts have certificates: {set}");
    assert!(site.policy("bolt.test").contains(&format!("mx: mail.bolt.test; {OURS}")));
    let recorded = |site: &Site| {
        let logs = site.fleet.nodes.iter().map(|node| std::fs::read_to_string(node.log()).unwrap());
        logs.collect::<String>().matches("recorded the MX hosts").count()
    };
    eventually("the first lookup", SOON, || recorded(&site) > 0);
    let id = site.id();
    site.update(
        "update delete bolt.test MX 10 mail.bolt.test\nupdate add bolt.test 1 MX 5 New.bolt.test\n\
         update add new.bolt.test 1 A 127.0.0.1",
    );
    eventually("a new ID, although no sender has asked", SOON, || site.id() > id);
    let both =
        format!("version: STSv1; mode: enforce; mx: mail.bolt.test; {OURS}mx: new.bolt.test; ");
    assert!(site.policy("bolt.test").starts_with(&both), "resolvers may have the old record");
    let shown = site.admin("domain show bolt.test");
    assert!(shown.contains("may not deliver to new.bolt.test: "), "{shown}");
    assert!(shown.contains("certificate"), "{shown}");

    // The name server refuses to answer for these.
    site.admin("domain add backup.example --customer bolt --route mx --mta-sts enforce");
    site.admin("domain add only.example --customer bolt --route 127.0.0.1:1 --mta-sts enforce");
    assert_eq!(fetch(site.node().http(), "mta-sts.backup.example").0, 503);
    assert!(site.policy("only.example").contains("mode: testing; "));
    site.dns.stop();
    eventually("no answer in the cache", SOON, || {
        site.admin("domain show bolt.test").contains("MX records of bolt.test cannot be looked up")
    });
    assert!(site.policy("bolt.test").starts_with(&both));
}

#[test]
fn a_policy_that_ends_has_the_mode_none_first() {
    let site = Site::start(2, "7d");
    site.admin("domain set acme.test --mta-sts enforce");
    let none = "version: STSv1; mode: none; max_age: 604800; ";
    for (command, is_none) in [
        ("customer suspend acme", true),
        ("customer resume acme", false),
        ("domain set acme.test --mta-sts off", true),
        ("domain set acme.test --mta-sts testing", false),
        ("domain remove acme.test --yes", true),
    ] {
        let id = site.id();
        site.admin(command);
        assert_eq!(site.policy("acme.test") == none, is_none, "{command}");
        assert!(site.id() > id, "{command}");
    }
    let site = Site::start(2, "1s");
    site.admin("domain set acme.test --mta-sts enforce");
    site.admin("domain set acme.test --mta-sts off");
    eventually("the end of the policy", SOON, || site.policy("acme.test") == "404");
}

#[test]
fn a_host_that_is_cut_off_serves_its_policy_only_until_dns_has_a_newer_id() {
    let mut site = Site::start(3, "7d");
    site.admin("domain set acme.test --mta-sts enforce");
    site.policy("acme.test");
    site.fleet.nodes[1..].iter_mut().for_each(|node| node.kill());
    let (http, status) = (site.node().http(), |http| fetch(http, "mta-sts.acme.test").0);
    eventually("no quorum", SOON, || http_get(http, "/readyz").unwrap().1.contains("no contact"));
    eventually("the policy", SOON, || status(http) == 200);
    // As the majority on the other side of a partition would.
    let newer = format!("update add {ID_OWNER} 1 TXT \"v=STSv1; id={}\"", u64::MAX);
    eventually("a refusal", SOON, || {
        site.update(&format!("update delete {ID_OWNER} TXT\n{newer}"));
        status(http) == 503
    });
}

#[test]
fn operators_and_customers_see_in_a_browser_which_records_are_missing() {
    let site = Site::start(2, "7d");
    site.update("update add _mta-sts.bolt.test 1 TXT \"v=STSv1; id=own\"");
    site.admin("domain set acme.test --mta-sts testing");
    site.admin("domain add bolt2.test --alias-of acme.test --mta-sts enforce");
    site.admin("domain set bolt.test --mta-sts testing");
    for (domain, verdict) in [("acme.test", "published"), ("bolt.test", "missing")] {
        let shown = site.admin(&format!("domain show {domain}"));
        for (label, target) in [("_mta-sts", ID_OWNER), ("mta-sts", "status.relay.test")] {
            let line = format!("    {label}.{domain}. IN CNAME {target}. ; {verdict}\n");
            assert!(shown.contains(&line), "{shown}");
        }
    }
    let link = site.node().json(&["customer", "link", "acme"])["link"].as_str().unwrap().to_owned();
    let link = link.replace("https://status.relay.test", &format!("http://{}", site.node().http()));
    let screen = Screen { width: 1000, dark: false };
    let browser = Browser::open(screen);
    for (domain, record, verdict) in [
        ("acme.test", "mta-sts.acme.test. IN CNAME status.relay.test.", "published"),
        ("bolt2.test", "_mta-sts.bolt2.test. IN CNAME _mta-sts.test.", "missing"),
    ] {
        browser.go(&format!("{link}/domains/{domain}"));
        inspect(&browser);
        picture(&browser, screen, "mta-sts");
        let text = browser.text(&format!("li:has([data-copy='{record}'])"));
        assert!(text.contains(record) && text.contains(verdict), "{text}");
    }

    site.admin("name add mx-c.relay.test --host mx1");
    site.await_name("mx-c.relay.test");
    let assigned = site.admin("customer set acme --names mx-c.relay.test,mx-b.relay.test");
    assert!(assigned.contains("wait for a valid certificate for mx-c.relay.test"), "{assigned}");
    site.certify("mx-c.relay.test");
    eventually("the date", SOON, || {
        let shown = site.admin("domain show acme.test");
        shown.contains("must wait for cached MTA-STS policies without mx-c.relay.test to expire on")
    });
    browser.go(&link);
    inspect(&browser);
    picture(&browser, screen, "mta-sts-wait");
    let text = browser.text("main");
    assert!(text.contains("Do not change your MX records yet") && !text.contains("mx-c"), "{text}");
}
