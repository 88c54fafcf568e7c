//! Policies and alignment, with a local DNS server.

use hickory_proto::rr::RData;
use hickory_proto::rr::rdata::TXT;
use test_servers::dns::{Zone, serve};

use super::*;
use crate::config::Limits;

/// The result and the policy. A record without tags is a DNS error; only `www.x.test` exists.
async fn outcome(records: &[(&str, &str)], author: &str, signer: &str, result: Finding) -> String {
    let zone = |tags: &str| match tags {
        "" => Zone::ServFail,
        _ => Zone::Has(vec![RData::TXT(TXT::try_from(format!("v=DMARC1; {tags}")).unwrap())]),
    };
    let zones = records.iter().map(|(name, tags)| (format!("_dmarc.{name}"), zone(tags)));
    let zones = zones.chain([("www.x.test".to_owned(), Zone::Has(Vec::new()))]).collect();
    let dns = Dns::new(&[serve(zones).await.0], &Limits::default());
    let dkim = [Signature { result, domain: signer.to_owned() }];
    let found = check(
        &dns,
        author,
        SpfDkimResults { sender: "", spf: Finding::None, dkim: &dkim },
        RecordCache::default(),
    )
    .await;
    let by_spf = check(
        &dns,
        author,
        SpfDkimResults { sender: signer, spf: result, dkim: &[] },
        RecordCache::default(),
    )
    .await;
    assert_eq!(found, by_spf);
    let policy = found.policy.map(|policy| format!(" {policy:?}")).unwrap_or_default();
    found.result.as_str().to_owned() + &policy.to_lowercase()
}

const REJECT: (&str, &str) = ("x.test", "p=reject");

#[tokio::test]
async fn an_identifier_must_be_in_the_organization_of_the_author() {
    let strict = ("x.test", "p=reject; aspf=s; adkim=s");
    for (records, author, signer, expected) in [
        (&[REJECT][..], "x.test", "x.test", "pass reject"),
        (&[REJECT], "a.x.test", "b.x.test", "pass reject"),
        (&[REJECT], "x.test", "xx.test", "fail reject"),
        (&[REJECT], "x.test", "test", "fail reject"),
        (&[strict], "x.test", "a.x.test", "fail reject"),
        (&[strict], "x.test", "x.test", "pass reject"),
        (&[], "x.test", "x.test", "none"),
        (&[REJECT, ("a.x.test", "p=none")], "x.test", "a.x.test", "pass reject"),
        (&[REJECT, ("a.x.test", "p=none; psd=n")], "x.test", "a.x.test", "fail reject"),
        (&[REJECT, ("a.x.test", "p=none; psd=y")], "x.test", "b.a.x.test", "fail reject"),
        (&[("x.test", "p=none; psd=y")], "a.x.test", "b.x.test", "fail none"),
        (&[("x.test", "p=none; psd=y")], "b.a.x.test", "a.x.test", "pass none"),
    ] {
        let found = outcome(records, author, signer, Finding::Pass).await;
        assert_eq!(found, expected, "{records:?} {author} {signer}");
    }
}

#[tokio::test]
async fn the_policy_is_that_of_the_author_or_its_organization_or_its_public_suffix() {
    let all = ("x.test", "p=none; sp=quarantine; np=reject");
    // With `_dmarc.` before it, this name is too long for DNS.
    let long = format!("{}x.test", "a.".repeat(122));
    for (records, author, expected) in [
        (&[all][..], "x.test", "fail none"),
        (&[all], "www.x.test", "fail quarantine"),
        (&[all], "other.x.test", "fail reject"),
        (&[REJECT], &long, "fail reject"),
        (&[REJECT, ("b.x.test", "p=none")], "a.b.x.test", "fail reject"),
        (&[REJECT, ("test", "p=none; psd=y")], "a.x.test", "fail reject"),
        (&[("test", "p=reject; psd=y")], "a.x.test", "fail reject"),
        (&[("x.test", "p=reject; t=y")], "x.test", "fail quarantine"),
        (&[("x.test", "p=reject; pct=99")], "x.test", "fail quarantine"),
        (&[("x.test", "p=quarantine; pct=0")], "x.test", "fail none"),
        (&[("x.test", "p=reject; pct=100")], "x.test", "fail reject"),
        (&[("x.test", "p=block")], "x.test", "none"),
        (&[("x.test", "p=block; rua=mailto:a@x.test")], "x.test", "fail none"),
    ] {
        let found = outcome(records, author, "evil.test", Finding::Pass).await;
        assert_eq!(found, expected, "{records:?} {author}");
    }
}

#[tokio::test]
async fn a_dns_error_counts_only_if_the_result_depends_on_it() {
    use Finding::{Pass, TempError};
    for (records, signer, result, expected) in [
        (&[("x.test", "")][..], "x.test", Pass, "temperror"),
        (&[REJECT, ("test", "")], "x.test", Pass, "pass reject"),
        (&[REJECT, ("a.x.test", "")], "a.x.test", Pass, "temperror"),
        (&[REJECT], "x.test", TempError, "temperror"),
        (&[REJECT], "evil.test", TempError, "fail reject"),
        (&[REJECT, ("evil.test", "")], "evil.test", Pass, "fail reject"),
    ] {
        let found = outcome(records, "x.test", signer, result).await;
        assert_eq!(found, expected, "{records:?} {signer} {result:?}");
    }
}

#[test]
fn long_names_are_looked_up_in_few_steps() {
    let found = tree_walk_names("a.b.c.d.e.f.g.h.i.test");
    assert_eq!((found.len(), found[1]), (8, "d.e.f.g.h.i.test"));
    assert_eq!(tree_walk_names("acme.test"), ["acme.test", "test"]);
}

#[test]
fn there_must_be_one_record_that_begins_with_the_version() {
    for (texts, is_valid) in [
        (&["v=spf1 -all", "v = DMARC1 ; P=Reject"][..], true),
        (&["v=DMARC1; p=none", "v=DMARC1; p=reject"], false),
        (&["v=dmarc1; p=reject"], false),
        (&["p=reject; v=DMARC1"], false),
    ] {
        let texts: Vec<String> = texts.iter().map(ToString::to_string).collect();
        assert_eq!(record::parse(&texts).is_some(), is_valid, "{texts:?}");
    }
}
