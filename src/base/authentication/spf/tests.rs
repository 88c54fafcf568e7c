//! Records that are easily misread, with a local DNS server.

use std::collections::HashMap;
use std::time::Duration;

use hickory_proto::rr::RData;
use hickory_proto::rr::rdata::{A, MX, PTR, TXT};
use test_servers::dns::{Zone, serve};

use super::*;
use crate::config::Limits;

fn txt(text: &str) -> RData {
    RData::TXT(TXT::try_new(text.as_bytes().chunks(7)).unwrap())
}

/// The results for 192.0.2.1 with these records at the sender's domain, `sender.test`.
async fn check_all(zones: &[(&str, &[RData])], cases: &[(&[&str], Finding)]) {
    for (records, expected) in cases {
        let mut zones: HashMap<String, Zone> = zones
            .iter()
            .map(|(name, records)| ((*name).to_owned(), Zone::Has(records.to_vec())))
            .collect();
        let own = records.iter().map(|text| txt(text)).collect();
        zones.insert("sender.test".to_owned(), Zone::Has(own));
        zones.insert("down.test".to_owned(), Zone::ServFail);
        let (server, _) = serve(zones).await;
        let limits = Limits { dns_timeout: Duration::from_secs(3), ..Limits::default() };
        let dns = Dns::new(&[server], &limits);
        for ip in ["192.0.2.1", "::ffff:192.0.2.1"] {
            let (helo, local_part, domain) = ("mail.client.test", "jane", "sender.test");
            let subject = SpfQuery { ip: ip.parse().unwrap(), helo, local_part, domain };
            let found = check(&dns, subject, 100).await;
            assert_eq!(found, *expected, "{records:?} {ip}");
        }
    }
}

#[tokio::test]
async fn a_client_with_silent_name_servers_has_no_name_and_leaves_time_for_the_rest() {
    let zones = [
        ("sender.test".to_owned(), Zone::Has(vec![txt("v=spf1 ptr -all")])),
        ("1.2.0.192.in-addr.arpa".to_owned(), Zone::Silent),
    ];
    let (server, _) = serve(zones.into()).await;
    let limits = Limits { dns_timeout: Duration::from_hours(1), ..Limits::default() };
    let (helo, local_part, domain) = ("mail.client.test", "jane", "sender.test");
    let subject = SpfQuery { ip: [192, 0, 2, 1].into(), helo, local_part, domain };
    let dns = Dns::new(&[server], &limits);
    let found = tokio::time::timeout(Duration::from_mins(1), check(&dns, subject, 100)).await;
    assert_eq!(found, Ok(Finding::Fail));
}

#[tokio::test]
async fn one_record_is_selected_by_its_version() {
    check_all(
        &[],
        &[
            (&["v=spf1 ip4:192.0.2.1 -all", "v=spf1 -all"], Finding::PermError),
            (&["v=spf1 -all", "v=spf1 ip4:192.0.2.1 -all"], Finding::PermError),
            (&["V=SPF1 IP4:192.0.2.1 -ALL", "v=spf10 -all", "google-site=1"], Finding::Pass),
            (&["v=spf1"], Finding::Neutral),
            (&["v=spf2.0/mfrom -all"], Finding::None),
            (&[], Finding::None),
        ],
    )
    .await;
}

#[tokio::test]
async fn an_include_matches_only_if_the_included_record_passes() {
    let zones: &[(&str, &[RData])] = &[
        ("b.test", &[txt("v=spf1 ip4:192.0.2.1 -all")]),
        ("a.test", &[txt("v=spf1 include:b.test -all")]),
        ("not.test", &[txt("v=spf1 -include:b.test +all")]),
        ("maybe.test", &[txt("v=spf1 ?include:b.test -all")]),
        ("two.test", &[txt("v=spf1 +all"), txt("v=spf1 -all")]),
        ("loop.test", &[txt("v=spf1 include:loop.test")]),
    ];
    check_all(
        zones,
        &[
            (&["v=spf1 include:a.test -all"], Finding::Pass),
            (&["v=spf1 ?include:a.test -all"], Finding::Neutral),
            (&["v=spf1 ~include:a.test -all"], Finding::SoftFail),
            (&["v=spf1 -include:a.test +all"], Finding::Fail),
            (&["v=spf1 include:not.test ip4:192.0.2.1 -all"], Finding::Pass),
            (&["v=spf1 include:maybe.test ~all"], Finding::SoftFail),
            (&["v=spf1 include:two.test ip4:192.0.2.1"], Finding::PermError),
            (&["v=spf1 include:none.test +all"], Finding::PermError),
            (&["v=spf1 include:loop.test +all"], Finding::PermError),
            (&["v=spf1 include:down.test +all"], Finding::TempError),
            (&["v=spf1 redirect=a.test"], Finding::Pass),
            (&["v=spf1 redirect=a.test ?all"], Finding::Neutral),
            (&["v=spf1 redirect=none.test"], Finding::PermError),
        ],
    )
    .await;
}

#[tokio::test]
async fn an_invalid_record_is_a_permanent_error_even_after_a_match() {
    let invalid = [
        "unknown",
        "ip4:192.0.2.300",
        "ip4:192.0.2.0/33",
        "ip4:192.0.2.0/024",
        "ip6:192.0.2.1",
        "ip4",
        "a:",
        "a:test/24/64",
        "a:123",
        "include",
        "include:",
        "exists",
        "all:x.test",
        "redirect=",
        "redirect=a.test redirect=a.test",
        "exp=a.test exp=a.test",
        "x=%",
        "a:%{x}.test",
        "a:%{d0}",
        "a:%{d",
        "mx:b.test//129",
        "a\tmx",
        "-",
    ];
    for term in invalid {
        let record = format!("v=spf1 ip4:192.0.2.1 {term}");
        check_all(&[], &[(&[&record], Finding::PermError)]).await;
    }
    for term in ["x-y.z=%{i}%%%_%-", "exp=%{o}", "a:x.test//64", "MX/24//64", "moo=", " "] {
        let record = format!("v=spf1 ip4:192.0.2.1 {term}");
        check_all(&[], &[(&[&record], Finding::Pass)]).await;
    }
}

#[tokio::test]
async fn hosts_are_compared_with_the_client() {
    let at = |last| RData::A(A::new(192, 0, 2, last));
    let name = |text: &str| crate::resolver::name::parse(text).unwrap();
    let zones: &[(&str, &[RData])] = &[
        ("mail.test", &[at(1), at(9)]),
        ("near.test", &[at(2)]),
        (
            "mx.test",
            &[RData::MX(MX::new(1, name("near.test"))), RData::MX(MX::new(2, name("mail.test")))],
        ),
        (
            "1.2.0.192.in-addr.arpa",
            &[RData::PTR(PTR(name("forged.test"))), RData::PTR(PTR(name("x.client.test")))],
        ),
        ("x.client.test", &[at(1)]),
        ("1.2.0.192.in-addr.jane.sender.test", &[at(3)]),
        ("192.x.client.test.mail.client.test", &[at(3)]),
    ];
    check_all(
        zones,
        &[
            (&["v=spf1 a:mail.test -all"], Finding::Pass),
            (&["v=spf1 a:near.test -all"], Finding::Fail),
            (&["v=spf1 a:near.test/24 -all"], Finding::Pass),
            (&["v=spf1 mx:mx.test -all"], Finding::Pass),
            (&["v=spf1 ptr:client.test -all"], Finding::Pass),
            (&["v=spf1 ptr:forged.test -all"], Finding::Fail),
            (&["v=spf1 exists:%{ir}.%{v}.%{l}.%{d} -all"], Finding::Pass),
            (&["v=spf1 exists:%{i1r}.%{p}.%{h} -all"], Finding::Pass),
            (&["v=spf1 exists:%{i}.test -all"], Finding::Fail),
            (&["v=spf1 a:x1.test a:x2.test +all"], Finding::Pass),
            (&["v=spf1 a:x1.test a:x2.test a:x3.test +all"], Finding::PermError),
        ],
    )
    .await;
}

#[tokio::test]
async fn a_record_may_cause_ten_lookups() {
    let zones: &[(&str, &[RData])] = &[("near.test", &[RData::A(A::new(192, 0, 2, 2))])];
    let record = |terms| format!("v=spf1{} +all", " a:near.test".repeat(terms));
    check_all(zones, &[(&[&record(10)], Finding::Pass), (&[&record(11)], Finding::PermError)])
        .await;
}

#[tokio::test]
async fn a_record_that_is_too_long_is_a_permanent_error() {
    let record = |terms| format!("v=spf1{} +all", " ip4:198.51.100.1".repeat(terms));
    check_all(&[], &[(&[&record(230)], Finding::Pass), (&[&record(250)], Finding::PermError)])
        .await;
}

#[test]
fn only_the_right_end_of_a_long_name_is_expanded() {
    let (ip, local_part) = ("192.0.2.1".parse().unwrap(), &("a+".repeat(1000) + "a"));
    let subject = SpfQuery { ip, helo: "client.test", local_part, domain: "sender.test" };
    let names = |spec: &str| expand_names(&format!("v=spf1 a:{}test", spec.repeat(500)), subject);
    assert_eq!(names("%{l+}."), ["a.".repeat(124) + "test"]);
    assert_eq!(names("%{l1r+}."), ["a.".repeat(124) + "test"]);
    // One label, which cannot be shortened and is not looked up.
    assert!(expand_names(&format!("v=spf1 a:{}", "%{L}".repeat(1000)), subject)[0].len() < 5000);
}
