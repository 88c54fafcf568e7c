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
    let text = format!("Received: by us\r\nFrom: {from}\r\n\r\nx\r\n");
    let (bytes, text) = (Some(text.len() as u64), &mut Text(text.into()));
    let (id, may_quarantine, new_text) = ("1", true, &mut None);
    let message =
        ArrivedMessage { id, envelope: &mut envelope, text, bytes, may_quarantine, new_text };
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
async fn no_rule_lifts_a_dmarc_policy() {
    for (policy, is_allowed) in [(DmarcPolicy::Quarantine, true), (DmarcPolicy::Reject, false)] {
        let forged = results("elsewhere.test", Finding::Fail, Some(policy));
        let (is_accepted, envelope) = filter("192.0.2.9", "b@shop.test", forged).await;
        assert_eq!((is_accepted, envelope.is_reputable()), (is_allowed, false));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_quarantine_proposes_only_a_confirmed_author() {
    for (signer, result, policy, expected) in [
        ("shop.test", Finding::None, None, Some("b@shop.test")),
        ("elsewhere.test", Finding::None, None, None),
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
async fn spam_may_be_malware_if_a_milter_has_missed_it() {
    let [accepts, cleans] = [ending(&[b"a"]), ending(&[b"bclean\r\n", b"a"])];
    for (milter, expected) in
        [(&*accepts.address, false), (&cleans.address, false), ("unix:/nowhere", true)]
    {
        let (url, _received) = rspamd(vec![SCORED]);
        let filters = filters(&url, &[]).await;
        set(&filters, "filter.milters", milter).await;
        set(&filters, "filter.on_failure", "accept").await;
        let (_, envelope) = check(&filters, "b@shop.test", None).await;
        assert_eq!(envelope.quarantined.unwrap().may_be_malware, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_rule_is_offered_against_a_forced_rejection_or_a_skipped_scan() {
    let skipped = r#"{"action": "reject", "score": 15, "is_skipped": true}"#;
    for (answer, may_be_malware) in [(SPAM, false), (skipped, true)] {
        let (url, _received) = rspamd(vec![answer]);
        let confirmed = results("shop.test", Finding::None, None);
        let (_, envelope) = check(&filters(&url, &[]).await, "b@shop.test", Some(confirmed)).await;
        let about = envelope.quarantined.unwrap();
        assert!(matches!(about.allow, AllowRule::Impossible(_)));
        assert_eq!(about.may_be_malware, may_be_malware);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn filters_do_not_see_our_mark_and_a_release_takes_all_marks_back() {
    let milter = ending(&[b"hX-Spam-Flag\0YES\0", b"hX-External\0yes\0", b"a"]);
    let (url, _received) = rspamd(vec![SCORED]);
    let filters = filters(&url, &[]).await;
    set(&filters, "filter.milters", &milter.address).await;
    let forged = results("elsewhere.test", Finding::Fail, Some(DmarcPolicy::Quarantine));
    let (_, mut envelope) = check(&filters, "b@shop.test", Some(forged)).await;
    assert!(!milter.packets('L').concat().contains("X-Spam"));
    envelope.release();
    let fields = envelope.added_fields();
    let expected = "X-Spam-Status: No, released from the quarantine\r\nX-External: yes\r\n";
    assert!(fields.ends_with(expected) && fields.matches("X-Spam").count() == 1, "{fields}");
}
