//! Which values settings accept.

use super::catalog::{bounce, mx, queue, site};
use super::*;

#[test]
fn every_default_is_valid_and_the_list_is_sorted() {
    for setting in SETTINGS.iter() {
        setting.check(setting.default).unwrap();
        setting.default_before.iter().for_each(|(_, default)| setting.check(default).unwrap());
        assert_eq!(find(setting.name).unwrap().name, setting.name);
    }
    assert!(SETTINGS.is_sorted_by(|one, next| one.name < next.name), "a name is used twice");
}

#[test]
fn values_are_typed() {
    let mut settings = Settings::default();
    assert_eq!(settings.get(queue::LIFETIME), Duration::from_secs(5 * 86_400));
    assert_eq!(settings.get(bounce::NON_CUSTOMER), NonCustomerBounces::Verified);
    assert_eq!(settings.get(mx::TLSA), TlsaMode::Ignore);
    assert_eq!(settings.get(mx::ZONE), None);
    assert_eq!(settings.get(site::TITLE), "Mail relay");
    let hour = Duration::from_secs(3600);
    assert_eq!(settings.get(bounce::BUDGET), Rate { count: 100, period: hour });
    settings.set(1, "mx.dns_primary", Some("192.0.2.1:53")).unwrap();
    assert_eq!(settings.get(mx::DNS_PRIMARY), Some("192.0.2.1:53".parse().unwrap()));
}

#[test]
fn words_and_rates_are_checked() {
    let mut settings = Settings::default();
    for (name, good, bad) in [
        ("bounce.non_customer", &["verified", "send"][..], &["", "Send", "all"][..]),
        ("mx.tlsa", &["publish", "remove", "ignore"], &["", "on"]),
        ("bounce.budget", &["0/1h", "5/1d", "1000000/7d"], &["5", "5/", "/1h", "+5/1h", "5/8d"]),
        ("bounce.budget", &["1/1ms"], &["5/0s", "1000001/1h", "-1/1h", "5/1h/1h"]),
    ] {
        for value in good {
            assert_eq!(settings.set(1, name, Some(value)), Ok(1), "{name} {value}");
        }
        for value in bad {
            settings.set(1, name, Some(value)).unwrap_err();
        }
    }
}

#[test]
fn names_and_addresses_are_checked() {
    let is_valid = |name, value| find(name).unwrap().check(value).is_ok();
    for (name, good) in [
        ("mx.zone", "relay.example"),
        ("mx.dns_servers", "192.0.2.1:53,[::1]:5353"),
        ("mx.acme_directory", "https://acme.example/dir"),
        ("site.url", "https://status.relay.example"),
        ("site.url", "http://127.0.0.1:8080"),
        ("service.domain", "relay.example"),
        ("service.operators", "ops@example.net"),
        ("service.operators", "ops@example.net,Second.One@xn--bcher-kva.example"),
    ] {
        assert!(is_valid(name, good) && is_valid(name, ""), "{name} {good}");
    }
    for (name, bad) in [
        ("mx.zone", "Relay.Example"),
        ("mx.zone", "a b"),
        ("mx.dns_servers", "192.0.2.1"),
        ("mx.dns_servers", "192.0.2.1:0"),
        ("mx.dns_primary", "ns.test:53"),
        ("mx.dns_primary", "192.0.2.1:53,192.0.2.2:53"),
        ("mx.acme_directory", "http://acme.example/dir"),
        ("mx.acme_directory", "https://"),
        ("mx.acme_directory", "https://a b"),
        ("site.url", "status.relay.example"),
        ("site.url", "https://status.relay.example/"),
        ("site.url", "https://user@status.relay.example"),
        ("site.url", "javascript:alert(1)"),
        ("site.title", ""),
        ("site.title", "two\nlines"),
        ("service.domain", "relay.example."),
        ("service.operators", "ops@example.net,"),
        ("service.operators", "ops@example.net, second@example.net"),
        ("service.operators", "example.net"),
        (
            "service.operators",
            "a@e.net,b@e.net,c@e.net,d@e.net,e@e.net,f@e.net,g@e.net,h@e.net,i@e.net",
        ),
    ] {
        assert!(!is_valid(name, bad), "{name} {bad}");
    }
}

#[test]
fn an_error_describes_the_valid_values() {
    let mut settings = Settings::default();
    let error = settings.set(1, "queue.lifetime", Some("5")).unwrap_err().to_string();
    let expected = "queue.lifetime must be a duration from 1s to 60d, such as 90s, 4h or 5d";
    assert_eq!(error, expected);
}

#[test]
fn a_contradiction_is_rejected_with_the_setting_to_change_first() {
    for (smaller, larger) in [
        ("queue.retry_min", "queue.retry_max"),
        ("queue.warn_after", "queue.lifetime"),
        ("mx.ttl_during_move", "mx.ttl"),
    ] {
        let mut settings = Settings::default();
        assert_eq!(settings.set(1, larger, Some("3h")), Ok(1));
        let error = settings.set(2, smaller, Some("4h")).unwrap_err().to_string();
        let expected = format!(
            "{smaller} cannot be 4h: {smaller} must not exceed {larger}, and {larger} is 3h; \
             set {larger} first"
        );
        assert_eq!(error, expected);
        assert_eq!(settings.set(3, smaller, Some("3h")), Ok(1), "equal values are valid");
        let error = settings.set(4, larger, Some("1s")).unwrap_err().to_string();
        assert!(error.contains(&format!("and {smaller} is 3h; set {smaller} first")), "{error}");
        assert_eq!(settings.text(find(larger).unwrap()), "3h", "unchanged");
        assert_eq!(settings.set(5, smaller, Some("1s")), Ok(1));
        assert_eq!(settings.set(6, larger, Some("1s")), Ok(1));
    }
}

#[test]
fn a_default_can_contradict_too_except_for_the_warning() {
    let mut settings = Settings::default();
    settings.set(1, "queue.retry_min", Some("1s")).unwrap();
    settings.set(2, "queue.retry_max", Some("1m")).unwrap();
    let error = settings.set(3, "queue.retry_min", None).unwrap_err().to_string();
    assert!(error.starts_with("queue.retry_min cannot be 5m: "), "{error}");
    assert_eq!(settings.set(4, "queue.lifetime", Some("1m")), Ok(1));
    settings.set(5, "queue.warn_after", Some("4h")).unwrap_err();
}

#[test]
fn a_value_that_was_added_needs_its_cluster_version() {
    const fn count(max: u64) -> SettingKind {
        SettingKind::Count { min: 1, max }
    }
    const BEFORE: &[(u16, SettingKind)] = &[(7, count(10)), (8, count(20))];
    let setting = Setting { kind: count(30), since: 3, before: BEFORE, ..*queue::LIFETIME.setting };
    let needed = [None, Some("10"), Some("11"), Some("21"), Some("31")].map(|v| setting.needs(v));
    assert_eq!(needed, [3, 3, 7, 8, 3]);
}

#[test]
fn a_default_changes_with_the_cluster_version() {
    let default_before = &[(20, "1d"), (22, "2d")];
    let setting = Setting { default: "3d", default_before, ..*queue::LIFETIME.setting };
    let at = |version| Settings { cluster_version: Some(version), ..Settings::default() };
    let texts = [19, 20, 21, 22].map(|version| at(version).text(&setting).to_owned());
    assert_eq!(texts, ["1d", "2d", "2d", "3d"]);
    assert!(!at(21).is_default(&setting, "2d") && !at(21).is_default(&setting, "3d"));
    assert!(at(22).is_default(&setting, "3d"));

    let mut chosen = at(21);
    chosen.set(1, setting.name, Some("2d")).unwrap();
    assert_eq!(Settings { cluster_version: Some(22), ..chosen }.text(&setting), "2d");
}
