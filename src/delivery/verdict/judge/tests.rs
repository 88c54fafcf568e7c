//! Each rule, with the details that the scenarios in `tests/data/delivery` do not show.

use mxfleet_base::smtp::parse::parse_reply;

use super::*;

/// A failure as `STAGE REPLY`, or as `STAGE CAUSE`.
fn failure(text: &str) -> Failure {
    let (stage, rest) = text.split_once(' ').unwrap();
    match serde_json::from_value(rest.into()) {
        Ok(cause) => Failure::broken(stage.parse().unwrap(), cause, rest),
        Err(_) => {
            let reply = parse_reply(format!("{rest}\r\n").as_bytes()).unwrap().unwrap();
            Failure::from_reply(stage.parse().unwrap(), reply)
        }
    }
}

fn short(verdict: &Verdict) -> String {
    match verdict {
        Verdict::Delivered { .. } => "delivered".to_owned(),
        Verdict::Retry { scope, .. } => format!("retry {} {scope:?}", verdict.enhanced_status()),
        Verdict::Fail { reason, .. } => format!("fail {} {reason:?}", verdict.enhanced_status()),
    }
}

/// Check each pair, also with other words in our own text.
fn assert_judged(facts: FailureContext, pairs: &[(&str, &str)]) {
    for (text, expected) in pairs {
        assert_eq!(short(&judge(failure(text), &facts)), *expected, "{text}");
        let reworded = Failure { text: "550 5.1.1 timed out over TLS".to_owned(), ..failure(text) };
        assert_eq!(short(&judge(reworded, &facts)), *expected, "{text}");
    }
}

#[test]
fn mail_waits_if_the_smarthost_rejects_it_by_policy() {
    assert_judged(
        FailureContext { role: HopRole::Smarthost, is_reputable: false, ..FailureContext::NONE },
        &[
            ("rcpt 554 5.7.1 Recipient address rejected: Access denied", "retry 4.7.1 Relay"),
            ("mail 553 5.7.1 Sender address rejected: not owned by user", "retry 4.7.1 Relay"),
            ("rcpt 550 5.1.1 no such user", "fail 5.1.1 UnknownUser"),
            ("final-dot 552 5.3.4 message too big", "fail 5.3.4 OtherPermanent"),
        ],
    );
}

#[test]
fn a_deferral_concerns_the_smallest_thing_that_explains_it() {
    assert_judged(
        FailureContext::NONE,
        &[
            ("mail 451 4.3.0 later", "retry 4.3.0 Message"),
            ("rcpt 451 4.3.0 later", "retry 4.3.0 Recipient"),
            ("data 451 4.3.0 later", "retry 4.3.0 Message"),
            ("final-dot 451 4.3.0 later", "retry 4.3.0 Message"),
            ("final-dot 354 what?", "retry 4.0.0 Message"),
            ("mail 421 bye", "retry 4.3.2 Message"),
            ("rcpt 421 bye", "retry 4.3.2 Recipient"),
            ("data 421 bye", "retry 4.3.2 Message"),
            ("final-dot 421 bye", "retry 4.3.2 Message"),
            ("rcpt timeout", "retry 4.4.2 Recipient"),
            ("data closed", "retry 4.4.2 Message"),
            ("final-dot broken_over_tls", "retry 4.4.2 Unconfirmed"),
            ("connect refused", "retry 4.4.1 Message"),
            ("banner 554 5.7.1 no", "retry 4.7.1 Message"),
        ],
    );
}

#[test]
fn only_a_rejection_at_rcpt_can_mean_an_unknown_user() {
    assert_judged(
        FailureContext::NONE,
        &[
            ("rcpt 550 no such user", "fail 5.1.1 UnknownUser"),
            ("mail 550 no such user", "fail 5.0.0 OtherPermanent"),
            ("final-dot 550 no such user", "fail 5.0.0 OtherPermanent"),
            ("rcpt 550 5.7.1 spam", "fail 5.7.1 OtherPermanent"),
        ],
    );
}

#[test]
fn a_rejection_of_the_relay_is_retried_at_every_stage() {
    for stage in ["mail", "rcpt", "data", "final-dot"] {
        assert_judged(
            FailureContext::NONE,
            &[
                (
                    &format!("{stage} 550 Client host blocked using our blocklist"),
                    "retry 4.7.1 Relay",
                ),
                (
                    &format!("{stage} 550 5.7.23 SPF validation failed"),
                    "retry 4.7.23 Authentication",
                ),
            ],
        );
    }
}

#[test]
fn a_rejection_that_names_the_relay_defers_credible_mail_until_other_mail_passes() {
    let (waits, fails) = ("retry 4.7.1 Relay", "fail 5.7.1 OtherPermanent");
    let (reputable, junk) =
        (FailureContext::NONE, FailureContext { is_reputable: false, ..FailureContext::NONE });
    for (facts, at_rcpt, after_text) in [
        (reputable, waits, waits),
        (FailureContext { is_known: true, ..junk }, waits, fails),
        (junk, fails, fails),
        (FailureContext { has_delivered_since: true, ..reputable }, fails, fails),
    ] {
        assert_judged(
            facts,
            &[
                ("rcpt 554 5.7.1 Client host rejected", at_rcpt),
                ("final-dot 554 5.7.1 Client host rejected", after_text),
                ("rcpt 554 5.7.1 no", fails),
                ("rcpt 550 5.7.1 Administrative prohibition", fails),
                ("mail 550 5.7.1 Blocked by policy", fails),
            ],
        );
    }
    let google = "final-dot 550 5.7.28 To protect our users from spam, mail has been blocked";
    assert_judged(reputable, &[(google, "retry 4.7.28 Relay")]);
}

#[test]
fn another_server_may_support_smtputf8() {
    assert_judged(
        FailureContext { has_other_server: true, ..FailureContext::NONE },
        &[
            ("mail 555 5.5.4 SMTPUTF8 not supported", "retry 4.5.4 Unsupported"),
            ("mail 501 unknown option smtputf8", "retry 4.5.0 Unsupported"),
            ("final-dot 554 5.6.7 ASCII only", "retry 4.6.7 Unsupported"),
            ("rcpt 451 4.6.7 ASCII only", "retry 4.6.7 Recipient"),
        ],
    );
    assert_judged(FailureContext::NONE, &[("rcpt 553 5.6.7 ASCII only", "fail 5.6.7 Unsupported")]);
}

#[test]
fn a_server_with_unclear_replies_receives_a_message_twice_at_most() {
    for (last, expected) in [
        ("final-dot garbled", "fail 5.5.0 Unconfirmed"),
        ("final-dot closed", "retry 4.5.0 Unconfirmed"),
        ("rcpt garbled", "retry 4.5.0 Unconfirmed"),
    ] {
        let facts = FailureContext { last: Some(failure(last).kind()), ..FailureContext::NONE };
        assert_judged(facts, &[("final-dot garbled", expected)]);
    }
}

#[test]
fn a_rejection_of_the_original_client_is_final_unless_the_server_can_be_repaired() {
    assert_judged(
        FailureContext { role: HopRole::SeesClient, ..FailureContext::NONE },
        &[
            ("rcpt 554 5.7.1 Client host rejected: Access denied", "fail 5.7.1 OtherPermanent"),
            ("mail 550 5.7.23 SPF validation failed", "fail 5.7.23 OtherPermanent"),
            ("final-dot 554 5.7.1 no", "fail 5.7.1 OtherPermanent"),
            ("banner 554 5.7.1 Client host rejected", "retry 4.7.1 Client"),
            ("rcpt 450 4.7.25 cannot find your hostname", "retry 4.7.25 Client"),
            ("mail 421 4.3.0 go away", "retry 4.3.0 Client"),
            ("rcpt closed", "retry 4.4.2 Client"),
            ("rcpt 554 5.7.1 Relay access denied", "retry 4.7.1 Client"),
            ("mail 530 5.7.0 Must issue a STARTTLS command first", "retry 4.7.0 Client"),
            ("rcpt 550 5.1.1 User unknown", "fail 5.1.1 UnknownUser"),
            ("mail 452 4.3.1 Insufficient system storage", "retry 4.3.1 Message"),
        ],
    );
}

#[test]
fn status_codes_have_the_class_of_the_verdict() {
    for (text, expected) in [
        ("rcpt 550 4.2.2 x", "5.2.2"),
        ("rcpt 452 x", "4.2.2"),
        ("mail 452 x", "4.3.1"),
        ("final-dot 552 x", "5.3.4"),
        ("mail 530 x", "4.7.0"),
        ("rcpt 599 x", "5.0.0"),
    ] {
        assert_eq!(
            judge(failure(text), &FailureContext::NONE).enhanced_status().to_string(),
            expected,
            "{text}"
        );
    }
}

#[test]
fn what_is_known_later_changes_only_the_verdicts_that_it_concerns() {
    for (text, later, expected) in [
        ("mail 550 5.7.23 SPF failed", RevisionCause::Forged, "fail 5.7.23 OtherPermanent"),
        ("mail 451 4.3.0 later", RevisionCause::Forged, "retry 4.3.0 Message"),
        ("mail 451 4.3.0 later", RevisionCause::Expired, "fail 5.4.7 Expired"),
        ("rcpt 550 no such user", RevisionCause::Expired, "fail 5.1.1 UnknownUser"),
        ("rcpt 550 no such user", RevisionCause::NotReported("full"), "retry 4.3.1 Message"),
    ] {
        let mut verdict = judge(failure(text), &FailureContext::NONE);
        revise(&mut verdict, later);
        assert_eq!(short(&verdict), expected, "{text}");
    }
}

#[test]
fn the_documentation_has_the_same_table() {
    let rows = |text: &'static str| text.lines().filter(|line| line.starts_with("//! |"));
    let table: Vec<&str> = rows(include_str!("../judge.rs")).map(|line| &line[4..]).collect();
    assert!(table.len() == 8);
    assert!(include_str!("../../../../ops/docs/design/delivery.md").contains(&table.join("\n")));
}
