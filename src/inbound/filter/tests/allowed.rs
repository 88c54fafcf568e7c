//! Which From fields a rule allows, and how the quarantine describes a message.

use mxfleet_base::smtp::authentication::{Checked, Dmarc, DmarcPolicy, Finding, Signature};
use mxfleet_base::smtp::{AllowRule, Authentication};

use super::*;

/// The results for a message from `shop.test` that passes SPF for another domain. `signer` has
/// signed it.
fn results(signer: &str, result: Finding, policy: Option<DmarcPolicy>) -> Authentication {
    let dkim = vec![Signature { result: Finding::Pass, domain: signer.to_owned() }];
    let dmarc = Some(Dmarc { result, policy, from: "shop.test".to_owned() });
    Authentication { by: String::new(), checked: Checked::Sender, spf: Finding::Pass, dkim, dmarc }
}

/// Sends spam to a domain that allows `pattern`. Returns whether it is accepted, and its envelope.
async fn filter(pattern: &str, from: &str, results: Authentication) -> (bool, Envelope) {
    let senders = vec![(pattern.to_owned(), Some(SenderRule::Allow))];
    let (url, _received) = rspamd(vec![SCORED]);
    let change = DomainChange { senders, ..DomainChange::default() };
    check(&filters(&url, &[("a.test", change)]).await, from, Some(results)).await
}

async fn check(filters: &Tested, from: &str, results: Option<Authentication>) -> (bool, Envelope) {
    let mut transaction = Transaction::new(filters);
    transaction.rcpt("u@a.test").await.unwrap();
    let Transaction { screening, mut envelope, .. } = transaction;
    envelope.authentication = results;
    let text = format!("From: {from}\r\n\r\nx\r\n");
    let (bytes, text) = (Some(text.len() as u64), &mut Text(text.into()));
    let message =
        ArrivedMessage { id: "1", envelope: &mut envelope, text, bytes, may_quarantine: true };
    (filters.check_message(screening, message).await.is_ok(), envelope)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rule_allows_one_author_whose_domain_is_aligned() {
    for (from, signer, result, policy, is_allowed) in [
        ("b@shop.test", "shop.test", Finding::None, None, true),
        ("b@shop.test", "mail.shop.test", Finding::Pass, Some(DmarcPolicy::None), true),
        ("b@shop.test", "mail.shop.test", Finding::None, None, false),
        ("b@shop.test", "elsewhere.test", Finding::Fail, Some(DmarcPolicy::None), false),
        ("b@shop.test, c@shop.test", "shop.test", Finding::None, None, false),
    ] {
        let (is_accepted, envelope) =
            filter("b@shop.test", from, results(signer, result, policy)).await;
        let is_explained = envelope.filter_notes.concat().contains("<b@shop.test> does not apply");
        assert_eq!((is_accepted, is_explained), (is_allowed, !is_allowed), "{from} {signer}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_allowed_service_cannot_forge_a_domain_that_rejects_forgeries() {
    for (policy, is_allowed) in [(DmarcPolicy::Quarantine, true), (DmarcPolicy::Reject, false)] {
        let forged = results("elsewhere.test", Finding::Fail, Some(policy));
        let (is_accepted, envelope) = filter("192.0.2.9", "b@shop.test", forged).await;
        assert_eq!((is_accepted, envelope.is_reputable()), (is_allowed, is_allowed));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_quarantine_proposes_the_author_or_else_the_sender_but_nothing_for_a_forgery() {
    for (signer, result, policy, expected) in [
        ("shop.test", Finding::None, None, Some("b@shop.test")),
        ("elsewhere.test", Finding::None, None, Some("s@elsewhere.test")),
        ("elsewhere.test", Finding::Fail, Some(DmarcPolicy::Reject), None),
    ] {
        let (_, envelope) =
            filter("other.test", "B@shop.test", results(signer, result, policy)).await;
        match envelope.quarantined.unwrap().allow {
            AllowRule::Sender(pattern) => assert_eq!(Some(&*pattern), expected),
            AllowRule::Impossible(why) => assert_eq!(None, expected, "{why}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn spam_may_be_malware_if_a_milter_has_cleaned_or_missed_it() {
    let [accepts, cleans] = [ending(&[b"a"]), ending(&[b"bclean\r\n", b"a"])];
    for (milter, expected) in
        [(&*accepts.address, false), (&cleans.address, true), ("unix:/nowhere", true)]
    {
        let (url, _received) = rspamd(vec![SCORED]);
        let filters = filters(&url, &[]).await;
        set(&filters, "filter.milters", milter).await;
        let (_, envelope) = check(&filters, "b@shop.test", None).await;
        assert_eq!(envelope.quarantined.unwrap().may_be_malware, expected);
    }
}
